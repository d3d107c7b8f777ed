"""The host uplink (`model/host_uplink.py`): the flows in which it differs from other external networks.

EXIT_NEW   a new connection to a tunnel port, or past the host to an address of the private link --> drop
UPLINK     everything else --> the host's end of the link, whose MAC is fixed
"""

from collections.abc import Iterator

from plait.flows.address_numbers import mac_number, prefix_match
from plait.flows.flow import Flow, flow
from plait.flows.matches import IP_TYPES, NEW
from plait.flows.pipeline import GUARD_PRIORITY, Table
from plait.flows.registers import NETWORK
from plait.model.host_uplink import GATEWAY_MAC, is_host_uplink, tunnel_ports
from plait.model.view.lens import Lens
from plait.wire.internet import PROTO_GRE, PROTO_UDP
from plait.wire.openflow.actions import apply, output, set_field
from plait.wire.openflow.oxm import Value, match


def network(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows of the host uplink, if this host has its link."""
    external = lens.network(id)
    if external is None or not is_host_uplink(external) or (uplink := lens.uplink(external)) is None:
        return
    of_network = NETWORK.is_(external.vni)
    to_host = apply(set_field("eth_dst", mac_number(GATEWAY_MAC)), output(uplink))
    yield flow(Table.UPLINK, 200, match(**of_network), to_host)
    for forbidden in _forbidden(lens, id):
        yield flow(Table.EXIT_NEW, GUARD_PRIORITY, match(**of_network, **NEW, **forbidden), b"")


def _forbidden(lens: Lens, id: str) -> Iterator[dict[str, Value]]:
    """Yield the keywords of `match` for connections that no endpoint may open.

    The host's nftables has the same rules for all hosts' ports, and for fragments. These stay in force when
    another program removes that table.
    """
    here = lens.here()
    for eth_type in IP_TYPES:
        yield {"eth_type": eth_type, "ip_proto": PROTO_GRE}
        for port in tunnel_ports(() if here is None else (here,)):
            yield {"eth_type": eth_type, "ip_proto": PROTO_UDP, "udp_dst": port}
    # At these addresses an endpoint would reach ports that are published for loopback alone.
    exit = lens.exit(id)
    for each in () if exit is None else exit.addresses:
        yield prefix_match(each.address, "dst")
