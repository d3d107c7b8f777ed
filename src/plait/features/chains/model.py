"""The types of service chains.

Chain          which packets, and the functions that they pass, in order
Classifier     packets of one port that take a chain, in place of those between security groups
Function       one kind of work on packets, done by any of its members
Member         a pair of ports: packets enter the function by one and leave it by the other
Step           a function as a part of its chain, for agents
MemberHealth   the result of a member's probes, as its host reports it
"""

import re
from collections.abc import Iterator
from enum import StrEnum
from typing import ClassVar

import msgspec

from plait.features import FeatureKey
from plait.model import checks, spelling
from plait.model.checks import Invalid
from plait.model.entities import DEFAULT_PROJECT, Entity, ProjectObject
from plait.model.security.policy import Protocol
from plait.model.services import MIN_INTERVAL_MS

STEPS, STEPS_OF_NETWORK = FeatureKey("steps"), FeatureKey("steps of network")
STEPS_OF_PORT, HEALTHS = FeatureKey("steps of port"), FeatureKey("member healths")
"""A view's sets: the steps by chain, by network and by member's port; the members' health by chain."""

MAX_MEMBERS = 16
MAX_STEPS = 8
MAX_GROUPS = 8
MAX_PORT_RANGES = 16
MAX_CLASSIFIERS = 32
MAX_ENDS = 8
"""The ports that the classifiers of one chain name. Each has records, and all are in one commit."""
MAX_POSITION = 10_000
MAX_PROBE_MS = 3_600_000

_CONTROLLER = re.compile(r"(tcp|ssl):(?:\[([0-9a-fA-F:.]+)\]|([0-9.]+))(?::([0-9]{1,5}))?")
_OPENFLOW_PORT = 6653


class FunctionMode(StrEnum):
    """The frames that a function expects: a bridge gets frames for other MACs, a router for its own."""

    BRIDGE = "bridge"
    ROUTER = "router"


class OnFailure(StrEnum):
    """Treatment of a chain's packets while a function has no healthy member."""

    DROP = "drop"
    BYPASS = "bypass"


class Member(msgspec.Struct, frozen=True, gc=False):
    """Ids of two ports of one host. Requests enter by `ingress` and answers by `egress`.

    A member keeps its `slot`, so that a change of another member moves none of its connections. In a one-way
    chain both may be one port.
    """

    ingress: str
    egress: str
    slot: int

    @property
    def ports(self) -> tuple[str, str]:
        return self.ingress, self.egress

    @property
    def bridge(self) -> str:
        """The name of its bridge, if it is an application's. The bridge's datapath id is `ingress`."""
        import hashlib  # Listings start faster without OpenSSL.

        return f"pa-{hashlib.sha256(self.ingress.encode()).hexdigest()[:10]}"


class MemberContainer(msgspec.Struct, frozen=True, gc=False):
    """A container that is a member whenever it runs, by its ports in the ingress and the egress network.

    All are names, because Compose deletes the networks with their containers.
    """

    name: str
    networks: tuple[str, str]


class Function(ProjectObject, frozen=True, kw_only=True, gc=False):
    """Members that do the same work. `networks`: those of all their ingress ports and of all egress ports.

    `probe_ms`: the time between two probes through each member; None: a member is healthy while its ports are
    up. `controller`: the members are bridges that their hosts create, and this OpenFlow controller programs.
    `chain`: the only chain that it is in, because the port that a packet returns by has to identify that.
    """

    kind: ClassVar[str] = "function"

    id: str
    name: str
    project: str = DEFAULT_PROJECT
    mode: FunctionMode = FunctionMode.BRIDGE
    members: tuple[Member, ...] = ()
    networks: tuple[str, ...] = ()
    on_failure: OnFailure = OnFailure.DROP
    probe_ms: int | None = None
    controller: str | None = None
    chain: str | None = None
    containers: tuple[MemberContainer, ...] = ()

    def __post_init__(self) -> None:
        checks.name(self.id, "function id")
        checks.name(self.name, "function")
        checks.name(self.project, "project")
        if len(self.members) > MAX_MEMBERS or not all(0 <= each.slot < MAX_MEMBERS for each in self.members):
            raise Invalid(f"function {self.name!r} has {len(self.members)} members", f"at most {MAX_MEMBERS}")
        if self.probe_ms is not None and not MIN_INTERVAL_MS <= self.probe_ms <= MAX_PROBE_MS:
            raise Invalid(f"a probe every {self.probe_ms} ms is out of range", "choose 100 ms to 1 h")
        if self.controller is not None:
            controller(self.controller)

    @property
    def places(self) -> Iterator[tuple[str, str]]:
        """Network and id of the ports of all members."""
        return (place for each in self.members for place in zip(self.networks, each.ports, strict=False))

    def member_at(self, port: str) -> Member | None:
        """Return the member that has a port."""
        return next((each for each in self.members if port in each.ports), None)

    def without(self, port: str) -> "Function":
        """Return the function without the member that has a port."""
        members = tuple(each for each in self.members if port not in each.ports)
        return msgspec.structs.replace(self, members=members, networks=self.networks if members else ())


