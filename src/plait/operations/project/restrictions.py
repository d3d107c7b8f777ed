"""`plait restrictions`: the restrictions that commands have given to containers by their names.

Listings of other objects start faster without this module, so their commands import it late.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import TypedDict

from plait.intent import Intent
from plait.intent.errors import IntentError, some
from plait.intent.lookup import listing
from plait.intent.policy.connections import PairPolicy
from plait.intent.restrictions import NamedRestrictions, end_name
from plait.intent.targets import Target
from plait.model import spelling
from plait.model.engines.containers import PORT, container_key
from plait.model.entities import ATTACHED_DEVICE, DEFAULT_PROJECT
from plait.model.networks.qos import Qos
from plait.model.security.policy import Group
from plait.model.security.restrictions import Subject
from plait.operations.lists import Listing, ListOf, list_options
from plait.operations.objects import Settings
from plait.operations.operation import Context, operation
from plait.operations.results import Columns, Result


class RestrictionRow(TypedDict):
    """A restriction of the containers with a name. `running` counts them, and the command `undo` ends it."""

    container: str
    restriction: str
    running: int
    undo: str
    project: str


LIST = ListOf(
    RestrictionRow,
    Columns(("container", "restriction", "running", "undo")),
    key=("container", "restriction"),
    name="container",
)


@operation("restrictions", "plait restrictions")
@list_options(LIST)
async def restrictions(listed: Listing) -> Result[list[RestrictionRow]]:
    """List the groups, pair policies, rate limits and --disabled that commands have given to containers.

    They apply at each start of a container with that name, until the listed command ends them.
    """
    listed.order = lambda row: (row["container"], row["restriction"])
    return await listed.run(_rows, None, _as_they_are)


async def _as_they_are(intent: Intent, rows: Sequence[RestrictionRow]) -> Sequence[RestrictionRow]:
    return rows


async def _rows(intent: Intent) -> list[RestrictionRow]:
    groups = {group.id: group for group in await NamedRestrictions(intent).groups()}
    ports = [port for port in await intent.ports.list() if port.workload]
    networks = await listing.network_names(intent.store, ports)
    subjects = [(container_key(port), Subject.of(port, networks.get(port.network, ""))) for port in ports]
    found = [(group, *described) for group in groups.values() for described in _describe(group)]
    for pair in await intent.connections.by_ids():
        for own, other in {(pair.one, pair.other), (pair.other, pair.one)}:
            if own in groups and other in groups and (group := groups[own]).selector:
                state = "connected to" if pair.policy is PairPolicy.CONNECT else "disconnected from"
                peer = groups[other].selector or end_name(groups[other])
                undo = f"disconnect {end_name(group)} {end_name(groups[other])} --forget"
                found.append((group, group.selector, f"{state} {peer}", undo))
    project = "" if intent.project == DEFAULT_PROJECT else f" --project {intent.project}"
    rows = (
        RestrictionRow(
            container=selector,
            restriction=text,
            running=len({key for key, subject in subjects if selector in subject.selectors(group.id)}),
            undo=f"plait {undo}{project}",
            project=intent.project,
        )
        for group, selector, text, undo in found
    )
    return sorted(rows, key=lambda row: (row["container"], row["restriction"]))


def _describe(group: Group) -> Iterator[tuple[str, str, str]]:
    """Yield the selector, the text and the ending command of each restriction, except for pair policies."""
    if not group.selector:
        for selector in group.added:
            yield selector, f"in group {group.name}", f"group member remove {group.name} container:{selector}"
    if group.disables:
        yield group.selector, "disabled", f"port set container:{group.selector} --enabled"
    if group.qos is not None:
        yield group.selector, _limits_text(group.qos), f"qos unset port container:{group.selector}"


def _limits_text(qos: Qos) -> str:
    rates = {"ingress": qos.ingress_kbit_s, "egress": qos.egress_kbit_s}
    words = [f"{direction} {spelling.rate_text(rate)}" for direction, rate in rates.items() if rate]
    return ", ".join(words if qos.dscp is None else [*words, f"dscp {qos.dscp}"])


async def store_settings(context: Context, ref: str, target: Target, settings: Settings) -> set[str]:
    """Store the settings that outlast a container's ports. Return the ports (ids) that stay disabled."""
    restrictions, enabled = NamedRestrictions(context.intent), settings.get("enabled")
    if enabled is False or settings.get("groups"):
        await check_lasting(context, [ref], [target])
    if enabled is False:
        await restrictions.disable(target)
    if "groups" in settings:
        await restrictions.set_groups(target, settings["groups"], has_security=settings.get("security"))
    return await restrictions.enable(target) if enabled else set()


async def check_lasting(context: Context, refs: Iterable[str], targets: Sequence[Target]) -> None:
    """Refuse a restriction that a runtime's restart would end, unless `refs` ask for exactly that port.

    Warn if it ends with an endpoint of `plait port plug`, or until an agent is upgraded. Raises IntentError.
    """
    given, unnamed = set(refs), list[str]()
    for port in (port for target in targets for port in target.ports):
        if port.workload or port.pod or not (port.namespace and ATTACHED_DEVICE.fullmatch(port.device or "")):
            continue
        if port.is_of_unnamed_container and given.isdisjoint((port.id, PORT + port.id, PORT + port.name)):
            raise IntentError(
                f"a restart would end this, because the container of port {port.name!r} has no lasting name",
                f"write {PORT}{port.name} to restrict it until then, or name groups in its CNI configuration",
            )
        unnamed.append(port.name)
    if unnamed:
        context.warn(
            f"this ends with {some('port', unnamed)}, because Plait knows no lasting name of the container"
        )
    is_named = any(target.selector for target in targets)
    if is_named and (older := await NamedRestrictions(context.intent).older_agents()):
        context.warn(f"a restart of the container ends this until you upgrade {some('host', older)}")
