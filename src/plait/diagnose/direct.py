"""A traced packet that leaves without a tunnel: the receiver's host, and the packet as restored there."""

from ipaddress import ip_address
from typing import NamedTuple

from plait.compile import Compiler
from plait.flows.address_numbers import mac_number
from plait.flows.packet import Packet
from plait.flows.pipeline import Table
from plait.flows.trace import Delivered, Punted, Trace
from plait.model.entities import Network
from plait.model.segments import DirectLink
from plait.model.view.direct import direct_address
from plait.model.view.view import View


class Restored(NamedTuple):
    """The receiver's host with its link, the `address` that the packet is sent to, and its network's VNI."""

    host: str
    link: DirectLink
    address: str
    vni: int
    packet: Packet


def restored(view: View, compiler: Compiler, trace: Trace) -> Restored | None:
    """Return the packet that a host sends without a tunnel; None if it takes another path.

    The first packet of a connection that gets a number ends at the agent, which sends it on.
    """
    end = trace.ends[-1]
    if trace.steps[-1].table != Table.DIRECT or not isinstance(end, Delivered | Punted):
        return None
    # The last flows are those of L2, DIRECT_SENDER and DIRECT; the endpoints own the first two.
    owners = (compiler.flows[each.flow.key].owner.id for each in trace.steps[-3:-1] if each.flow)
    receiver, sender = (endpoint for id in owners if (endpoint := view.endpoint(id)))
    fields, host = dict(end.packet.fields), receiver.host or ""
    version = 4 if "ipv4_dst" in fields else 6
    for side, endpoint in (("src", sender), ("dst", receiver)):
        fields[f"ipv{version}_{side}"] = int(ip_address(direct_address(endpoint, version) or 0))
        fields[f"eth_{side}"] = mac_number(endpoint.mac)
    link, network = view.direct_links[host], view.get(Network, receiver.network)
    theirs = link.range(version)
    if theirs is None or network is None:
        return None
    address = theirs.public if isinstance(end, Punted) else theirs.address(receiver.direct_number)
    return Restored(host, link, address, network.vni, Packet(fields, end.packet.size_bytes))
