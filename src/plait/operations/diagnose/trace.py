"""`plait trace`: where a packet would go, and why. Verdict first."""

from itertools import chain
from typing import TYPE_CHECKING, Any

import click

from plait.features.observe.rows import live_row
from plait.model import spelling
from plait.model.security.policy import Protocol
from plait.model.spelling import KnownProtocol
from plait.operations.diagnose.trace_text import (
    TraceAnswer,
    live_verdict_lines,
    table_lines,
    verdict_json,
    verdict_lines,
)
from plait.operations.operation import Context, UsageError, agent_socket, names_of, operation
from plait.operations.parameters import Written
from plait.operations.results import Result

if TYPE_CHECKING:
    from plait.diagnose.tracing import Probe, ProbeKind

DELIVERED, NOT_DELIVERED = 0, 4
PROTOCOL = Written("protocol", spelling.protocol)


@operation(
    "trace",
    "plait trace web-1 db-1 --tcp 5432",
    "plait trace web-1 db-1 --tcp 5432 --live",
    "plait trace --from-outside 198.51.100.7 203.0.113.20 --tcp 443",
)
@click.argument("source", metavar="FROM", shell_complete=names_of("port"))
@click.argument("target", metavar="TO", required=False, shell_complete=names_of("port"))
@click.option("--icmp", is_flag=True, help="A ping; this is the default.")
@click.option("--tcp", type=click.IntRange(1, 65535), metavar="PORT", help="A TCP segment to this port.")
@click.option("--udp", type=click.IntRange(1, 65535), metavar="PORT", help="A UDP datagram to this port.")
@click.option("--sctp", type=click.IntRange(1, 65535), metavar="PORT", help="An SCTP packet to this port.")
@click.option(
    "--protocol", type=PROTOCOL, metavar="NAME", help="A packet of another IP protocol: vrrp, gre, 47."
)
@click.option(
    "--arp", is_flag=True, help="Only the address resolution: an ARP request or a neighbour solicitation."
)
@click.option(
    "--from-outside", "client", metavar="CLIENT", help="Start from this external address, instead of FROM."
)
@click.option("--size", type=int, metavar="BYTES", help="Size of the IP packet [default: as ping sends it].")
@click.option("--live", is_flag=True, help="Send one real packet, and follow it through the hosts' switches.")
@click.option("-v", "--verbose", is_flag=True, help="Show all packets, tables and flows.")
@agent_socket
async def trace(
    context: Context,
    source: str,
    target: str | None,
    client: str | None,
    size: int | None,
    live: bool,
    verbose: bool,
    **kinds: Any,
) -> Result[TraceAnswer]:
    """Show the path of a packet and of its reply, and where and why one would be dropped.

    FROM is a port, a container, or PROJECT/SERVICE of Compose. TO may also be a service, an address, or a
    DNS name as FROM's endpoint would resolve it.
    Without --live nothing is sent: the flows are computed from the store. If an agent runs here, the answer
    includes endpoints in racks. If FROM is on this host, it also shows which gateway host is used, and
    whether the switch agrees. Exit code 0: it would be delivered, and its reply would come back. 4: one of
    them would not.
    """
    from plait.diagnose.trace import trace as ask
    from plait.diagnose.trace import trace_in
    from plait.features.observe.live import trace_live
    from plait.operations.diagnose.agent_knowledge import knowledge_of_agent
    from plait.operations.diagnose.switch_trace import switch_agrees

    if client is None and target is None:
        raise click.UsageError("Missing argument 'TO'.")
    if client is not None and target is not None:
        raise click.UsageError("--from-outside replaces FROM")
    probe = _probe(size, **kinds)
    if live:
        _check_live(probe, client)
    store, agrees, real = context.store, None, None
    if client is not None:
        verdict = await trace_in(store, client, source, probe, project=context.project)
    else:
        knowledge = await knowledge_of_agent(context, target or "")
        verdict = await ask(store, context.project, source, target or "", probe, knowledge=knowledge)
        agrees = await switch_agrees(context.agent_socket, verdict)
        real = await trace_live(store, verdict, probe) if live else None
    answer = verdict_json(verdict, agrees)
    lines = verdict_lines(verdict, agrees) if real is None else live_verdict_lines(verdict, real)
    return Result(
        answer if real is None else {**answer, "live": live_row(real)},
        chain(lines, table_lines(verdict) if verbose else ()),
        code=DELIVERED if (real or verdict).is_well else NOT_DELIVERED,
    )


def _check_live(probe: "Probe", client: str | None) -> None:
    from plait.diagnose.tracing import ProbeKind

    if client is not None:
        raise UsageError(
            "--live sends from a port", "for clients outside, use 'plait observe --from ADDRESS'"
        )
    if probe.kind not in (ProbeKind.PING, ProbeKind.TCP, ProbeKind.UDP):
        raise UsageError(f"--live can't send {probe.name}", "choose --icmp, --tcp or --udp")
    if probe.kind is ProbeKind.TCP and probe.size_bytes is not None:
        raise UsageError("--live sends a SYN without data", "leave out --size, or choose --icmp or --udp")


def _probe(
    size: int | None, *, icmp: bool, arp: bool, protocol: KnownProtocol | None, **numbers: int | None
) -> "Probe":
    from plait.diagnose.tracing import Probe, ProbeKind

    wanted = [(ProbeKind(kind), number) for kind, number in numbers.items() if number is not None]
    wanted += [(kind, 0) for kind, is_wanted in ((ProbeKind.PING, icmp), (ProbeKind.ARP, arp)) if is_wanted]
    if protocol is not None:
        wanted.append(_of_protocol(protocol.protocol))
    if len(wanted) > 1:
        raise click.UsageError("--icmp, --tcp, --udp, --sctp, --protocol and --arp exclude each other")
    kind, number = wanted[0] if wanted else (ProbeKind.PING, 0)
    return Probe(kind=kind, number=number, size_bytes=size)


def _of_protocol(protocol: Protocol) -> "tuple[ProbeKind, int]":
    from plait.diagnose.tracing import ProbeKind

    if protocol is Protocol.ANY:
        raise UsageError("a packet has one protocol", "choose its name or number")
    if protocol.has_ports:
        raise UsageError(f"{protocol} has ports", f"choose --{protocol} PORT")
    return (ProbeKind.PING, 0) if protocol is Protocol.ICMP else (ProbeKind.IP, protocol.number)
