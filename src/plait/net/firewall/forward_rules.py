"""The rules that Plait adds to other programs' forward chains, and their place. Pure.

Every chain at a hook sees every packet, and one drop is final. Plait treats each chain as Docker does:

    the chain that Docker manages   accept both directions, right behind Docker's rules and DOCKER-USER
    another that drops by default   accept only egress and its replies, behind the operator's rules
    any other chain                 nothing

Rule 1: outside Docker's chain, no rule of Plait's accepts a connection from another machine.
Rule 2: a chain whose decisions no listing shows gets no rule.
Rule 3: another chain may still have Plait's rules for both directions at its top. If the operator's rules
would block egress without those, egress keeps that place until the chain is loaded again.
Rule 4: in Docker's chain, a shortcut accepts established connections earlier. It skips only Docker's rules.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple

from plait.model.networks.host_address import LINK_LOCAL_V4
from plait.model.routing.host_uplink import DEVICE, version_of
from plait.net.firewall.docker_rules import is_written_by_docker
from plait.net.firewall.docker_user import bridges
from plait.net.firewall.listing import NFT, Chain, Table
from plait.net.firewall.matches import ACCEPT, DROP, STRANGER, UNKNOWN, Packet, outcomes, targets
from plait.net.firewall.rules import Decision, decisions, estimate, jumps, place_ahead, reached

_HTTPS = 443
_ISOLATION = "DOCKER-ISOLATION-STAGE-1"
_OF_DOCKER = re.compile(r"DOCKER(-(BRIDGE|CT|FORWARD|INGRESS|INTERNAL|ISOLATION(-STAGE-[12])?))?")
_INTERNAL = re.compile(r" ! -[sd] .* -j DROP")
_ANY = Packet(version=None, states=None)
_OF_LINK = replace(_ANY, device=DEVICE), replace(_ANY, departure=DEVICE)
_GENERAL = re.compile(r"(meta l4proto|ip protocol|-p|ct state|--(ct)?state|(meta )?pkttype|(-m )?limit) ")
"""The conditions of a chain's last refusals, such as a reset for TCP, which single out no traffic."""


class OwnRule(NamedTuple):
    """A rule that accepts, by its matches for nft and for iptables. Its comment identifies it, if any."""

    nft: str
    iptables: str
    comment: str = ""

    def text(self, table: Table) -> str:
        if table.tool == NFT:
            return f"{self.nft} accept" + (f' comment "{self.comment}"' if self.comment else "")
        comment = f' -m comment --comment "{self.comment}"' if self.comment else ""
        return f"{self.iptables}{comment} -j ACCEPT"

    def is_listed_as(self, rule: str) -> bool:
        if self.comment:
            return f'comment "{self.comment}"' in rule and (self not in _SHORTCUT or self.iptables in rule)
        bare = re.sub(r"^-A \S+ | counter", "", rule)
        return bare in (f"{self.nft} accept", f"{self.iptables} -j ACCEPT")


# These two match only the device, so that iptables can read them if nft has written them.
_FROM = OwnRule(f'iifname "{DEVICE}"', f"-i {DEVICE}")
_TO = OwnRule(f'oifname "{DEVICE}"', f"-o {DEVICE}")
_EGRESS = _FROM._replace(comment="Plait: egress")
_REPLIES = OwnRule(
    f"{_TO.nft} ct direction reply", f"{_TO.iptables} -m conntrack --ctdir REPLY", "Plait: replies"
)
_QUERIES = OwnRule(
    f"{_TO.nft} ct original ip daddr {LINK_LOCAL_V4}",
    f"{_TO.iptables} -m conntrack --ctorigdst {LINK_LOCAL_V4}",
    "Plait: DNS",
)
"""For the containers on Docker's bridges whose queries go to Plait's resolver: see `docker_dns.py`."""
_KEPT = tuple(
    each._replace(comment=f"{each.comment} until a reload") for each in (_EGRESS, _REPLIES, _QUERIES)
)
_SHORTCUT = tuple(
    _REPLIES._replace(iptables=f"{each.iptables} -m conntrack --ctstate ESTABLISHED") for each in (_TO, _FROM)
)
"""Only for iptables. These rules share the comment of `_REPLIES`."""
_OWN = *_SHORTCUT, _FROM, _TO, _EGRESS, _REPLIES, _QUERIES, *_KEPT


class Place(NamedTuple):
    """The place of a chain's rule, or that of a new rule ahead of it."""

    chain: str
    number: int


class Edit(NamedTuple):
    """A change of a table. All places refer to the table as it was listed."""

    removed: Sequence[Place] = ()
    added: Sequence[OwnRule] = ()
    at: Place = Place("", 0)


