"""`plait port`, except `create`, which is in `port_create.py`."""

from collections.abc import Sequence
from ipaddress import ip_address

import click

from plait.cli.complete import names_of
from plait.cli.declare import answers, examples
from plait.cli.lists import Listing, ListOf, Pages, list_options
from plait.cli.parameters import replaces_lists
from plait.cli.project.counters import counts_text, drops_text, port_counters
from plait.cli.project.port_addresses import address
from plait.cli.project.port_create import create
from plait.cli.project.port_options import port_changes
from plait.cli.project.port_plug import plug, unplug
from plait.cli.rendering.container_ports import warn_of_lost_groups
from plait.cli.rendering.output import Columns
from plait.cli.rendering.port_rows import STATES, PortDetails, PortRow, port_rows
from plait.cli.session import Session, shared_options, socket_option, wait_options
from plait.diagnose.missing_address import missing_address
from plait.intent import Intent
from plait.intent.errors import Ambiguous, NotFound, some
from plait.intent.lookup import listing
from plait.intent.lookup.uses import uses_of
from plait.intent.ports.port_spec import PortSettings
from plait.model.checks import Invalid
from plait.model.entities import Port
from plait.model.view.autoconfiguration import replaced
from plait.store.api import Reader

LIST = ListOf(
    PortRow,
    Columns(
        ("name", "network", "addresses", "mac", "host", "device", "state", "id"),
        if_any=("reason",),
        wide=("groups", "mtu", "port_security", "enabled", "aliases"),
        spare=("id", "device", "mac"),
    ),
    filters={"state": ("state",), "address": ("addresses",), "mac": ("mac",)},
    states=STATES,
)


@click.group()
def port() -> None:
    """Manage the network ports of containers and VMs.

    PORT is a name or an id.
    """


port.add_command(create)
port.add_command(address)
port.add_command(plug)
port.add_command(unplug)


@port.command(
    name="list",
    epilog=examples(
        "plait port list --host h1 --state down --watch",
        "plait port list --group web --sort address -o wide",
        "plait port list -q --filter 'name=worker-*'",
    ),
)
@shared_options
@click.option(
    "--network", metavar="NETWORK", shell_complete=names_of("network"), help="Only ports in this network."
)
@click.option("--host", metavar="HOST", shell_complete=names_of("host"), help="Only ports on this host.")
@click.option(
    "--group", metavar="GROUP", shell_complete=names_of("group"), help="Only ports in this security group."
)
@list_options(LIST)
def list_(listed: Listing, network: str | None, host: str | None, group: str | None) -> None:
    """List ports."""

    async def work(store: Reader, project: str | None) -> list[PortRow]:
        ports = await listing.ports(store, project, network=network, host=host, group=group)
        names = {each.id: each.name for each in await listing.networks(store, project)}
        return await port_rows(store, ports, names)

    listed.pages = Pages(lambda walk: walk.ports(network=network, host=host, group=group), _rows)
    listed.read(work)


@port.command(epilog=examples("plait port show web-1"))
@shared_options
@socket_option
@click.argument("port", shell_complete=names_of("port"))
@answers(PortDetails)
@click.pass_obj
def show(session: Session, port: str) -> None:
    """Show one port; on its own host also which of its packets were dropped, and why.

    PORT may also be the port's IP address.
    """

    async def work(intent: Intent) -> PortDetails:
        found = await _by_name_or_address(intent, port)
        uses = await uses_of(intent.store, found.id)
        learned = await intent.ports.learned(found)
        drops, past = await port_counters(session, found.id)
        return {
            **await _row(intent, found),
            "floating": [each.address for each in uses.floating],
            "published": [f"{each.public_number}/{each.protocol}" for each in uses.publications],
            "learned": list(learned),
            "notes": await _notes(intent, found, learned),
            "dropped": drops,
            "past_switch": past,
        }

    row = session.run(work)
    drops, past = row["dropped"], row["past_switch"]
    in_words = {"dropped": drops and drops_text(drops), "past_switch": past and counts_text(past)}
    session.printer.show(row if session.is_json else {**row, **in_words})


async def _by_name_or_address(intent: Intent, ref: str) -> Port:
    """Raises NotFound, Ambiguous, Invalid."""
    try:
        return await intent.ports.get(ref)
    except (NotFound, Invalid) as error:
        try:
            wanted = str(ip_address(ref))
        except ValueError:
            raise error from None
    found = [each for each in await intent.ports.list() if wanted in each.ips]
    if not found:
        raise NotFound(
            f"no port of project {intent.project!r} has the address {wanted}",
            f"'plait port list -A --address {wanted}' searches all projects",
        )
    if len(found) > 1:
        raise Ambiguous(f"{some('port', [each.name for each in found])} have {wanted}", "name one of them")
    return found[0]


async def _notes(intent: Intent, port: Port, learned: Sequence[str]) -> list[str]:
    instead = replaced(port.mac, port.ips, learned)
    subnets = {each.id: each.name for each in await intent.subnets.list(port.network)} if instead else {}
    return [missing_address(port, address, made, subnets) for address, made in instead.items()]


async def _lists(intent: Intent, ref: str) -> PortRow:
    return await _row(intent, await intent.ports.get(ref))


@replaces_lists(_lists)
@port.command(
    name="set",
    epilog=examples(
        "plait port set web-1 --host h2 --wait", "plait port set web-1 --group web --group monitored"
    ),
)
@shared_options
@click.argument("port", shell_complete=names_of("port"))
@port_changes
@wait_options
@answers(PortRow)
@click.pass_obj
def set_(
    session: Session,
    port: str,
    *,
    settings: PortSettings,
    wait: bool,
    timeout_s: float,
) -> None:
    """Change a port, or move it to another host. A repeatable option replaces the whole list."""

    async def work(intent: Intent) -> PortRow:
        changed = await intent.ports.set(port, **settings)
        warn_of_lost_groups([changed], settings.get("groups", ()))
        if wait:
            session.activity = f"waiting until {changed.name} is up"
            await intent.ports.wait_up(changed, timeout_s=timeout_s)
        return await _row(intent, changed)

    session.printer.name(session.run(work))


@port.command(epilog=examples("plait port delete web-1 web-2"))
@shared_options
@click.argument("ports", metavar="PORT...", nargs=-1, required=True, shell_complete=names_of("port"))
@answers(list[PortRow])
@click.pass_obj
def delete(session: Session, ports: tuple[str, ...]) -> None:
    """Delete ports and free their addresses."""

    async def work(intent: Intent) -> list[PortRow]:
        found = [await intent.ports.get(each) for each in dict.fromkeys(ports)]
        rows = await _rows(intent, found)
        await intent.ports.delete_all(found)
        return rows

    session.printer.deleted("port", session.run(work))


async def _row(intent: Intent, port: Port) -> PortRow:
    return (await _rows(intent, [port]))[0]


async def _rows(intent: Intent, ports: Sequence[Port]) -> list[PortRow]:
    return await port_rows(intent.store, ports, await listing.network_names(intent.store, ports))
