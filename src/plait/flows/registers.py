"""The registers that a packet carries through the pipeline, by name.

Several names share a register if no packet needs them at the same time. `make docs` prints each docstring
in docs/design/pipeline.md.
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
        """Return the keyword of `match` for this value, or only for the bits of it that `mask` selects.

        A match can hold only one of a register's parts.
        """
        if self._is_whole and mask is None:
            return {self.field: value}
        mask = (1 << self.bits) - 1 if mask is None else mask
        return {self.field: (value << self.offset, mask << self.offset)}

    def set(self, value: int) -> bytes:
        """Return the action that writes `value`."""
        if self._is_whole:
            return actions.set_field(self.field, value)
        return actions.set_field(self.field, value << self.offset, ((1 << self.bits) - 1) << self.offset)


NETWORK = Register("reg0")
"""The VNI of the network that the packet is in. Routing changes it, and a mirror's copy has its own."""
OUT_PORT = Register("reg1")
"""The OpenFlow port by which DELIVER sends the packet."""
FROM_TUNNEL = Register("reg2", 0, 1)
"""The packet came from another host, so it must not enter a tunnel again."""
OVERSIZE = Register("reg2", 1, 1)
"""The packet is larger than the MTU of the network that it enters."""
TO_POOL = Register("reg2", 2, 1)
"""The packet leaves for an address in the pool from which Plait assigns external addresses."""
NEEDS_REASSEMBLY = Register("reg2", 3, 1)
"""The packet is a fragment that no rule could evaluate, so conntrack must hold it before it leaves."""
PUNTED_FOR = Register("reg2", 4, 8)
"""In SHARE: the reason for which the packet goes to the agent."""
PASSED_PLUGINS = Register("reg2", 12, 1)
"""In DELIVER: the receiver's plugins have accepted the packet."""
LOOKED_UP = Register("reg2", 13, 1)
"""The packet has waited for an on-demand lookup of its destination."""
LOOKED_UP_RECEIVER = Register("reg2", 14, 1)
"""The packet has waited for an on-demand lookup of its receiver's security groups."""
LOOKED_UP_SENDER = Register("reg2", 15, 1)
"""The packet has waited for an on-demand lookup of its sender's security groups."""
NAT_ZONE = Register("reg2", 16, 16)
"""The conntrack zone of a local port's translated connections: first the sender's, then the receiver's."""
TUNNEL_PORT = Register("reg3")
"""The OpenFlow port by which ENCAPSULATE sends the packet."""
MAY_MIGRATE = Register("reg3", 16, 1)
"""Before routing: the sender may migrate with its connections, so no select group may choose its backend."""
IS_ONGOING = Register("reg3", 17, 1)
"""In EXIT_NEW: the sender has a floating IP, and its policy zone knows the connection as established."""
FROM_KNOWN_VTEP = Register("reg3", 18, 1)
"""In CLASSIFY: the outer source address of the packet's tunnel is that of a known host."""
SCRATCH = Register("reg4")
"""Free inside one table."""
LOOKUP = Register("reg4")
"""In ASK: the VNI of the network that is looked up (24 bits), and the table that needs it (8 bits)."""
PLUGIN = Register("reg4")
"""In the plugins' tables: the position of the current plugin in the agent's option, from 0."""
CLIENTS = Register("reg4")
"""With session affinity: the number under which REMEMBER stores the client."""
TAP = Register("reg4")
"""In an observed packet's copy: the table of the tapped flow, and the kind of its decision."""
POLICY = Register("reg5")
"""The number of the policy that the packet must pass: first the sender's, then the receiver's. 0: none."""
SCRATCH_MAC = Register("xreg3", 0, 48)
"""Free inside one table. `xreg3` is `reg6` and `reg7`."""
DECISION = Register("xreg3", 0, 64)
"""In EGRESS_LOG and INGRESS_LOG: the rank of the rule that has decided (32 bits), and its conjunction id."""
CAUSE = Register("xreg3", 0, 64)
"""In an observed packet's copy: a digest of the rule, default or other reason that decided."""
DOMAIN = Register("reg8")
"""The VNI that stands for the routing domain, within which an address means one endpoint."""
ROUTER = Register("reg9")
"""The VNI of the router that routes or answers the packet. 0: none."""
SERVICE = Register("reg10")
"""Before routing: the number of the service's port. With bit 24 the port is not known yet, and the number is
that of the service's first port. With bit 25 the packet is addressed to a backend's own address."""
NEXT_HOP = Register("reg10")
"""From routing on: the IPv4 address of the next hop."""
STEP = Register("reg10")
"""In a service chain: the chain, and the packet's position in it."""
RECEIVER_NUMBER = Register("reg10")
"""Without a tunnel: the receiver's position in its host's direct range."""
SENDER = Register("reg10")
"""Without a tunnel, at the receiving host: the VNI of the sender's network."""
LINK = Register("reg11")
"""The chosen next hop of a route, slot of a service, or batch of multicast copies. For a reassembled
fragment: its destination port, which flows can't match."""
FIRST_CHOICE = Register("reg11", 0, 8)
"""In a service chain: the member of a function that the first hash has chosen."""
SECOND_CHOICE = Register("reg11", 8, 8)
"""In a service chain: the member that the second hash has chosen, in case the first has failed."""
SENDER_NUMBER = Register("reg11")
"""Without a tunnel: the sender's position in its host's direct range."""
OBSERVATION = Register("reg11")
"""In an observed packet's copy: the number of the observation that examines it."""
NEXT_HOP_V6 = Register("xxreg3", 0, 128)
"""From routing on: the IPv6 address of the next hop. `xxreg3` is `reg12` to `reg15`."""
DETOURED = Register("reg15")
"""Before routing, for a guest's DNS query that the resolver has handed back: bit 16 and its source port."""
ICMP_MTU = Register("metadata")
"""The MTU of an ICMPv6 "packet too big", saved because conntrack may corrupt it. Bit 16 marks it as saved."""
HAS_ICMP_MTU = 1 << 16
