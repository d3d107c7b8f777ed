"""Direct connections: tracking of connections that a client opens to a backend's own address and port.

Their replies would look like those of a connection to the service's virtual IP from the same source port, and
would be translated. So both kinds are tracked in the client's conntrack zone for NAT, and conntrack gives the
later of two colliding connections another source port.

    SERVICE    to a backend's address and port --> conntrack in the client's zone --> HAIRPIN --> EGRESS

The kernel's conntrack changes only a port that collides (ovs-actions(7), "nat" without an address). Open
vSwitch's userspace conntrack does that, too, but before 3.1.3 and 3.2.3 a translation that changes nothing
aborts the switch when the client reuses its source port. So the userspace datapath first looks for a
collision, with the tuple of the connection's replies:

    HAIRPIN    a new connection --> source and destination swapped --> conntrack --> HAIRPIN
               the reply tuple is unused --> swapped back, and committed without NAT --> EGRESS
               another connection has it --> swapped back, and committed with source port NAT --> HAIRPIN

Source: `conn_expired` and `conn_update_state` in lib/conntrack.c of Open vSwitch 3.1.0.
"""

from collections.abc import Iterator

from plait.apps.backend_choice import has_kernel_datapath
from plait.apps.tracking import ZONE_OF_NAT
from plait.flows.actions import swap_addresses_and_ports
from plait.flows.address_numbers import prefix_match
from plait.flows.connection import FIRST, State
from plait.flows.flow import Flow
from plait.flows.matches import ETH_TYPES, FRAGMENT, NEW, SYN, UNFRAGMENTED, balanced_port_match
from plait.flows.pipeline import Table
from plait.flows.registers import NETWORK, SERVICE
from plait.flows.tables.load_balancer import HairpinTable, ServiceTable
from plait.model.security.policy import Protocol
from plait.model.services import ANY_PORT
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, clone, ct, ct_clear, goto, instructions, nat
from plait.wire.openflow.oxm import match

_DIRECT = 1 << 25
"""A value of the register SERVICE: the packet is addressed to a backend's own address, not to a service."""
_UNCOMMITTED = _DIRECT | 1
"""A value of the register SERVICE: a packet to a backend's own address has passed conntrack without a commit.

Only the userspace datapath uses it, to check a new connection for a collision with a load-balanced one before
the commit.
"""
_SWAPPED = _DIRECT | 2
"""A value of the register SERVICE: the packet's source and destination are swapped for a conntrack lookup.

The lookup shows whether a new connection to a backend's own address would have the same reply tuple as a
load-balanced one.
"""

_UNTRANSLATED_NEW = FIRST, FIRST | State.SOURCE_TRANSLATED
UNTRACKED_TO_EGRESS = instructions(apply(ct_clear()), goto(Table.EGRESS))
"""The instructions that clear the load balancer's conntrack state, and go to the sender's security groups."""


def _conntrack_step(step: int, translation: bytes, *, commit: bool = False) -> bytes:
    """Return the actions that pass a direct connection's packet through conntrack in the client's NAT zone.

    `translation` is the `nat` action, or empty. With `commit`, conntrack stores the connection. The actions
    write `step` into the register SERVICE, so that the next table, HAIRPIN, knows which lookup the packet has
    passed.
    """
    return SERVICE.set(step) + ct(translation, commit=commit, zone=ZONE_OF_NAT, table=Table.HAIRPIN)


_LOOK_UP = _conntrack_step(_DIRECT, nat())
_TRANSLATE = _conntrack_step(_DIRECT, nat("src"), commit=True)


def direct_hairpin_flows(lens: Lens) -> Iterator[Flow]:
    """Yield the flows that handle the conntrack result for clients' packets to a backend's own address.

    The packets go on to the client's egress rules. On the userspace datapath, a new connection is first
    checked for a load-balanced one with the same reply tuple, and committed with another source port only if
    there is one. All backends share these flows, which are in the table HAIRPIN.
    """
    yield HairpinTable.DIRECT_TRACKED.flow(match(**SERVICE.is_(_DIRECT)), UNTRACKED_TO_EGRESS)
    if has_kernel_datapath(lens):
        return
    yield HairpinTable.DIRECT_TRACKED.flow(match(**SERVICE.is_(_UNCOMMITTED)), UNTRACKED_TO_EGRESS)
    commit = clone(ct(commit=True, zone=ZONE_OF_NAT))
    for version, eth_type in ETH_TYPES.items():
        for protocol in (Protocol.TCP, Protocol.UDP, Protocol.SCTP):
            protocol_match = {"eth_type": eth_type, "ip_proto": protocol.number}
            swap = swap_addresses_and_ports(version, protocol) + ct_clear()
            new = match(**protocol_match, **SERVICE.is_(_UNCOMMITTED), ct_state=_UNTRANSLATED_NEW)
            yield HairpinTable.DIRECT_NEW.flow(new, apply(swap, _conntrack_step(_SWAPPED, b"")))
            swapped = {**protocol_match, **SERVICE.is_(_SWAPPED)}
            onward = instructions(apply(swap, commit), goto(Table.EGRESS))
            yield HairpinTable.DIRECT_NO_COLLISION.flow(match(**swapped, **NEW), onward)
            yield HairpinTable.DIRECT_COLLISION.flow(match(**swapped), apply(swap, _TRANSLATE))


def direct_connection_flows(
    lens: Lens, address: str, ports: set[tuple[Protocol, int]], vnis: set[int]
) -> Iterator[Flow]:
    """Yield the flows in SERVICE that track direct connections to a backend's own `address`.

    They match packets from the networks `vnis` to the backend's `ports`, which are pairs of protocol and L4
    port. The packets pass conntrack in the client's NAT zone to HAIRPIN. Untracked, their replies could match
    a connection to the virtual IP, and get NAT. All fragments to the address pass conntrack without a commit.
    If the backend serves all TCP ports, only a SYN commits a TCP connection.
    """
    track = _TRANSLATE if has_kernel_datapath(lens) else _conntrack_step(_UNCOMMITTED, nat())
    for vni in vnis:
        to_address = {**NETWORK.is_(vni), **prefix_match(address, "dst")}
        yield ServiceTable.DIRECT_FRAGMENT.flow(match(**to_address, **FRAGMENT), apply(_LOOK_UP))
        for protocol, target in ports:
            to_port = {**to_address, **UNFRAGMENTED, **balanced_port_match(protocol, "dst", target)}
            if (protocol, target) == (Protocol.TCP, ANY_PORT):
                # This also matches the answers to the backend's own connections, which need no entry.
                yield ServiceTable.DIRECT_ANY_PORT_TCP.flow(match(**to_port), apply(_LOOK_UP))
                to_port |= SYN
            priority = ServiceTable.DIRECT_ANY_PORT if target == ANY_PORT else ServiceTable.DIRECT_PORT
            yield priority.flow(match(**to_port), apply(track))
