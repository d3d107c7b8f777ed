"""`plait qos`."""

import click
from msgspec import UNSET

from plait.cli.complete import names_of
from plait.cli.declare import answers, examples
from plait.cli.parameters import OneOf
from plait.cli.project.counters import LimitCounters, limit_counters
from plait.cli.rendering.rows import NamedRow
from plait.cli.session import Session, shared_options, socket_option
from plait.intent import Intent
from plait.intent.networks.qos import Kind, Limited, QosChange
from plait.model import spelling
from plait.model.entities import Network
from plait.model.qos import Qos

KINDS = OneOf(Kind)


class LimitsRow(NamedRow, LimitCounters):
    """The rate limits of a port, network or floating IP; rates are like 10mbit."""

    ingress: str | None
    ingress_burst: str | None
    egress: str | None
    egress_burst: str | None
    dscp: int | None


def _name(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:
    return names_of(ctx.params.get("kind", "port"))(ctx, param, incomplete)


@click.group()
def qos() -> None:
    """Manage rate limits and DSCP marks.

    NAME is a name or an id.
    """


@qos.command(
    name="set",
    epilog=examples(
        "plait qos set port web-1 --egress 10mbit --ingress 100mbit/2mbit",
        "plait qos set network voice --dscp ef",
    ),
)
@shared_options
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
@answers(LimitsRow)
@click.pass_obj
def set_(
    session: Session, kind: str, name: str, ingress: str | None, egress: str | None, dscp: str | None
) -> None:
    """Set the rate limits or the DSCP mark of a port, a network or a floating IP.

    A network's limits apply to each of its ports that has none of its own. Limits that are not given stay as
    they are. BURST is the number of bits that may pass at once.
    """
    if ingress is None and egress is None and dscp is None:
        raise click.UsageError("nothing to set: give --ingress, --egress or --dscp")

    async def work(intent: Intent) -> LimitsRow:
        change = QosChange(
            ingress=UNSET if ingress is None else spelling.rate(ingress),
            egress=UNSET if egress is None else spelling.rate(egress),
            dscp=UNSET if dscp is None else spelling.dscp(dscp),
        )
        return _row(await intent.limits.set(Kind(kind), name, change))

    session.printer.show(session.run(work))


@qos.command(epilog=examples("plait qos unset port web-1 --egress"))
@shared_options
@click.argument("kind", type=KINDS)
@click.argument("name", shell_complete=_name)
@click.option("--ingress", is_flag=True, help="Remove only the ingress rate limit.")
@click.option("--egress", is_flag=True, help="Remove only the egress rate limit.")
@click.option("--dscp", is_flag=True, help="Remove only the DSCP mark.")
@answers(LimitsRow)
@click.pass_obj
def unset(session: Session, kind: str, name: str, ingress: bool, egress: bool, dscp: bool) -> None:
    """Remove rate limits and the DSCP mark: all of them, or only those that the options name."""

    async def work(intent: Intent) -> LimitsRow:
        if not (ingress or egress or dscp):
            return _row(await intent.limits.unset(Kind(kind), name))
        change = QosChange(
            ingress=None if ingress else UNSET,
            egress=None if egress else UNSET,
            dscp=None if dscp else UNSET,
        )
        return _row(await intent.limits.set(Kind(kind), name, change))

    session.printer.show(session.run(work))


@qos.command(epilog=examples("plait qos show port web-1 --counters"))
@shared_options
@socket_option
@click.argument("kind", type=KINDS)
@click.argument("name", shell_complete=_name)
@click.option(
    "--counters",
    is_flag=True,
    help="Add the packets on this host since the limits changed, and how many were dropped.",
)
@answers(LimitsRow)
@click.pass_obj
def show(session: Session, kind: str, name: str, counters: bool) -> None:
    """Show the rate limits of a port, a network or a floating IP."""

    async def work(intent: Intent) -> LimitsRow:
        thing = await intent.limits.get(Kind(kind), name)
        if not counters:
            return _row(thing)
        metered = [thing]
        if isinstance(thing, Network):
            ports = await intent.ports.list(network=thing.id)
            metered = [port for port in ports if port.qos is None]
        return {**_row(thing), **await limit_counters(session, metered)}

    session.printer.show(session.run(work))


def _row(thing: Limited) -> LimitsRow:
    limits = thing.qos or Qos()
    return {
        "name": thing.name,
        "id": thing.id,
        "ingress": _text(limits.ingress_kbit_s),
        "ingress_burst": _text(limits.ingress_burst_kbit),
        "egress": _text(limits.egress_kbit_s),
        "egress_burst": _text(limits.egress_burst_kbit),
        "dscp": limits.dscp,
    }


def _text(kbit: int | None) -> str | None:
    return None if kbit is None else spelling.rate_text(kbit)
