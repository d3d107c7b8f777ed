"""`plait qos`."""

from collections.abc import Sequence
from typing import TypedDict

import click
from msgspec import UNSET

from plait.fields.table import NamedRow
from plait.intent.networks.qos import Limited, QosChange, QosTarget
from plait.intent.restrictions import NamedRestrictions, own_group
from plait.intent.targets import Target
from plait.model import spelling
from plait.model.entities import Network, Port
from plait.model.networks.qos import Qos, TrafficDirection
from plait.model.routing.external import FloatingAddress
from plait.model.routing.routers import Router
from plait.model.security.policy import Group
from plait.operations.operation import Context, Operations, UsageError, agent_socket, names_of
from plait.operations.parameters import OneOf
from plait.operations.project.restrictions import check_lasting
from plait.operations.results import Result, detailed

KINDS = OneOf(QosTarget)


class LimitCounters(TypedDict, total=False):
    """One host's packets since the limits changed; None if the host has nothing that is limited."""

    ingress_packets: int | None
    ingress_dropped: int | None
    egress_packets: int | None
    egress_dropped: int | None


class LimitsRow(NamedRow, LimitCounters):
    """The rate limits of a port, network, floating IP or router; rates are like 10mbit."""

    ingress: str | None
    ingress_burst: str | None
    egress: str | None
    egress_burst: str | None
    dscp: int | None


def _name(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:
    return names_of(ctx.params.get("kind", "port"))(ctx, param, incomplete)


qos = Operations("qos", "Manage rate limits and DSCP marks.", "NAME is a name or an id.")


@qos.operation(
    "set",
    "plait qos set port web-1 --egress 10mbit --ingress 100mbit/2mbit",
    "plait qos set network voice --dscp ef",
    "plait qos set router edge --ingress 100mbit",
)
@click.argument("kind", type=KINDS)
@click.argument("name", shell_complete=_name)
@click.option(
    "--ingress",
    metavar="RATE[/BURST]",
    help="The rate limit for traffic that endpoints receive, like 10mbit/2mbit.",
)
@click.option("--egress", metavar="RATE[/BURST]", help="The rate limit for traffic that endpoints send.")
@click.option(
    "--dscp",
    metavar="DSCP",
    help="The DSCP mark for traffic that endpoints send: 0 to 63, or a name like ef or af41.",
)
async def set_(
    context: Context, kind: str, name: str, ingress: str | None, egress: str | None, dscp: str | None
) -> Result[LimitsRow]:
    """Set the rate limits or the DSCP mark of a port, a network, a floating IP or a router.

    A network's limits apply to each of its ports that has none of its own. A router's apply to the traffic
    through its gateway, on each host. Limits that are not given stay as they are. BURST is the number of bits
    that may pass at once. A container's limits apply to each of its ports, also at its later starts.
    """
    if ingress is None and egress is None and dscp is None:
        raise UsageError("nothing to set", "give --ingress, --egress or --dscp")
    change = QosChange(
        ingress=UNSET if ingress is None else spelling.rate(ingress),
        egress=UNSET if egress is None else spelling.rate(egress),
        dscp=UNSET if dscp is None else spelling.dscp(dscp),
    )
    return await _change(context, kind, name, change)


@qos.operation("unset", "plait qos unset port web-1 --egress")
@click.argument("kind", type=KINDS)
@click.argument("name", shell_complete=_name)
@click.option("--ingress", is_flag=True, help="Remove only the ingress rate limit.")
@click.option("--egress", is_flag=True, help="Remove only the egress rate limit.")
@click.option("--dscp", is_flag=True, help="Remove only the DSCP mark.")
async def unset(
    context: Context, kind: str, name: str, ingress: bool, egress: bool, dscp: bool
) -> Result[LimitsRow]:
    """Remove rate limits and the DSCP mark: all of them, or only those that the options name."""
    if not (ingress or egress or dscp):
        ingress = egress = dscp = True
    change = QosChange(
        ingress=None if ingress else UNSET, egress=None if egress else UNSET, dscp=None if dscp else UNSET
    )
    return await _change(context, kind, name, change)


@qos.operation("show", "plait qos show port web-1 --counters")
@agent_socket
@click.argument("kind", type=KINDS)
@click.argument("name", shell_complete=_name)
@click.option(
    "--counters",
    is_flag=True,
    help="Add the packets on this host since the limits changed, and how many were dropped.",
)
async def show(context: Context, kind: str, name: str, counters: bool) -> Result[LimitsRow]:
    """Show the rate limits of a port, a network, a floating IP or a router."""
    thing = await _limited(context, kind, name)
    if not counters or isinstance(thing, Group):
        return detailed(_row(thing))
    metered = [thing]
    if isinstance(thing, Network):
        metered = [port for port in await context.intent.ports.list(network=thing.id) if port.qos is None]
    row: LimitsRow = {**_row(thing), **await _counters(context, metered)}
    return detailed(row)


async def _limited(context: Context, kind: str, name: str) -> Limited | Group:
    """Return an object, a container's first port, or the own group of a container that does not run."""
    if kind != QosTarget.PORT:
        return await context.intent.limits.get(QosTarget(kind), name)
    restrictions = NamedRestrictions(context.intent)
    target = await restrictions.target(name)
    return target.ports[0] if target.ports else await _stored_limits(restrictions, target)


async def _stored_limits(restrictions: NamedRestrictions, target: Target) -> Group:
    assert target.selector is not None
    blank = own_group(restrictions.project, target.selector)
    return next((group for group in await restrictions.groups() if group.id == blank.id), blank)


async def _change(context: Context, kind: str, name: str, change: QosChange) -> Result[LimitsRow]:
    if kind != QosTarget.PORT:
        return detailed(_row(await context.intent.limits.set(QosTarget(kind), name, change)))
    restrictions = NamedRestrictions(context.intent)
    target = await restrictions.target(name)
    if change.of(None) is not None:
        await check_lasting(context, [name], [target])
    changed = await restrictions.set_limits(target, change)
    return detailed(_row(changed[0] if changed else await _stored_limits(restrictions, target)))


def _row(thing: Limited | Group) -> LimitsRow:
    limits = thing.qos or Qos()
    return {
        "name": thing.label if isinstance(thing, Group) else thing.name,
        "id": thing.id,
        "ingress": _text(limits.ingress_kbit_s),
        "ingress_burst": _text(limits.ingress_burst_kbit),
        "egress": _text(limits.egress_kbit_s),
        "egress_burst": _text(limits.egress_burst_kbit),
        "dscp": limits.dscp,
    }


def _text(kbit: int | None) -> str | None:
    return None if kbit is None else spelling.rate_text(kbit)


async def _counters(context: Context, things: Sequence[Limited]) -> LimitCounters:
    """Return `packets` and `dropped` in each direction; None if no limited object is on this host.

    Raises ClickException when no agent answers.
    """
    from plait.model.view.metering import of_floating, of_port, of_router

    owner_of = {Port.kind: of_port, FloatingAddress.kind: of_floating, Router.kind: of_router}
    limits = (await context.ask("limit_counters"))["limits"]

    def total(way: TrafficDirection, what: str) -> int | None:
        owners = [owner_of[each.kind](each.id, way) for each in things]
        counts = [limits[owner][what] for owner in owners if owner in limits]
        return sum(counts) if counts else None

    return {
        "ingress_packets": total(TrafficDirection.INGRESS, "packets"),
        "ingress_dropped": total(TrafficDirection.INGRESS, "dropped"),
        "egress_packets": total(TrafficDirection.EGRESS, "packets"),
        "egress_dropped": total(TrafficDirection.EGRESS, "dropped"),
    }
