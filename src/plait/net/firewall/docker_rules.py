"""Tells the rules that Docker writes by iptables from the operator's rules among them. Pure.

Docker marks none of its rules, so they are known by their shapes. An unknown shape counts as the operator's.
Source: moby 20.10 to 29.10, libnetwork/drivers/bridge and integration/network/bridge/iptablesdoc.
"""

import re
from collections.abc import Collection, Iterator, Sequence

from plait.net.firewall.listing import Chain, Table
from plait.net.firewall.matches import ACCEPT, GOTO, RETURN, Outcome, Packet, outcomes
from plait.net.firewall.rules import jumps, reached

_PORT = r"-p \w+ -m \w+ --[ds]port \d+"
_REPLIES = "-m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT"
_SHAPES = {
    "filter": (
        r"DOCKER\S* -j (RETURN|DOCKER-\S+)",
        rf"(FORWARD|DOCKER-\S+) (-[io] BRIDGE|-m set --match-set docker-ext\S+ dst) ({_REPLIES}|-j DOCKER)",
        r"(FORWARD|DOCKER-FORWARD) -i BRIDGE ((! )?-o BRIDGE )?-j ACCEPT",
        rf"DOCKER -d \S+ ! -i BRIDGE -o BRIDGE {_PORT} -j ACCEPT",
        rf"DOCKER -d \S+ -i BRIDGE -o BRIDGE {_PORT} -m conntrack ! --ctorigdst \S+ -j ACCEPT",
        r"DOCKER -i BRIDGE -o BRIDGE -p ipv6-icmp -m icmp6 --icmpv6-type 13[56] -j ACCEPT",
        r"DOCKER ! -i BRIDGE -o BRIDGE -j (ACCEPT|DROP)",
        r"DOCKER -o BRIDGE -p \S*icmp\S* -j ACCEPT",
        r"DOCKER-ISOLATION-STAGE-1 (-i BRIDGE ! -o BRIDGE -j DOCKER-ISOLATION-STAGE-2|-o BRIDGE -j RETURN)",
        r"DOCKER-ISOLATION-STAGE-2 -o BRIDGE -j DROP",
        r"DOCKER-(ISOLATION-STAGE-1|INTERNAL) ! -[sd] \S+ ((! )?-[io] BRIDGE )+-j DROP",
        rf"DOCKER-INGRESS {_PORT} .*-j ACCEPT",
    ),
    "nat": (
        r"(PREROUTING|OUTPUT) (! -d (127.0.0.0/8|::1/128) )?-m addrtype --dst-type LOCAL -j DOCKER",
        r"POSTROUTING (-s \S+ ! -o BRIDGE|-o BRIDGE -m addrtype --src-type LOCAL) -j MASQUERADE",
        rf"POSTROUTING -s (\S+) -d \1 {_PORT} -j MASQUERADE",
        r"(DOCKER -i BRIDGE|DOCKER -d 127.0.0.0/8 -i loopback0|DOCKER-INGRESS) -j RETURN",
        rf"DOCKER\S* (! -s fe80::/10 )?(-d \S+ )?(! -i BRIDGE )?{_PORT} -j DNAT --to-destination \S+",
    ),
    "raw": (rf"PREROUTING -d \S+/(32|128) ! -i BRIDGE ({_PORT} )?-j DROP",),
}
_DEVICE = re.compile(r"(?<= -[io] )\S+")
_USUAL_BRIDGE = re.compile(r"docker0|docker_gwbridge|br-[0-9a-f]{12}")
_TRANSLATIONS = ("SNAT", "DNAT", "REDIRECT", "NETMAP")


def is_written_by_docker(table: Table, rule: str, bridges: Collection[str]) -> bool:
    """`bridges`: Docker's, which may have any name."""

    def shown(device: re.Match[str]) -> str:
        return "BRIDGE" if device[0] in bridges or _USUAL_BRIDGE.fullmatch(device[0]) else device[0]

    text = _DEVICE.sub(shown, rule).removeprefix("-A ")
    return any(re.fullmatch(shape, text) for shape in _SHAPES.get(table.name, ()))


def exceptions(table: Table, base: Chain, packet: Packet, bridges: Collection[str]) -> Iterator[str]:
    """Yield the rules of a chain for NAT that may keep a packet from Docker's translation."""
    number = _dockers_translation(table, base, packet, bridges)
    if number is None:
        # The operator may have replaced Docker's jump by one with further conditions.
        for chain in (table.chains[name] for name in reached(table, [base.name])):
            yield from (chain.rules[at] for at, target in jumps(chain) if target == "DOCKER")
        return
    ahead = base.rules[:number]
    for rule, outcome in _matching(table, ahead, packet):
        if outcome.verdict == ACCEPT or (outcome.verdict in (RETURN, GOTO) and rule in ahead):
            yield rule


def lacks_jump(table: Table, base: Chain) -> bool:
    """Whether Docker's translations of ports exist, but clients reach only its proxy."""
    if base.hook != "prerouting" or "DOCKER" not in table.chains:
        return False
    has_ports = any(" -j DNAT " in rule for rule in table.chains["DOCKER"].rules)
    return has_ports and "DOCKER" not in reached(table, [base.name])


def overridden(table: Table, base: Chain, packet: Packet, bridges: Collection[str]) -> Iterator[str]:
    """Yield the translations of a packet that have no effect, because Docker's comes first."""
    number = _dockers_translation(table, base, packet, bridges)
    if number is not None:
        for rule, outcome in _matching(table, base.rules[number + 1 :], packet):
            if outcome.target in _TRANSLATIONS and not is_written_by_docker(table, rule, bridges):
                yield rule


def _dockers_translation(table: Table, base: Chain, packet: Packet, bridges: Collection[str]) -> int | None:
    for number, rule in enumerate(base.rules):
        is_for_packet = rule.endswith("-j DOCKER") or f" -s {packet.source} ! -o " in rule
        if is_for_packet and is_written_by_docker(table, rule, bridges):
            return number
    return None


def _matching(table: Table, rules: Sequence[str], packet: Packet) -> Iterator[tuple[str, Outcome]]:
    """Yield the rules that may match a packet, among these and in the chains that they lead to."""
    pending, seen = list(rules), set[str]()
    for rule in pending:
        for outcome in outcomes(rule, packet):
            yield rule, outcome
            if outcome.target in table.chains and outcome.target not in seen:
                seen.add(outcome.target)
                pending += table.chains[outcome.target].rules
