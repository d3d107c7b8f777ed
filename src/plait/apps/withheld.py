"""An address on a physical network that this host must not answer for (`agent/punts/address_conflicts.py`).

    RESOLVE   a request for it from the wire --> drop
    and while another machine has it:
              an endpoint's request for it --> out, to that machine
              a request from it --> drop, because receivers would learn our MAC

Source: RFC 5227, section 2.4; RFC 4862, section 5.4.5.
"""

from collections.abc import Iterator

from plait.flows.flow import Flow, flow
from plait.flows.matches import ARP, SOLICITATION, request_for
from plait.flows.pipeline import WITHHELD_PRIORITY, Table
from plait.flows.registers import NETWORK
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, output
from plait.wire.openflow.oxm import match

_SENT_PRIORITY = 58
"""In RESOLVE: above the egress of endpoints' requests (`physical.py`), below all answers."""


def address(lens: Lens, id: str) -> Iterator[Flow]:
    """One withheld address. Its flows precede those that answer for it."""
    withheld = lens.withheld(id)
    network = None if withheld is None else lens.network(withheld.network)
    if withheld is None or network is None or (uplink := lens.uplink(network)) is None:
        return
    of_network = NETWORK.is_(network.vni)
    asked = request_for(withheld.address)
    is_v6 = ":" in withheld.address
    sent = SOLICITATION | {"ipv6_src": asked["nd_target"]} if is_v6 else ARP | {"arp_spa": asked["arp_tpa"]}
    yield flow(Table.RESOLVE, WITHHELD_PRIORITY, match(**of_network, **asked, in_port=uplink), b"")
    if withheld.holder is None:
        return
    yield flow(Table.RESOLVE, WITHHELD_PRIORITY - 1, match(**of_network, **(asked | sent)), b"")
    yield flow(Table.RESOLVE, WITHHELD_PRIORITY - 2, match(**of_network, **asked), apply(output(uplink)))
    yield flow(Table.RESOLVE, _SENT_PRIORITY, match(**of_network, **sent), b"")