def egress(source: str, device: str | None) -> tuple[Packet, Packet]:
    """Return the first packet of a connection from a prefix to the internet by `device`, and its reply."""
    version = version_of(source)
    far = STRANGER[version]
    out = Packet(
        "tcp", _HTTPS, DEVICE, source, version, departure=device, destination=far, original_port=_HTTPS
    )
    back = replace(out, port=None, device=device, source=far, departure=DEVICE, destination=source)
    return out, replace(back, states=frozenset({"established", "reply"}))


def behind_docker(table: Table, base: Chain) -> int | None:
    """Return the place behind Docker's jumps; None if Docker does not manage the chain."""
    of_docker = [at for at, target in jumps(base) if target.startswith("DOCKER")]
    if not of_docker:
        # Before version 28, a Docker without a bridge sets its policy and makes its chains, but no jump yet.
        idle = table.chains.get(_ISOLATION)
        is_idle = idle is not None and idle.rules == [f"-A {_ISOLATION} -j RETURN"]
        return 0 if is_idle and base.name == "FORWARD" else None
    default = decisions(without_docker(table), base, _ANY)[-1]
    return max((at + 1 for at in of_docker if at < default.number), default=None)


def operators_part(table: Table, base: Chain) -> tuple[Table, Chain]:
    """Return the operator's rules. In Docker's chain, Docker and Plait accept their own behind them."""
    if (end := behind_docker(table, base)) is None:
        return table, base
    own = {name: chain for name, chain in table.chains.items() if not is_dockers(name)}
    return replace(table, chains=own), Chain(base.name, rules=base.rules[:end])


def is_dockers(chain: str) -> bool:
    """Whether Docker writes all rules of a chain of iptables."""
    return bool(_OF_DOCKER.fullmatch(chain))


def without_docker(table: Table) -> Table:
    """Return the table without Docker's chains and DOCKER-USER."""
    others = {name: chain for name, chain in table.chains.items() if not name.startswith("DOCKER")}
    return replace(table, chains=others)


def without_kept(table: Table) -> Table:
    """Return the table as the next reload will leave it, with all rules at their places."""
    return _blanked(table, [place for place, own in _own_rules(table, table.chains) if own in _KEPT])


def later_refusal(table: Table, base: Chain, refusal: Decision, packet: Packet) -> str | None:
    """Return another rule against such packets, which a rule ahead of a refusal would override, too."""
    chain, position = place_ahead(table, refusal)
    if position[-1] == len(chain.rules):
        return None
    rest = _blanked(table, [Place(chain.name, position[-1])])
    end = behind_docker(table, base) or len(base.rules)
    for later in decisions(rest, rest.chains[base.name], packet):
        is_behind = later.position > position and later.number < end and not is_dockers(later.chain.name)
        if is_behind and later.verdict == DROP and later.conditions and not _is_general(later):
            return later.rule
    return None


def edit(table: Table, base: Chain, probes: Sequence[Packet]) -> Edit:
    """Return the change that gives a forward chain Plait's rules. `probes`: packets of `egress`."""
    present = list(_own_rules(table, _reached(table, base)))
    if (number := behind_docker(table, base)) is not None:
        if any(own in _SHORTCUT for _, own in present):
            start = _shortcut_start(table, base, number)
            present = [(at, own) for at, own in present if own not in _SHORTCUT or at.number < start]
        return _towards(table, present, (_FROM, _TO), Place(base.name, number))
    former = [place for place, own in present if own in (_TO, *_KEPT)]
    if all(own != _TO for _, own in present):  # Without its partner, this rule is the operator's.
        present = [(place, own) for place, own in present if own != _FROM]
    bare = _blanked(table, [place for place, _ in present])
    probes = [each for each in probes if each.version in table.versions]
    place = _place(bare, bare.chains[base.name], probes)
    if former and any(_is_blocked(bare, bare.chains[base.name], each, place) for each in probes):
        return _towards(table, present, _of_versions(table, _KEPT), former[0])
    if place is None:
        return Edit([place for place, _ in present])
    return _towards(table, present, _of_versions(table, (_EGRESS, _REPLIES, _QUERIES)), place)


def shortcut(table: Table, base: Chain) -> Edit:
    """Return the change that puts the shortcut where it saves most. `edit` removes an unsafe one."""
    end = behind_docker(table, base)
    if end is None or table.tool == NFT:
        return Edit()
    start = _shortcut_start(table, base, end)
    present = [(at, own) for at, own in _own_rules(table, [base.name]) if own in _SHORTCUT]
    if not any(DEVICE not in rule for rule in base.rules[start:end]):
        return Edit([at for at, _ in present])
    return _towards(table, present, _SHORTCUT, Place(base.name, start))


def removal(table: Table, base: Chain) -> Edit:
    """Return the change that removes all of Plait's rules."""
    return Edit([place for place, _ in _own_rules(table, _reached(table, base))])


