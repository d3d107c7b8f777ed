"""Policy: which connections are allowed. Ports are in security groups, and security groups have rules.

    Group          a security group: ports with the same rules; its defaults apply where no rule decides
    Rule           allows or denies ingress to, or egress from, the ports of a security group
    AddressGroup   a named set of prefixes that rules can refer to; AddressEntry is one of them

A port without a security group is not filtered at all.
"""

import re
from enum import StrEnum
from typing import ClassVar, cast

from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import DEFAULT_PROJECT, Entity, Titled
from plait.model.networks.qos import Qos

MAX_PRIORITY = 1000
MAX_CONTAINERS = 256
MAX_ADDED = 4096
PERSONAL = "port-"
"""Prefix of the id of a port's own security group; the port's id follows."""
OF_SELECTOR = "named-"
"""Prefix of the id and of the name of a selector's own security group (`restrictions.py`)."""
IMPLICIT = (PERSONAL, OF_SELECTOR)
"""Prefixes of the ids of the groups that commands create for single ends, and that no list shows."""
KUBERNETES = "k8s."
"""Prefix of the names of the groups and published ports that plait-kubernetes owns."""
NEUTRON_NAME = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
"""The beginning of the names of Neutron's objects, which is their id there."""
BY_COMMAND = "command"
"""The source of a rule that stays until it is removed: a command, request or additive file added it."""
CLOSED = "plait-closed"
"""The name of the security group that closes ports until their filter is known."""


class Direction(StrEnum):
    """Direction of a connection, as the port sees it."""

    INGRESS = "ingress"
    EGRESS = "egress"


class Action(StrEnum):
    """Treatment of a connection's first packet, and so of the whole connection."""

    ALLOW = "allow"
    DENY = "deny"


class Logged(StrEnum):
    """The packets of its ports that a security group logs."""

    ACCEPTED = "accepted"
    DROPPED = "dropped"
    ALL = "all"

    def covers(self, action: Action) -> bool:
        """Return whether packets that get this action are logged."""
        return self in (Logged.ALL, Logged.ACCEPTED if action is Action.ALLOW else Logged.DROPPED)


_NUMBERS = {
    "hopopt": 0,
    "icmp": 1,
    "igmp": 2,
    "ipip": 4,
    "tcp": 6,
    "egp": 8,
    "udp": 17,
    "dccp": 33,
    "ipv6-encap": 41,
    "ipv6-route": 43,
    "ipv6-frag": 44,
    "rsvp": 46,
    "gre": 47,
    "esp": 50,
    "ah": 51,
    "ipv6-nonxt": 59,
    "ipv6-opts": 60,
    "eigrp": 88,
    "ospf": 89,
    "pim": 103,
    "ipcomp": 108,
    "vrrp": 112,
    "pgm": 113,
    "l2tp": 115,
    "sctp": 132,
    "udplite": 136,
}
"""IP protocols with a usual name. Source: IANA's registry of protocol numbers."""
_NAMES = {str(number): name for name, number in _NUMBERS.items()} | {"58": "icmp"}
_UNNAMED = {str(number) for number in range(256)} - _NAMES.keys()
_EXTENSION_HEADERS = frozenset({0, 43, 44, 51, 60})
"""Headers of IPv6 that Open vSwitch skips: it matches the protocol behind them."""


class Protocol(StrEnum):
    """An IP protocol of rules and connections; ICMP is ICMPv6 for IPv6.

    Each protocol without a member here is created from its name or number: `Protocol("gre")`,
    `Protocol("200")`.
    """

    TCP = "tcp"
    UDP = "udp"
    SCTP = "sctp"
    ICMP = "icmp"
    ANY = "any"

    @classmethod
    def _missing_(cls, value: object) -> "Protocol | None":
        text = _NAMES.get(str(value), str(value))
        if text in cls._value2member_map_:
            return cls(text)
        if text not in _NUMBERS and text not in _UNNAMED:
            return None
        made = str.__new__(cls, text)
        made._name_ = made._value_ = text
        return cast(Protocol, cls._value2member_map_.setdefault(text, made))

    @property
    def has_ports(self) -> bool:
        return self in (Protocol.TCP, Protocol.UDP, Protocol.SCTP)

    @property
    def number(self) -> int:
        """IANA's number; that of ICMP in IPv4. Raises ValueError for ANY."""
        return _NUMBERS[self] if self in _NUMBERS else int(self)

    @property
    def recorded(self) -> tuple["Protocol", int | None]:
        """The fields `protocol` and `ip_protocol` of a rule for this protocol."""
        return (self, None) if self in tuple(Protocol) else (Protocol.ANY, self.number)


