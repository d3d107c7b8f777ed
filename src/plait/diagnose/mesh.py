"""The encrypted paths between hosts, pair by pair, as both hosts report them."""

from collections.abc import Iterable, Mapping

import msgspec

from plait.intent.cluster.host_states import HostState
from plait.model.entities import Contact
from plait.model.mesh import IN_FRAGMENTS


class PairOfHosts(msgspec.Struct, frozen=True, kw_only=True):
    """Two living hosts, by name: `since` when they are connected, or (`answers` False) one has no answer.

    `relay`: the host that passes their packets on; "" if the path is direct. `slow`: what makes it slower
    than it could be; "" if nothing does.
    """

    hosts: tuple[str, str]
    answers: bool
    since: int
    relay: str = ""
    slow: str = ""

    @property
    def way(self) -> str:
        """The path as text."""
        if not self.answers:
            return "no answer"
        return f"by a relay on {self.relay}" if self.relay else "directly"


def pairs_of(states: Iterable[HostState]) -> tuple[PairOfHosts, ...]:
    """Return the pairs that exchange traffic; those with a problem come first.

    If the hosts differ, the worse report counts, because packets need both directions.
    """
    alive = {
        state.host.name: state for state in states if state.live is not None and state.health is not None
    }
    found: dict[tuple[str, str], list[Contact]] = {}
    for name, state in alive.items():
        for contact in state.health.contacts if state.health is not None else ():
            if contact.host in alive:
                one, two = sorted((name, contact.host))
                found.setdefault((one, two), []).append(contact)
    pairs = (_pair(hosts, contacts, alive) for hosts, contacts in found.items())
    return tuple(sorted(pairs, key=lambda pair: (pair.answers, not pair.relay, pair.hosts)))


def _pair(hosts: tuple[str, str], contacts: list[Contact], alive: Mapping[str, HostState]) -> PairOfHosts:
    worst = min(contacts, key=lambda each: (each.answers, not each.relay, -each.since))
    slow = [f"a relay on {worst.relay}, because their NATs keep them apart"] if worst.relay else []
    without_module = [host for host in hosts if "wireguard-go" in _encryption(alive[host])]
    if without_module:
        slow.append(f"wireguard-go on {' and '.join(without_module)}, because the kernel has no WireGuard")
    if all(IN_FRAGMENTS in _encryption(alive[host]) for host in hosts):
        slow.append("the largest packets in fragments, because the MTU is from before encryption")
    return PairOfHosts(
        hosts=hosts, answers=worst.answers, since=worst.since, relay=worst.relay, slow="; ".join(slow)
    )


def _encryption(state: HostState) -> str:
    return "" if state.live is None else state.live.encryption
