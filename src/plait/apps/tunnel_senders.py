"""Source validation of unencrypted tunnels: only the addresses of known hosts may send them.

    CLASSIFY        from a tunnel, unless it is a probe or comes across the border --> TUNNEL_SENDERS
    TUNNEL_SENDERS  from a live host, a router that BGP has announced or a declared VTEP --> CLASSIFY again
                    any other packet --> dropped, and reported to the agent

Each other host costs one flow, whatever its networks and transports. A host can't do with fewer, because it
does not know who may send to it: a host that looks it up on demand, or that publishes one of its ports.
The flows exist while the view has `TunnelSenders` (`agent/health/tunnel_senders.py`). A host in the mesh has
none, because WireGuard authenticates its senders.
"""

from collections.abc import Iterable, Iterator

from plait.flows.flow import Flow, Meter
from plait.flows.matches import from_vtep, version_of
from plait.flows.pipeline import Table
from plait.flows.punt import UNDERLAY, UNKNOWN_VTEP_METER, Punt, punt
from plait.flows.registers import FROM_KNOWN_VTEP, NETWORK
from plait.flows.tables.admission import ClassifyTable, TunnelSendersTable
from plait.model.entities import Transport
from plait.model.view.lens import Lens
from plait.model.view.records import TunnelSenders
from plait.wire.internet import ETHERNET_HEADER_BYTES
from plait.wire.openflow.actions import apply, goto, resubmit
from plait.wire.openflow.oxm import match

_ADMIT = apply(FROM_KNOWN_VTEP.set(1), resubmit(Table.CLASSIFY))
_REPORT = apply(
    NETWORK.set(UNDERLAY), punt(Punt.UNKNOWN_VTEP, ETHERNET_HEADER_BYTES, meter=UNKNOWN_VTEP_METER)
)


def switch_flows(lens: Lens, id: str) -> Iterator[Flow | Meter]:
    """Yield the flows that send tunnelled packets to the check, and drop those of unknown senders."""
    senders = lens.get(TunnelSenders, "")
    if senders is None or not senders.is_checked:
        return
    yield UNKNOWN_VTEP_METER
    yield TunnelSendersTable.UNKNOWN.flow(match(), _REPORT)
    yield from _admitting(senders, senders.declared)
    for tunnel in (tunnel for transport in Transport for tunnel in lens.tunnels_in(transport)):
        yield ClassifyTable.UNCHECKED_TUNNEL.flow(unchecked_match(tunnel), goto(Table.TUNNEL_SENDERS))


def unchecked_match(tunnel: int) -> bytes:
    """Return the match of the packets from a tunnel port whose sender is not checked yet."""
    return match(in_port=tunnel, **FROM_KNOWN_VTEP.is_(0))


def host_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that admit the tunnels of the host `id`, also from where a NAT translates them to."""
    senders = lens.get(TunnelSenders, "")
    if senders is not None and id != lens.here_is() and (host := lens.host(id)) is not None:
        yield from _admitting(senders, (*host.vteps, *senders.translated_of(host)))


def remote_prefix_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that admit the tunnels of the routers behind which BGP has announced a prefix."""
    senders = lens.get(TunnelSenders, "")
    if senders is not None and (prefix := lens.remote_prefix(id)) is not None:
        yield from _admitting(senders, (router.vtep for router in prefix.via))


def _admitting(senders: TunnelSenders, addresses: Iterable[str]) -> Iterator[Flow]:
    """The kernel datapath refuses a flow that has read the outer source in both IP versions."""
    for address in sorted(set(addresses)):
        if version_of(address) == senders.version:
            yield TunnelSendersTable.KNOWN.flow(match(**from_vtep(address)), _ADMIT)
