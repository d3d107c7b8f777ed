"""`plait cluster status`."""

import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, TypedDict

import click

from plait.cli.cluster.membership.steps import say
from plait.cli.declare import examples
from plait.cli.lists import Listing, ListOf, Pages, list_options
from plait.cli.rendering.output import Columns
from plait.cli.session import shared_options
from plait.store.api import Reader

if TYPE_CHECKING:
    from plait.intent import Intent
    from plait.model.membership import Admission


class AdmittedRow(TypedDict):
    """A member of the cluster, with its certificate and its rights in the store."""

    name: str
    role: str
    state: str
    address: str
    certificate: str
    rights: str


MEMBERS = ListOf(
    AdmittedRow,
    Columns(("name", "role", "state", "address", "certificate", "rights")),
    filters={"state": ("state",), "address": ("address",)},
    states=("alive", "dead"),
    key=("name",),
)


@click.command(epilog=examples("plait cluster status"))
@shared_options
@list_options(MEMBERS)
def status(listed: Listing) -> None:
    """List the cluster's members, with their roles and the expiry dates of their certificates."""
    from plait.intent.cluster.host_states import host_states, read_hosts
    from plait.model.codec import decode
    from plait.model.membership import Admission
    from plait.store import keys

    async def work(store: Reader, _: str | None) -> list[AdmittedRow]:
        alive = {each.host.name for each in await host_states(store) if each.alive}
        found = (await store.snapshot(keys.ADMITTED)).items.values()
        if not found:
            say(
                "this store needs no certificates, so it has no members: 'plait cluster init' creates "
                "a cluster"
            )
        return [_row(decode(Admission, item.value), alive) for item in found]

    async def of_page(intent: "Intent", members: "Sequence[Admission]") -> list[AdmittedRow]:
        hosts = await read_hosts(intent.store, [each.host for each in members])
        alive = {each.host.name for each, _ in hosts if each.alive}
        return [_row(each, alive) for each in members]

    listed.pages = Pages(lambda walk: walk.records(Admission, keys.ADMITTED), of_page)
    listed.read(work)


def _row(admission: "Admission", alive: set[str]) -> AdmittedRow:
    return {
        "name": admission.host,
        "role": "manager" if admission.is_manager else "host",
        "state": "alive" if admission.host in alive else "dead",
        "address": admission.address,
        "certificate": time.strftime("until %Y-%m-%d", time.gmtime(admission.expires_at)),
        "rights": "all" if admission.is_manager else "limited" if admission.is_limited else "not limited",
    }
