"""The decision of policy on a connection, from entities alone: no flows, no packets.

An attempt is the first packet of a connection. All later packets follow its verdict, at both ends and in both
directions: a reply passes if its attempt would pass.
"""

from collections.abc import Collection, Iterable, Mapping
from functools import lru_cache
from ipaddress import ip_network

import msgspec

from plait.model import checks
from plait.model.checks import Invalid, ip
from plait.model.entities import Port
from plait.model.routing.topology import span
from plait.model.security import domains
from plait.model.security.openings import OwnAddresses, opening
from plait.model.security.policy import Action, Direction, Group, Protocol, Rule

MAX_NUMBER = 65535
ECHO_REQUEST = {4: 8, 6: 128}
"""The ICMP type of a ping, by IP version."""
ECHO_REPLY = {4: 0, 6: 129}
CLIENT_PORT = 49152
"""The source port assumed for a client: the first of the dynamic ports (RFC 6335, section 6)."""


class Attempt(msgspec.Struct, frozen=True, kw_only=True):
    """The first packet of a connection. `number`: the destination port, of protocols that have ports.

    `domain`: the DNS name that the sender resolved to `target`, if that is an address outside of Plait.
    """

    source: str
    target: str
    protocol: Protocol
    number: int = 0
    icmp_type: int = 0
    icmp_code: int = 0
    domain: str | None = None

    def __post_init__(self) -> None:
        if ip(self.source).version != ip(self.target).version:
            raise Invalid(
                f"{self.source} and {self.target} have different IP versions",
                "choose two of the same version",
            )
        if self.protocol is Protocol.ANY:
            raise Invalid("an attempt has one protocol", "choose its name or number")
        checks.in_range(self.number, 0, MAX_NUMBER, "port")

    @property
    def family(self) -> int:
        """4 or 6."""
        return 6 if ":" in self.target else 4

    @property
    def tcp_port(self) -> int | None:
        return self.number if self.protocol is Protocol.TCP else None

    @property
    def answer(self) -> "Attempt":
        """Return the reply as stateless rules see it."""
        return Attempt(
            source=self.target,
            target=self.source,
            protocol=self.protocol,
            number=CLIENT_PORT if self.protocol.has_ports else 0,
            icmp_type=ECHO_REPLY[self.family] if self.protocol is Protocol.ICMP else 0,
        )

    def other(self, direction: Direction) -> str:
        """Return the address of the remote side, as seen from the end that `direction` refers to."""
        return self.target if direction is Direction.EGRESS else self.source


class PassedOver(msgspec.Struct, frozen=True):
    """A rule that does not decide, and why not."""

    rule: Rule
    reason: str


class Judgement(msgspec.Struct, frozen=True, kw_only=True):
    """The verdict at one end. `rule` decided it, or else the default of `group`; with neither, no policy.

    `others` are the rules of this direction that did not decide, the highest first.
    """

    port: Port
    direction: Direction
    is_allowed: bool
    rule: Rule | None = None
    group: Group | None = None
    others: tuple[PassedOver, ...] = ()


class RemoteSets(msgspec.Struct, frozen=True):
    """Members of the sets that rules refer to, by id.

    `members`: remote address -> the security groups of the ports that have it, as far as the port's domain
    reaches; `prefixes`: contents of address groups; `names`: the names of all groups; `own`: the addresses
    that domains don't open.
    """

    members: Mapping[str, frozenset[str]]
    prefixes: Mapping[str, frozenset[str]]
    names: Mapping[str, str] = {}
    own: OwnAddresses = OwnAddresses()

    def name(self, id: str) -> str:
        """Return the name of a security group or address group; its id if the name is unknown."""
        return self.names.get(id, id)


def judge(
    port: Port,
    direction: Direction,
    attempt: Attempt,
    *,
    groups: Iterable[Group],
    rules: Iterable[Rule],
    sets: RemoteSets,
) -> Judgement:
    """Return the verdict of `port` on an attempt that it makes (egress) or receives (ingress).

    `groups` and `rules` are those of all its security groups. Among the rules that match, the highest rank
    decides, then the first id.
    """
    own = sorted((each for each in groups if each.id in port.groups), key=lambda each: each.id)
    if not port.security or not port.groups:
        return Judgement(port=port, direction=direction, is_allowed=True)
    candidates = sorted(
        (rule for rule in rules if rule.group in port.groups and rule.direction is direction),
        key=lambda rule: (-rule.rank, rule.id),
    )
    decisive: Rule | None = None
    others: list[PassedOver] = []
    for rule in candidates:
        reason = mismatch(rule, attempt, sets)
        if not reason and decisive is None:
            decisive = rule
            continue
        others.append(PassedOver(rule, reason or _outranked(rule, decisive)))
    if decisive is not None:
        group = next((each for each in own if each.id == decisive.group), None)
        is_allowed = decisive.action is Action.ALLOW
    else:
        group = next((each for each in own if default_of(each, direction) is Action.DENY), None)
        is_allowed = group is None
    return Judgement(
        port=port,
        direction=direction,
        is_allowed=is_allowed,
        rule=decisive,
        group=group,
        others=tuple(others),
    )


