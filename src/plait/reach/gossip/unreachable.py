"""Unreachable hosts, a few of which are tried every second.

Dead hosts may have returned, unknown ones may answer at a known address, and an agent that was stopped on
purpose may be overdue.
"""

from collections.abc import Iterable
from random import Random

from plait.reach.gossip.exchange import Exchange, hint
from plait.reach.gossip.knowledge import CLUSTER, Knowledge
from plait.reach.gossip.members import AT
from plait.reach.gossip.options import Timing
from plait.reach.gossip.outbox import Outbox
from plait.wire.gossip.messages import Accusation, Ping, encode

_AT_ONCE = 5


class UnreachableHosts:
    """Hosts that this host can't reach; `due`: when `tick` tries some of them again."""

    def __init__(
        self, know: Knowledge, exchange: Exchange, out: Outbox, random: Random, timing: Timing, now: float
    ) -> None:
        self._know = know
        self._exchange = exchange
        self._out = out
        self._random = random
        self._timing = timing
        self._resting: dict[str, float] = {}
        self._unknown: list[str] = []
        self.due = now + timing.reconnect_s

    @property
    def has_any(self) -> bool:
        """Whether `due` needs a timer. Otherwise `tick` only tidies up, which can wait for another one."""
        return bool(self._resting or self._unknown or self._know.ahead or self._know.cards.dead)

    def set_seeds(self, addresses: Iterable[str]) -> None:
        """Replace the addresses at which unknown hosts may answer."""
        self._unknown = list(addresses)

    def rests(self, host: str, until: float) -> None:
        """Note that the host's agent was stopped on purpose; it is overdue after `until`."""
        self._resting[host] = until

    def is_back(self, host: str) -> None:
        self._resting.pop(host, None)

    def tick(self, now: float) -> list[Accusation]:
        """Ping a few of them. Return accusations of hosts that have not returned in time."""
        self.due = now + self._timing.reconnect_s
        know, cards = self._know, self._know.cards
        overdue = [host for host, until in self._resting.items() if now >= until]
        for host in overdue:
            del self._resting[host]
        for host in know.ahead:
            self.send_hints(host)
        know.forget_old(now, self._timing.forget_s)
        dead = [host for host in cards.dead if cards.get(host).get(AT) is not None]
        for host in self._random.sample(dead, min(len(dead), _AT_ONCE)):
            at = (cards.get(host).get(AT) or b"").decode(errors="replace")
            self._out.send(at, encode(Ping(0, host)), encode(know.accusation(host, now)))
            self._exchange.compare_with(at, CLUSTER)
        if self._unknown:
            address = self._unknown.pop(self._random.randrange(len(self._unknown)))
            if not any(log.get(AT) == address.encode() for log in cards.logs.values()):
                self._unknown.append(address)
                self._exchange.compare_with(address, CLUSTER)
        return [Accusation(host, cards.get(host).version, True, know.host) for host in overdue]

    def send_hints(self, host: str) -> None:
        """Send a host the versions of its logs from an earlier life, on topics that it has left."""
        found = self._know.members.find(host)
        for name in self._know.ahead.get(host, ()):
            topic = self._know.topics.get(name)
            if found is not None and topic is not None:
                self._out.send(found[0], hint(name, topic.get(host)))
