"""BFD between hosts. Its packets pass flows, so a host is alive only while its switch has flows.

CLASSIFY    from the port that a session goes by --> a tunnel to that host, with VNI 0, which no network has
            from a tunnel, with VNI 0 --> PEERS
PEERS       from that host --> its session

The flows of PEERS are the last that a switch gets (`reconcile/switch.py`). Until then the host is dead to the
others, even if other programs answer there already.

A gateway host whose uplinks have no carrier counts as dead, too.
"""

from collections.abc import Iterator

from plait.flows.actions import tunnel_to
from plait.flows.flow import Flow, flow
from plait.flows.matches import from_vtep
from plait.flows.pipeline import Table
from plait.model.entities import Transport
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, goto, output, set_field
from plait.wire.openflow.oxm import match


def switch(lens: Lens, id: str) -> Iterator[Flow]:
    """For all hosts that this one watches."""
    tunnels: set[int] = set()
    for host, _, way in lens.peer_ports():
        living = lens.host(host)
        if living is None:
            continue
        ways = ((each, lens.tunnel_to(living, each)) for each in Transport if each in living.transports)
        transport, tunnel = next((known for known in ways if known[1] is not None), (None, None))
        if transport is None or tunnel is None:
            continue
        tunnels.update(lens.tunnels_in(transport))
        there = tunnel_to(living.vtep) + set_field("tun_id", 0) + output(tunnel)
        yield flow(Table.CLASSIFY, 100, match(in_port=way), apply(there))
        for vtep in living.vteps:
            yield flow(Table.PEERS, 100, match(**from_vtep(vtep)), apply(output(way)))
    for tunnel in sorted(tunnels):
        yield flow(Table.CLASSIFY, 100, match(in_port=tunnel, tun_id=0), goto(Table.PEERS))
