"""ICMP errors for packets from outside that can't be delivered, sent from this host's own external address.

The agent gets the packet before any translation, so the error reveals no internal address. If this host has
no address of the family, the error comes from the address that the packet was sent to.

A packet that left one network here and came in again for another one gets its error by the same path. The
error goes to the sender's external address, like an answer, where the translation restores the packet that
the sender sent.
"""

from ipaddress import ip_address

from plait.agent.punts.punted import Onward, Punted
from plait.apps.external import CAME_BACK_IN, smallest_mtu_bytes
from plait.flows.address_numbers import mac_number
from plait.flows.pipeline import Table
from plait.flows.registers import NETWORK
from plait.model.entities import Network
from plait.model.external import Exit, FloatingAddress
from plait.model.view.lens import Lens
from plait.model.view.records import Uplinks
from plait.model.view.view import View
from plait.wire.icmp import IcmpError, Offender, icmp_error, offender
from plait.wire.openflow.actions import resubmit


def came_from_outside(view: View, ofport: int) -> bool:
    """Whether that is the switch's port to a physical network, or that of what came in again."""
    return ofport == CAME_BACK_IN or _segment(view, ofport) is not None


def error_to_outside(view: View, error: IcmpError, punted: Punted) -> bytes | Onward | None:
    """Return the error for the packet's sender; None if none may be sent. Raises MalformedMessage."""
    about = offender(punted.frame)
    external = None if about is None else _external(view, punted, about)
    if about is None or external is None:
        return None
    version = 4 if len(about.source) == 4 else 6
    exit = view.get(Exit, f"{external.id}/{view.host}")
    own = None if exit is None else exit.address(version)
    frame = icmp_error(
        error,
        about,
        source_mac=about.destination_mac
        if exit is None or own is None
        else mac_number(exit.mac).to_bytes(6, "big"),
        source=about.destination if own is None else ip_address(own).packed,
        to_mac=about.source_mac,
        mtu_bytes=_mtu_bytes(view, external, punted.vni) if error is IcmpError.TOO_BIG else 0,
    )
    if punted.ofport != CAME_BACK_IN:
        return frame
    return Onward(frame, NETWORK.set(external.vni) + resubmit(Table.ENTER))


def _external(view: View, punted: Punted, about: Offender) -> Network | None:
    """The external network that the packet came in from."""
    if punted.ofport == CAME_BACK_IN:
        # It has the MAC that it would have had outside.
        mac = about.source_mac.hex(":")
        owners: tuple[Exit | FloatingAddress, ...] = (*view.all(Exit), *view.all(FloatingAddress))
        id = next((each.network for each in owners if each.mac == mac), "")
        return view.get(Network, id)
    segment = _segment(view, punted.ofport)
    return next((each for each in view.all(Network) if segment in each.segments), None)


def _segment(view: View, ofport: int) -> str | None:
    uplinks = view.get(Uplinks, "")
    names = {} if uplinks is None else {number: name for name, number in uplinks.ofports}
    return names.get(ofport)


def _mtu_bytes(view: View, external: Network, vni: int) -> int:
    """Return the MTU of the path that the packet was to take: of its network, and of the tunnel before it."""
    network = next((each for each in view.all(Network) if each.vni == vni), external)
    if network == external:
        return smallest_mtu_bytes(Lens(view), external)
    sizes = (view.mtu_bytes(network), view.tunnel_mtu_bytes(external))
    return min((size for size in sizes if size is not None), default=0)
