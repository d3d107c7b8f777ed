"""Live migration: detect that a virtual machine runs on this host while its port is still bound to another.

Frames from the machine's tap device go to the agent, and nowhere else.
"""

from collections.abc import Iterator

from plait.flows.address_numbers import mac_number
from plait.flows.flow import Flow, Meter
from plait.flows.punt import UNDERLAY, Punt, packets_per_s, punt
from plait.flows.registers import NETWORK
from plait.flows.tables.admission import ClassifyTable
from plait.model.view.lens import Lens
from plait.model.view.records import Arrival
from plait.wire.openflow.actions import apply
from plait.wire.openflow.oxm import match

_HEADER_BYTES = 14
_METER = packets_per_s(Punt.ARRIVAL, 1000)


def switch_flows(lens: Lens, id: str) -> Iterator[Flow | Meter]:
    """Yield the flows that detect when a live-migrated virtual machine starts to run on this host.

    A port gets a flow if it is expected here (`Arrival`) and plugged in, but still bound to the source host.
    The flow matches the frames from that port and its MAC, and sends their Ethernet header to the agent, and
    nothing elsewhere. The first frame shows that the machine now runs here. All these flows share one meter,
    which is yielded, too.
    """
    arrivals = lens.members("arrivals", "")
    if arrivals:
        yield _METER
    to_agent = apply(NETWORK.set(UNDERLAY), punt(Punt.ARRIVAL, _HEADER_BYTES, meter=_METER))
    for port, arrival in sorted(arrivals.items()):
        if isinstance(arrival, Arrival) and lens.port(port) is None and (ofport := lens.ofport(port)):
            yield ClassifyTable.MIGRATED_MACHINE.flow(
                match(in_port=ofport, eth_src=mac_number(arrival.port.mac)), to_agent
            )