def default_of(group: Group, direction: Direction) -> Action:
    """Return the default action of a security group, which applies where no rule decides."""
    return group.ingress if direction is Direction.INGRESS else group.egress


def dns_restricted_by(groups: Iterable[Group], rules: Collection[Rule]) -> Group | None:
    """Return the first of a port's security groups that limits it to the domains of its rules, if any."""
    with_domains = {rule.group for rule in rules if rule.domain is not None}
    is_enclosed = not allows_egress_to_all(rules)
    restricting = (
        group
        for group in groups
        if group.restrict_dns or group.id in with_domains or (group.may_restrict_dns and is_enclosed)
    )
    return min(restricting, key=lambda each: each.id, default=None)


def allows_egress_to_all(rules: Iterable[Rule]) -> bool:
    """Whether rules let some packets go to every address, so that restricting DNS would close nothing."""
    to_all = [rule for rule in rules if rule.direction is Direction.EGRESS and rule.is_for_all_addresses]
    return any(
        not any(_covers(denial, rule, family) for denial in to_all if denial.action is Action.DENY)
        for rule in to_all
        if rule.action is Action.ALLOW
        for family in rule.families
    )


def _covers(denial: Rule, rule: Rule, family: int) -> bool:
    """Whether a denial takes all packets of one IP version from a rule with the same remote side."""
    (low, high), (first, last) = (each.ports or (0, 0xFFFF) for each in (denial, rule))
    return (
        denial.rank > rule.rank
        and family in denial.families
        and denial.exact_protocol in (Protocol.ANY, rule.exact_protocol)
        and denial.icmp_type_of(family) in (None, rule.icmp_type_of(family))
        and low <= first <= last <= high
    )


def resolvable(groups: Iterable[Group], rules: Iterable[Rule]) -> frozenset[str]:
    """Return the domains that a restricted port with these security groups and rules may resolve."""
    return frozenset(rule.domain for rule in rules if rule.domain).union(*(group.lookups for group in groups))


def name_refused_by(port: Port, name: str, *, groups: Iterable[Group], rules: Iterable[Rule]) -> Group | None:
    """Return the security group that keeps a port from resolving a name outside of Plait; None if it may."""
    if port.is_of_device or not port.security:
        return None
    groups = [group for group in groups if group.id in port.groups]
    rules = [rule for rule in rules if rule.group in port.groups]
    if not resolvable(groups, rules).isdisjoint(domains.covering(name)):
        return None
    return dns_restricted_by(groups, rules)


def mismatch(rule: Rule, attempt: Attempt, sets: RemoteSets) -> str:
    """Return why a rule does not match an attempt; "" if it does."""
    if attempt.family not in rule.families:
        return f"it is for IPv{rule.families[0]}"
    protocol = rule.exact_protocol
    if protocol is not Protocol.ANY and protocol is not attempt.protocol:
        return f"it is for {protocol}"
    if rule.ports is not None and not rule.ports[0] <= attempt.number <= rule.ports[1]:
        first, last = rule.ports
        return f"it is for port {first}" if first == last else f"it is for ports {first}-{last}"
    icmp_type = rule.icmp_type_of(attempt.family)
    if icmp_type is not None and icmp_type != attempt.icmp_type:
        return f"it is for ICMP type {icmp_type}"
    if rule.icmp_code is not None and rule.icmp_code != attempt.icmp_code:
        return f"it is for ICMP code {rule.icmp_code}"
    if rule.domain is not None:
        return _not_the_domain(rule, attempt, sets.own)
    return _not_the_other_side(rule, attempt.other(rule.direction), sets)


def _not_the_domain(rule: Rule, attempt: Attempt, own: OwnAddresses) -> str:
    if attempt.domain is None:
        return f"it is for the addresses that {rule.domain} was resolved to"
    if rule.domain not in set(domains.covering(attempt.domain)):
        return f"it is for domain {rule.domain}"
    opened = opening(attempt.target, rule.cidr, own)
    return "" if opened.admits(attempt.tcp_port) else opened.refusal


def _not_the_other_side(rule: Rule, other: str, sets: RemoteSets) -> str:
    if rule.cidr is not None and not span(rule.cidr).covers(span(other)):
        return f"{other} is not in {rule.cidr}"
    if rule.remote_group is not None and rule.remote_group not in sets.members.get(other, frozenset()):
        return f"{other} is not a member of group {sets.name(rule.remote_group)!r}"
    if rule.address_group is not None:
        prefixes = sets.prefixes.get(rule.address_group, frozenset())
        if not prefixes & _prefixes_with(other):
            return f"{other} is not in address group {sets.name(rule.address_group)!r}"
    return ""


@lru_cache(maxsize=64)
def _prefixes_with(address: str) -> frozenset[str]:
    """Return every prefix that contains an address, as text: a look-up of these is fast in large groups."""
    lengths = range(ip(address).max_prefixlen + 1)
    return frozenset(str(ip_network((address, bits), strict=False)) for bits in lengths)


def _outranked(rule: Rule, decisive: Rule | None) -> str:
    assert decisive is not None
    if rule.priority < decisive.priority:
        return f"its priority is {rule.priority}, and {decisive.priority} comes first"
    if rule.action is not decisive.action:
        return "of equal priority, and deny comes first"
    return "it has the same action, and one rule is enough"