Memberships = tuple[tuple[str, tuple[str, ...]], ...]
"""Ids of ports, each with the ids of its security groups."""


class Group(Titled, frozen=True, kw_only=True, gc=False):
    """A security group. `ingress` and `egress` are the default actions where no rule decides.

    A port in several groups is denied by default if one of them denies. `stateful` False: each packet is
    judged by itself, so replies need rules of their own. One such group makes all of a port's groups
    stateless.

    `log`: the packets of its ports that are logged, whichever rule or default decides; None: only rules with
    `log` log. For an accepted connection, only the first packet is logged.

    `restrict_dns`: its ports resolve only Plait's own names, and those that the rules of their groups allow.
    A rule with a domain has the same effect. `lookups`: further domains that they resolve then, and whose
    addresses are not opened, such as those of SRV and MX records.

    `dns_follows_egress`: it also restricts DNS while it denies egress by default, unless its owner has chosen
    `is_dns_open` or a rule allows egress to all addresses (`verdict.py`). Versions before 0.6.0 set neither.

    `containers`: the workloads (`Port.workload`) whose ports are its members, sorted. `added`: the
    selectors (`restrictions.py`) that commands have added as members, sorted. A file that describes the group
    leaves them alone. `selector`: it is that selector's own group, with `disables` and `qos` for its ports.

    `barrier`: a number that hosts confirm when packets obey the rules (intent/policy/barriers.py). `awaited`:
    ports that a host must know with exactly these groups before it confirms, if it knows them. `chains`: ids
    of the service chains that it is an end of, sorted.
    """

    kind: ClassVar[str] = "group"

    id: str
    name: str
    project: str = DEFAULT_PROJECT
    ingress: Action = Action.DENY
    egress: Action = Action.ALLOW
    stateful: bool = True
    log: Logged | None = None
    barrier: int = 0
    awaited: Memberships = ()
    chains: tuple[str, ...] = ()
    restrict_dns: bool = False
    containers: tuple[str, ...] = ()
    lookups: tuple[str, ...] = ()
    is_kept: bool = False
    """A label has created it, and it outlasts its containers, because a file describes it."""
    dns_follows_egress: bool = False
    is_dns_open: bool = False
    added: tuple[str, ...] = ()
    selector: str = ""
    disables: bool = False
    qos: Qos | None = None
    is_ingress_interim: bool = False
    """Nobody has chosen its `ingress`: it allows only until `plait apply` has brought its members in."""

    @property
    def dns_choice(self) -> bool | None:
        """Whether its owner has turned the restriction of DNS on or off; None if neither."""
        return True if self.restrict_dns else False if self.is_dns_open else None

    @property
    def may_restrict_dns(self) -> bool:
        """Whether its default for egress restricts DNS, if no rule allows egress to all addresses."""
        return self.egress is Action.DENY and self.dns_choice is None and self.dns_follows_egress

    @property
    def needs_schema(self) -> int:
        """An older agent would resolve any name, leave containers out, or let packets bypass chains."""
        return 5 if self.restrict_dns or self.containers else 4 if self.chains else 1 if self.stateful else 2

    @property
    def is_personal(self) -> bool:
        """Whether it is one port's own group, created for a pair policy."""
        return self.id.startswith(PERSONAL)

    @property
    def label(self) -> str:
        """Its name for people. A selector's own group goes by the selector."""
        return self.selector or self.name

    @property
    def is_implicit(self) -> bool:
        """Whether it is the own group of a port or of a selector."""
        return self.id.startswith(IMPLICIT)


def kind_of_group(id: str) -> str:
    """Return the word for the thing that a group stands for."""
    return "port" if id.startswith(PERSONAL) else "container" if id.startswith(OF_SELECTOR) else "group"