class PortRange(msgspec.Struct, frozen=True, gc=False):
    """A closed range of destination ports."""

    protocol: Protocol
    first: int
    last: int

    def __post_init__(self) -> None:
        if not self.protocol.has_ports:
            raise Invalid(f"{self.protocol} has no ports", "choose tcp, udp or sctp")
        if not 0 <= self.first <= self.last <= 65535:
            raise Invalid(
                f"ports {self.first}-{self.last} are not a range", "choose FIRST-LAST within 0-65535"
            )

    def __str__(self) -> str:
        last = "" if self.last == self.first else f"-{self.last}"
        return f"{self.first}{last}/{self.protocol}"


class ChainEnd(msgspec.Struct, frozen=True, gc=False):
    """A port that a classifier names, with its network."""

    network: str
    port: str


class Classifier(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """Requests of IP `version` from the port `source` to the port `target`, or to any endpoint.

    Each further field that is set has to match. Port ranges are closed.
    """

    source: ChainEnd
    target: ChainEnd | None = None
    version: int = 4
    protocol: Protocol = Protocol.ANY
    source_prefix: str | None = None
    target_prefix: str | None = None
    source_ports: tuple[int, int] | None = None
    target_ports: tuple[int, int] | None = None

    def __post_init__(self) -> None:
        for prefix in filter(None, (self.source_prefix, self.target_prefix)):
            if checks.prefix(prefix).version != self.version:
                raise Invalid(f"prefix {prefix} is not of IPv{self.version}", "choose the other IP version")
        for ports in filter(None, (self.source_ports, self.target_ports)):
            PortRange(self.protocol, *ports)

    @property
    def ends(self) -> tuple[ChainEnd, ...]:
        return (self.source,) if self.target is None else (self.source, self.target)

    def of_answers(self) -> "Classifier | None":
        """Return the classifier of the replies; None without a target, which would send them."""
        if self.target is None:
            return None
        prefixes, ports = (self.target_prefix, self.source_prefix), (self.target_ports, self.source_ports)
        return Classifier(self.target, self.source, self.version, self.protocol, *prefixes, *ports)


class Chain(ProjectObject, frozen=True, kw_only=True, gc=False):
    """A service chain.

    Requests from members of the security groups `sources` to `ports` of members of `targets` pass `functions`
    in this order, and replies pass them in reverse. Without `ports`, the chain applies to all IP packets.

    With `classifiers`, these select the requests instead. A deleted port takes its classifiers along, so none
    may be left. `is_one_way`: replies take no function.

    A packet takes one chain: of those that match, the one with the lowest `position`, which is unique in the
    project.
    """

    kind: ClassVar[str] = "chain"

    id: str
    name: str
    sources: tuple[str, ...]
    targets: tuple[str, ...]
    functions: tuple[str, ...]
    position: int
    project: str = DEFAULT_PROJECT
    ports: tuple[PortRange, ...] = ()
    classifiers: tuple[Classifier, ...] | None = None
    is_one_way: bool = False

    def __post_init__(self) -> None:
        checks.name(self.id, "chain id")
        checks.name(self.name, "chain")
        checks.name(self.project, "project")
        by_groups = self.classifiers is None
        if not by_groups and (self.groups or self.ports):
            raise Invalid(f"chain {self.name!r} has classifiers", "leave out security groups and ports")
        if not self.is_one_way and any(each.target is None for each in self.classifiers or ()):
            raise Invalid(f"chain {self.name!r} steers replies", "name each classifier's destination port")
        for what, some, least, most in (
            ("source security groups", self.sources, int(by_groups), MAX_GROUPS),
            ("target security groups", self.targets, int(by_groups), MAX_GROUPS),
            ("classifiers", self.classifiers or (), 0, MAX_CLASSIFIERS),
            ("ports in its classifiers", self.ends, 0, MAX_ENDS),
            ("functions", self.functions, 1, MAX_STEPS),
            ("ranges of ports", self.ports, 0, MAX_PORT_RANGES),
        ):
            if not least <= len(some) <= most:
                raise Invalid(f"chain {self.name!r} has {len(some)} {what}", f"choose {least} to {most}")
        if len(set(self.functions)) < len(self.functions):
            raise Invalid(f"chain {self.name!r} passes a function twice", "name each once")
        if not 1 <= self.position <= MAX_POSITION:
            raise Invalid(f"position {self.position} is out of range", f"choose 1 to {MAX_POSITION}")

    @property
    def groups(self) -> frozenset[str]:
        """The security groups at both ends."""
        return frozenset((*self.sources, *self.targets))

    @property
    def ends(self) -> frozenset[ChainEnd]:
        """The ports that its classifiers name."""
        return frozenset(end for each in self.classifiers or () for end in each.ends)

    @property
    def needs_schema(self) -> int:
        """An older agent would steer no packet of a classifier, and the replies of a one-way chain."""
        return 5 if self.classifiers is not None or self.is_one_way else 1

    def without(self, port: str) -> "Chain":
        """Return the chain without the classifiers that name a port."""
        kept = (each for each in self.classifiers or () if all(end.port != port for end in each.ends))
        return msgspec.structs.replace(self, classifiers=tuple(kept))

    def covers(self, protocol: Protocol, number: int) -> bool:
        """Return whether the chain applies to requests to this port."""
        ranges = (each for each in self.ports if each.protocol is protocol)
        return not self.ports or any(each.first <= number <= each.last for each in ranges)


class Step(Entity, frozen=True, kw_only=True, gc=False):
    """The copy of a function below its chain, so that an agent receives both in one event."""

    kind: ClassVar[str] = "step"

    chain: str
    function: Function

    @property
    def id(self) -> str:
        return f"{self.chain}/{self.function.id}"


class MemberHealth(Entity, frozen=True, kw_only=True, gc=False):
    """The health of the member whose ingress port is `port`. Without this record it counts as healthy."""

    kind: ClassVar[str] = "member health"

    chain: str
    function: str
    port: str
    is_alive: bool
    reason: str = ""

    @property
    def id(self) -> str:
        return f"{self.chain}/{self.function}/{self.port}"


def port_range(text: str) -> PortRange:
    """Parse `PORT[-LAST][/PROTOCOL]`, like `443` or `5000-5010/udp`. Raises Invalid."""
    numbers, slash, name = text.strip().partition("/")
    among = (Protocol.TCP, Protocol.UDP, Protocol.SCTP)
    protocol = spelling.protocol(name, among).protocol if slash else Protocol.TCP
    return PortRange(protocol, *spelling.port_range(numbers))


def member_ports(text: str) -> tuple[str, str]:
    """Parse `INGRESS:EGRESS` into the names of two ports. Raises Invalid."""
    ingress, colon, egress = text.strip().partition(":")
    if not (ingress and colon and egress):
        raise Invalid(f"member {text!r} is not a pair of ports", "write it like fw-in:fw-out")
    return checks.name(ingress, "port"), checks.name(egress, "port")


def controller(text: str) -> str:
    """Return the address of an OpenFlow controller in canonical form (ovs-vsctl(8)). Raises Invalid."""
    found = _CONTROLLER.fullmatch(text.strip())
    number = 0 if found is None else int(found[4] or _OPENFLOW_PORT)
    if found is None or not 1 <= number <= 65535:
        raise Invalid(
            f"controller {text!r} is not an address", "write it like tcp:192.0.2.7:6653 or ssl:[fd00::7]"
        )
    address = spelling.address(found[2] or found[3], "controller")
    return f"{found[1]}:[{address}]:{number}" if address.version == 6 else f"{found[1]}:{address}:{number}"
