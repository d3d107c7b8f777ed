"""Connections directly to a backend's port, which share the client's zone with those to its services.

Their answers would look like those of a connection to the service from the same source port. So they are
tracked, too, and the tracker gives the later of the two another port.

SERVICE    to a backend's address and port --> the client's connections --> HAIRPIN --> EGRESS

The kernel's tracker changes only a port that collides (ovs-actions(7), "nat" without an address). Open
vSwitch's own tracker does that, too, but before 3.1.3 and 3.2.3 a translation that changes nothing aborts the
switch when the client uses its source port again. So the userspace datapath first looks for a collision:

HAIRPIN    new --> its ends are swapped --> the client's connections --> HAIRPIN
           its answers are nobody's yet --> swapped back, and remembered as it is --> EGRESS
           they are another connection's --> swapped back, and translated --> HAIRPIN

Source: `conn_expired` and `conn_update_state` in lib/conntrack.c of Open vSwitch 3.1.0.
"""

from collections.abc import Iterator

from plait.apps.backend_choice import has_kernel_datapath
from plait.apps.tracking import ZONE_OF_TRANSLATED
from plait.flows.actions import swap_ends
from plait.flows.address_numbers import prefix_match
from plait.flows.connection import FIRST, State
from plait.flows.flow import Flow
from plait.flows.matches import ETH_TYPES, FRAGMENT, NEW, SYN, UNFRAGMENTED, at_balanced_port
from plait.flows.pipeline import Table
from plait.flows.registers import NETWORK, SERVICE
from plait.flows.tables.load_balancer import HairpinTable, ServiceTable
from plait.model.policy import Protocol
from plait.model.services import ANY_PORT
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, clone, ct, ct_clear, goto, instructions, nat
from plait.wire.openflow.oxm import match

_DIRECT = 1 << 25
"""In the register SERVICE: the packet is for a backend's own address."""
_UNCOMMITTED = _DIRECT | 1
"""The same, and the tracker has only looked its connection up."""
_SWAPPED = _DIRECT | 2
"""The same, and the packet looks like its own answer."""

_UNTRANSLATED_NEW = FIRST, FIRST | State.SOURCE_TRANSLATED
UNTRACKED_TO_EGRESS = instructions(apply(ct_clear()), goto(Table.EGRESS))


def _tracked(step: int, translation: bytes, *, commit: bool = False) -> bytes:
    return SERVICE.set(step) + ct(translation, commit=commit, zone=ZONE_OF_TRANSLATED, table=Table.HAIRPIN)


_LOOK_UP = _tracked(_DIRECT, nat())
_TRANSLATE = _tracked(_DIRECT, nat("src"), commit=True)


def after_the_tracker(lens: Lens) -> Iterator[Flow]:
    """Yield the flows of HAIRPIN, which all backends share."""
    yield HairpinTable.DIRECT_TRACKED.flow(match(**SERVICE.is_(_DIRECT)), UNTRACKED_TO_EGRESS)
    if has_kernel_datapath(lens):
        return
    yield HairpinTable.DIRECT_TRACKED.flow(match(**SERVICE.is_(_UNCOMMITTED)), UNTRACKED_TO_EGRESS)
    remember = clone(ct(commit=True, zone=ZONE_OF_TRANSLATED))
    for version, eth_type in ETH_TYPES.items():
        for protocol in (Protocol.TCP, Protocol.UDP, Protocol.SCTP):
            kind = {"eth_type": eth_type, "ip_proto": protocol.number}
            swap = swap_ends(version, protocol) + ct_clear()
            new = match(**kind, **SERVICE.is_(_UNCOMMITTED), ct_state=_UNTRANSLATED_NEW)
            yield HairpinTable.DIRECT_NEW.flow(new, apply(swap, _tracked(_SWAPPED, b"")))
            swapped = {**kind, **SERVICE.is_(_SWAPPED)}
            onward = instructions(apply(swap, remember), goto(Table.EGRESS))
            yield HairpinTable.DIRECT_NO_COLLISION.flow(match(**swapped, **NEW), onward)
            yield HairpinTable.DIRECT_COLLISION.flow(match(**swapped), apply(swap, _TRANSLATE))


def to_backend(lens: Lens, address: str, ports: set[tuple[Protocol, int]], vnis: set[int]) -> Iterator[Flow]:
    """Yield the flows of SERVICE for these ports of one backend, and for clients in these networks."""
    remember = _TRANSLATE if has_kernel_datapath(lens) else _tracked(_UNCOMMITTED, nat())
    for vni in vnis:
        to_address = {**NETWORK.is_(vni), **prefix_match(address, "dst")}
        yield ServiceTable.DIRECT_FRAGMENT.flow(match(**to_address, **FRAGMENT), apply(_LOOK_UP))
        for protocol, target in ports:
            to_port = {**to_address, **UNFRAGMENTED, **at_balanced_port(protocol, "dst", target)}
            if (protocol, target) == (Protocol.TCP, ANY_PORT):
                # This also matches the answers to the backend's own connections, which need no entry.
                yield ServiceTable.DIRECT_ANY_PORT_TCP.flow(match(**to_port), apply(_LOOK_UP))
                to_port |= SYN
            priority = ServiceTable.DIRECT_ANY_PORT if target == ANY_PORT else ServiceTable.DIRECT_PORT
            yield priority.flow(match(**to_port), apply(remember))
