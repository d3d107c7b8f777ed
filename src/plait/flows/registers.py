"""Every register bit that a packet carries through the pipeline, by name.

reg0           NETWORK      VNI of the network that the packet is in; routing changes it; a copy of a
                            packet has a VNI of its own
reg1           OUT_PORT     OpenFlow port that DELIVER puts it out of
reg2 bit 0     FROM_TUNNEL  it came from another host, so it must not leave for one
reg2 bit 1     OVERSIZE     it is larger than the network's MTU
reg2 bit 2     TO_OURS      it leaves for an address outside that is Plait's to give
reg2 bit 3     UNJUDGED     a fragment that no filter could judge: before it leaves it waits for the others
reg2 4 - 11    PUNTED_FOR   in SHARE: the reason for which it goes to the agent
reg2 bit 12    SCREENED     in DELIVER: the receiver's plugins have passed it
reg2 13 - 15   ASKED…       it has asked for its path, for its receiver's groups, for its sender's
reg2 16 - 31   NAT_ZONE     zone of the port's translated connections: the sender's, then the receiver's
reg3           TUNNEL_PORT  OpenFlow port that ENCAPSULATE puts it out of
reg3 bit 16    MAY_MIGRATE  before routing: its sender may take its connections to another host
reg4           SCRATCH      free inside one table
reg4           QUESTION     in ASK: 24 bits of the VNI that it asks about, then 8 of the table that asks
reg4           PLUGIN       in the plugins' tables: the plugin's place in the option, from 0
reg4           CLIENTS      with affinity: the table that is to remember the client (`apps/affinity.py`)
reg5           POLICY       number of the policy that it has to pass: the sender's, then the receiver's
reg6, reg7     SCRATCH_MAC  free inside one table, 48 bits of xreg3
reg8           DOMAIN       VNI that names the networks within which an address means one endpoint
reg9           ROUTER       VNI of the router that routes it, or answers; 0: none does
reg10          SERVICE      before routing: number of the service's port that it is for; with bit 24 that of
                            the first of its ports, because it is not known yet for which it is; bit 25:
                            for a backend's own address (`apps/direct_connections.py`)
reg10          NEXT_HOP     from routing on: IPv4 address that it goes to next
reg10          STEP         in a service chain: which one, and where in it (`features/chains/`)
reg11          FIRST_CHOICE and SECOND_CHOICE, 8 bits each: which member of a chain's function
reg11          LINK         which of a route's next hops, of a service's slots, or of the parts of many copies
reg11          LINK         the port of a fragment that has none to be seen (`apps/nat_exceptions.py`)
reg10, reg11   …_NUMBER     without a tunnel: places of receiver and sender in their hosts' direct ranges
reg10          SENDER       without a tunnel, at the receiver: VNI of the sender's network
reg12 - reg15  NEXT_HOP_V6  IPv6 address that it goes to next, xxreg3
reg15          DETOURED     before routing: bit 16 and the source port of a DNS query back from the resolver
metadata       ICMP_MTU     MTU in an ICMP error, which the tracker may change there; bit 16: it is noted here

In the copy that a tap makes of a packet (`apps/taps.py`):

reg4           TAP          the table of the tapped flow, and the kind of its decision
reg6, reg7     CAUSE        a digest of the rule, default or other reason that decided
reg11          OBSERVATION  number of the observation that examines it
"""

import msgspec

from plait.wire.openflow import actions


class Register(msgspec.Struct, frozen=True, gc=False):
    """Some bits of a register: `bits` of `field`, from bit `offset` on (0 is the lowest)."""

    field: str
    offset: int = 0
    bits: int = 32

    @property
    def _is_whole(self) -> bool:
        return self.bits == 32 or self.field.startswith("x")

    def is_(self, value: int, mask: int | None = None) -> dict[str, int | tuple[int, int]]:
        """The keyword of `match` that asks for this value, or only for the bits of it that `mask` names.

        A match can hold only one of a register's parts.
        """
        if self._is_whole and mask is None:
            return {self.field: value}
        mask = (1 << self.bits) - 1 if mask is None else mask
        return {self.field: (value << self.offset, mask << self.offset)}

    def set(self, value: int) -> bytes:
        """The action that writes `value`."""
        if self._is_whole:
            return actions.set_field(self.field, value)
        return actions.set_field(self.field, value << self.offset, ((1 << self.bits) - 1) << self.offset)


NETWORK = Register("reg0")
OUT_PORT = Register("reg1")
FROM_TUNNEL = Register("reg2", 0, 1)
OVERSIZE = Register("reg2", 1, 1)
TO_OURS = Register("reg2", 2, 1)
UNJUDGED = Register("reg2", 3, 1)
PUNTED_FOR = Register("reg2", 4, 8)
SCREENED = Register("reg2", 12, 1)
ASKED = Register("reg2", 13, 1)
ASKED_RECEIVER = Register("reg2", 14, 1)
ASKED_SENDER = Register("reg2", 15, 1)
NAT_ZONE = Register("reg2", 16, 16)
TUNNEL_PORT = Register("reg3")
MAY_MIGRATE = Register("reg3", 16, 1)
SCRATCH = Register("reg4")
QUESTION = Register("reg4")
PLUGIN = Register("reg4")
CLIENTS = Register("reg4")
SCRATCH_MAC = Register("xreg3", 0, 48)
POLICY = Register("reg5")
DOMAIN = Register("reg8")
ROUTER = Register("reg9")
SERVICE = Register("reg10")
NEXT_HOP = Register("reg10")
LINK = Register("reg11")
STEP = Register("reg10")
FIRST_CHOICE = Register("reg11", 0, 8)
SECOND_CHOICE = Register("reg11", 8, 8)
RECEIVER_NUMBER = Register("reg10")
SENDER_NUMBER = Register("reg11")
SENDER = Register("reg10")
NEXT_HOP_V6 = Register("xxreg3", 0, 128)
DETOURED = Register("reg15")
ICMP_MTU = Register("metadata")
HAS_ICMP_MTU = 1 << 16
TAP = Register("reg4")
CAUSE = Register("xreg3", 0, 64)
OBSERVATION = Register("reg11")