class Rule(Entity, frozen=True, kw_only=True, gc=False):
    """A security group rule. The matching rule with the highest `priority` decides; on a tie, deny wins.

    `family` 4, 6 or None (both). `ports`: the closed range of destination ports, of TCP, UDP and SCTP.
    `icmp_type`, `icmp_code`: need `family`, since the two ICMPs number differently. At most one of `cidr`,
    `remote_group`, `address_group`, `domain` is the remote side; without any of them the rule matches every
    address. `log`: first packets and denied packets are logged.

    `domain` (`domains.py`) stands for the addresses that the group's ports have resolved such names to:
    the public ones, or together with `cidr` those in that prefix.

    A rule for one kind of message of both ICMPs has family 4, `icmp_type`, and `icmpv6_type`. So agents that
    don't know the latter yet apply it to IPv4.

    `ip_protocol`: the number of a protocol that is no member of `Protocol`; `protocol` is ANY then. Agents
    that don't know this field yet refuse a rule that allows, and apply a rule that denies to all protocols.

    `sources`: the files that have it (`manifest/plan/rule_sources.py`), or `BY_COMMAND`. The rules of
    programs, and of versions before 0.6.0, have none.
    """

    kind: ClassVar[str] = "rule"

    id: str
    name: str
    group: str
    direction: Direction
    action: Action = Action.ALLOW
    priority: int = 0
    family: int | None = None
    protocol: Protocol = Protocol.ANY
    ip_protocol: int | None = None
    ports: tuple[int, int] | None = None
    icmp_type: int | None = None
    icmp_code: int | None = None
    icmpv6_type: int | None = None
    cidr: str | None = None
    remote_group: str | None = None
    address_group: str | None = None
    log: bool = False
    domain: str | None = None
    sources: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        checks.name(self.id, "rule id")
        checks.rule_name(self.name)
        checks.name(self.group, "group id")
        checks.in_range(self.priority, 0, MAX_PRIORITY, "priority")
        if self.family not in (None, 4, 6):
            raise Invalid(f"family {self.family} does not exist", "choose 4 or 6, or leave it out for both")
        self._check_protocol()
        self._check_ports()
        self._check_icmp()
        self._check_remote()
        self._check_domain()

    @property
    def needs_schema(self) -> int:
        """An agent that does not know `domain` or `ip_protocol` would allow every address or protocol."""
        if self.domain is not None:
            return 5
        return 2 if self.ip_protocol is not None and self.action is Action.ALLOW else 1

    @property
    def exact_protocol(self) -> Protocol:
        """The protocol that the rule matches."""
        return self.protocol if self.ip_protocol is None else Protocol(str(self.ip_protocol))

    @property
    def families(self) -> tuple[int, ...]:
        """The IP versions that the rule applies to: 4, 6 or both."""
        if self.cidr is not None:
            return (6 if ":" in self.cidr else 4,)
        if self.icmpv6_type is not None:
            return (4, 6)
        return (4, 6) if self.family is None else (self.family,)

    def icmp_type_of(self, family: int) -> int | None:
        """Return the ICMP type that the rule matches in one of its `families`."""
        return self.icmpv6_type if family == 6 and self.icmpv6_type is not None else self.icmp_type

    @property
    def rank(self) -> int:
        """Precedence among rules, from 0 to 2001; the highest rank wins."""
        return 2 * self.priority + (self.action is Action.DENY)

    @property
    def remote_set(self) -> str | None:
        """The security group or address group that the remote side must be in."""
        return self.remote_group or self.address_group

    @property
    def is_for_all_addresses(self) -> bool:
        """Whether the remote side is every address of its `families`."""
        return self.address_set is None and (self.cidr is None or self.cidr.endswith("/0"))

    @property
    def address_set(self) -> str | None:
        """The id of the remote side's set of addresses in a switch: `remote_set`, or that of its domain."""
        return self.remote_set if self.domain is None else domain_set(self.group, self.domain, self.cidr)

    def _check_protocol(self) -> None:
        if self.protocol.recorded != (self.protocol, None):
            raise Invalid(f"protocol {self.protocol} is written as ip_protocol {self.protocol.number}")
        if self.ip_protocol is None:
            return
        if not 0 <= self.ip_protocol <= 255 or self.protocol is not Protocol.ANY:
            raise Invalid(f"IP protocol {self.ip_protocol} is out of range", "choose one protocol, 0 to 255")
        if self.ip_protocol in _EXTENSION_HEADERS and self.families != (4,):
            raise Invalid(
                f"protocol {self.exact_protocol} is an extension header in IPv6, which switches skip",
                "choose family 4, or the protocol behind it",
            )

    def _check_ports(self) -> None:
        if self.ports is None:
            return
        first, last = self.ports
        if not self.protocol.has_ports:
            way_out = "leave them out, or choose tcp, udp or sctp"
            raise Invalid(f"protocol {self.exact_protocol} has no ports", way_out)
        if not 0 <= first <= last <= 65535:
            raise Invalid(f"ports {first}-{last} are not a range", "choose FIRST-LAST within 0-65535")

    def _check_icmp(self) -> None:
        if self.icmp_type is None and self.icmp_code is None and self.icmpv6_type is None:
            return
        if self.protocol is not Protocol.ICMP:
            raise Invalid(
                f"protocol {self.exact_protocol} has no ICMP types", "leave them out, or choose icmp"
            )
        if self.icmp_type is None:
            raise Invalid(f"ICMP code {self.icmp_code} needs a type", "choose one, or leave the code out")
        for what, value in (("type", self.icmp_type), ("type", self.icmpv6_type), ("code", self.icmp_code)):
            checks.in_range(value, 0, 255, f"ICMP {what}")
        if self.icmpv6_type is not None:
            if self.family != 4 or self.cidr is not None:
                raise Invalid("types of both ICMPs are for both families", "leave the CIDR out")
            if self.icmp_code:
                raise Invalid(
                    f"ICMP code {self.icmp_code} differs between IPv4 and IPv6", "choose family 4 or 6"
                )
        elif len(self.families) != 1:
            raise Invalid("ICMP types differ between IPv4 and IPv6", "choose family 4 or 6")

    def _check_remote(self) -> None:
        if sum(each is not None for each in (self.cidr, self.remote_group, self.address_group)) > 1:
            raise Invalid(
                "a rule has only one remote side", "choose a CIDR, a security group or an address group"
            )
        if self.cidr is not None:
            version = checks.prefix(self.cidr).version
            if self.family not in (None, version):
                raise Invalid(
                    f"{self.cidr} is not of family {self.family}",
                    f"leave the family out, or choose {version}",
                )
        for group in (self.remote_group, self.address_group):
            if group is not None:
                checks.name(group, "group id")

    def _check_domain(self) -> None:
        if self.domain is None:
            return
        from plait.model.security.domains import check_canonical  # Listings start faster without it.

        check_canonical(self.domain)
        if self.remote_set is not None:
            raise Invalid("a rule has only one remote side", f"give domain {self.domain} a rule of its own")
        if self.direction is not Direction.EGRESS:
            raise Invalid(f"domain {self.domain} can only be a destination", "make it an egress rule")
        if self.action is not Action.ALLOW:
            raise Invalid(
                f"domain {self.domain} can't be denied, because a client may know its addresses",
                "deny egress by default, and allow the other domains",
            )


def domain_set(group: str, domain: str, cidr: str | None = None) -> str:
    """Return the id of the set of addresses that the ports of a security group (id) have for a domain."""
    return f"{group}/{domain}" if cidr is None else f"{group}/{domain}/{cidr}"


class AddressGroup(Titled, frozen=True, kw_only=True, gc=False):
    """A named set of prefixes; each prefix is an `AddressEntry`. `barrier`: as in `Group`, for entries."""

    kind: ClassVar[str] = "address group"

    id: str
    name: str
    project: str = DEFAULT_PROJECT
    barrier: int = 0


class AddressEntry(Entity, frozen=True, kw_only=True, gc=False):
    """One prefix of an address group."""

    kind: ClassVar[str] = "address"

    group: str
    prefix: str

    def __post_init__(self) -> None:
        checks.name(self.group, "address group id")
        checks.canonical_prefix(self.prefix)

    @property
    def id(self) -> str:
        """Unique in the cluster."""
        return f"{self.group}/{self.prefix}"
