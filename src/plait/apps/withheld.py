"""An address on a physical network that this host must not answer for (`agent/punts/address_conflicts.py`).

    RESOLVE   a request for it from the wire --> drop
    and while another machine has it:
              an endpoint's request for it --> out, to that machine
              a request from it --> drop, because receivers would learn our MAC

Source: RFC 5227, section 2.4; RFC 4862, section 5.4.5.
"""

from collections.abc import Iterator

from plait.apps.resolve import REQUEST, SOLICITATION
from plait.flows.address_numbers import ipv4_number, ipv6_number
from plait.flows.flow import Flow, flow
from plait.flows.pipeline import WITHHELD_PRIORITY, Table
from plait.flows.registers import NETWORK
from plait.model.view.lens import Lens
from plait.wire.internet import ETH_ARP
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
    if ":" in withheld.address:
        number = ipv6_number(withheld.address)
        asked, sent = {**SOLICITATION, "nd_target": number}, {**SOLICITATION, "ipv6_src": number}
    else:
        number = ipv4_number(withheld.address)
        asked, sent = {**REQUEST, "arp_tpa": number}, {"eth_type": ETH_ARP, "arp_spa": number}
    yield flow(Table.RESOLVE, WITHHELD_PRIORITY, match(**of_network, **asked, in_port=uplink), b"")
    if withheld.holder is None:
        return
    yield flow(Table.RESOLVE, WITHHELD_PRIORITY - 1, match(**of_network, **(asked | sent)), b"")
    yield flow(Table.RESOLVE, WITHHELD_PRIORITY - 2, match(**of_network, **asked), apply(output(uplink)))
    yield flow(Table.RESOLVE, _SENT_PRIORITY, match(**of_network, **sent), b"")