def _shortcut_start(table: Table, base: Chain, end: int) -> int:
    """Return the first place from which only Docker's own rules would meet the link's packets up to `end`."""
    own, names = {at.number for at, _ in _own_rules(table, [base.name])}, bridges([table])
    earlier = (number for number in reversed(range(end)) if number not in own)
    return next((at + 1 for at in earlier if not _may_skip(table, base.rules[at], names)), 0)


def _may_skip(table: Table, rule: str, names: Collection[str]) -> bool:
    """Docker refuses an established connection only at an internal network, if DOCKER-USER admitted it."""

    def is_harmless(each: str) -> bool:
        is_for_others = any(outcomes(each, _ANY)) and not any(any(outcomes(each, it)) for it in _OF_LINK)
        return is_for_others or (is_written_by_docker(table, each, names) and not _INTERNAL.search(each))

    called = reached(table, targets(rule))
    is_plain_jump = bool(called) and rule == f"-A FORWARD -j {called[0]}"
    inner = (each for name in called for each in table.chains[name].rules)
    return (
        all(map(is_dockers, called)) and (is_plain_jump or is_harmless(rule)) and all(map(is_harmless, inner))
    )


def _of_versions(table: Table, rules: Sequence[OwnRule]) -> list[OwnRule]:
    return [each for each in rules if 4 in table.versions or LINK_LOCAL_V4 not in each.nft]


def _place(table: Table, chain: Chain, probes: Sequence[Packet]) -> Place | None:
    """Return the place between the operator's rules and the chain's default, if that is to drop."""
    *specific, default = decisions(table, chain, _ANY)
    is_unknown = any(each.verdict == UNKNOWN for probe in probes for each in decisions(table, chain, probe))
    if default.verdict != DROP or is_unknown:
        return None
    while specific and _is_general(specific[-1]):
        specific.pop()
    if not any(each.number == default.number and each.verdict != ACCEPT for each in specific):
        behind = max((each.number + 1 for each in specific), default=0)
        return Place(chain.name, min(behind, default.number))
    # One jump leads to the operator's refusals and to the default. A chain that another hook shares is left.
    name, *_ = targets(chain.rules[default.number])
    callers = sum(target == name for each in table.chains.values() for _, target in jumps(each))
    return _place(table, table.chains[name], probes) if callers == 1 and "/" not in name else None


def _is_general(decision: Decision) -> bool:
    """Return whether a last refusal only varies the default. `meta l4proto udp drop` does not."""
    is_plain = not decision.unless and all(_GENERAL.match(each.text) for each in decision.conditions)
    return decision.verdict == DROP and is_plain and bool(re.search(r"(?i)reject|limit|new", decision.rule))


def _is_blocked(table: Table, base: Chain, packet: Packet, place: Place | None) -> bool:
    """Return whether a packet would be refused with a rule at `place` that accepts it."""
    if place is not None:
        rules = table.chains[place.chain].rules
        accepting = f"-A {place.chain} -j ACCEPT" if table.tool != NFT else "accept"
        table = _with_rules(table, place.chain, [*rules[: place.number], accepting])
    return estimate(decisions(table, table.chains[base.name], packet)).verdict != ACCEPT


def _towards(
    table: Table, present: Sequence[tuple[Place, OwnRule]], wanted: Sequence[OwnRule], place: Place
) -> Edit:
    """A rule stays wherever it has the same effect, because other programs insist on their places, too."""
    chain, kept = table.chains[place.chain], dict[OwnRule, Place]()
    for at, own in present:
        low, high = sorted((at.number, place.number))
        between = Chain(chain.name, rules=chain.rules[low:high])
        is_free = not any(jumps(between)) and all(
            each.verdict == ACCEPT for each in decisions(table, between, _ANY)
        )
        if own in wanted and at.chain == place.chain and is_free:
            kept.setdefault(own, at)
    removed = [at for at, _ in present if at not in kept.values()]
    return Edit(removed, [own for own in wanted if own not in kept], place)


def _reached(table: Table, base: Chain) -> list[str]:
    """Return the chain and those that it leads to, but not Docker's: DOCKER-USER is the operator's alone."""
    return reached(without_docker(table), [base.name])


def _own_rules(table: Table, chains: Iterable[str]) -> Iterator[tuple[Place, OwnRule]]:
    """A rule without a comment is Plait's only in the chain at the hook."""
    for chain in (table.chains[name] for name in chains):
        for number, rule in enumerate(chain.rules):
            for own in _OWN if DEVICE in rule else ():
                if own.is_listed_as(rule) and (own.comment or chain.hook):
                    yield Place(chain.name, number), own
                    break


def _blanked(table: Table, places: Sequence[Place]) -> Table:
    for name, number in places:
        rules = table.chains[name].rules
        table = _with_rules(table, name, [*rules[:number], "", *rules[number + 1 :]])
    return table


def _with_rules(table: Table, name: str, rules: list[str]) -> Table:
    return replace(table, chains={**table.chains, name: replace(table.chains[name], rules=rules)})
