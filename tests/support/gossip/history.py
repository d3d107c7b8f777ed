"""Random histories of a cluster that gossips: hosts publish records, move endpoints, die, return, are cut
off; then it must agree. One seed is one history.

Conditions at the end, `CALM_S` after the last trouble:
- every host has exactly the records of living hosts on its topics: none is missing, none has returned after
  its removal, none is one that its owner never published;
- every host knows which hosts live;
and all the time: no host sends more than `MAX_BYTES_PER_S`, and none keeps more news than there are logs.
"""

from collections.abc import Callable
from contextlib import suppress
from random import Random

from tests.support.gossip.cluster import Cluster, Host
from tests.support.gossip.network import Weather

from plait.reach.gossip.log import LIVES
from plait.wire.errors import MalformedMessage
from plait.wire.gossip.messages import Accusation, AnyMessage, Delta, encode, encoded_name, packet
from plait.wire.gossip.signing import SIGNATURE_BYTES

TOPICS = ("blue", "green", "red")
CALM_S = 12.0
MAX_BYTES_PER_S = 100_000


class Broken(AssertionError):
    """Something did not hold; the message has the seed, and what happened."""


class History:
    """One history; `play` runs it."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.random = random = Random(seed)
        weather = Weather(
            loss=random.choice((0, 0.01, 0.05, 0.2)),
            duplication=random.choice((0, 0.1)),
            delay_high_s=random.choice((0.001, 0.02)),
        )
        self.cluster = Cluster(random.getrandbits(32), weather)
        self.names = [f"h{number}" for number in range(random.choice((2, 3, 5, 9)))]
        self.steps: list[str] = []

    def play(self, steps: int = 40) -> None:
        """Play it, then check. Raises Broken."""
        for name in self.names:
            self._start(name)
        self.cluster.run(2)
        deeds = (self._write,) * 8 + (
            self._kill,
            self._return,
            self._restart,
            self._cut,
            self._heal,
            self._interest,
            self._lie,
        )
        for _ in range(steps):
            self.random.choice(deeds)()
            self.cluster.run(self.random.choice((0, 0.001, 0.05, 0.5, 3)))
            self._check_bounds()
        self._heal()
        self.cluster.run(CALM_S)
        self.check()

    def check(self) -> None:
        """Raise Broken unless all hosts agree on the true records."""
        wrong = [f"{name} is wrong about who lives" for name in self.cluster.mistaken()]
        for topic in TOPICS:
            wrong += [f"{topic}: {found}" for found in self.cluster.disagreements(topic)]
        if wrong:
            self._break("; ".join(wrong))

    def _break(self, what: str) -> None:
        raise Broken(f"seed {self.seed}: {what}\nafter: {' · '.join(self.steps)}")

    def _check_bounds(self) -> None:
        cluster = self.cluster
        for name, sent in cluster.network.sent_bytes.items():
            if sent > MAX_BYTES_PER_S * (cluster.clock.now + 1):
                self._break(f"{name} sent {sent} bytes in {cluster.clock.now:.1f} s")
        for host in cluster.living():
            logs = sum(len(topic.logs) for topic in host.node.know.topics.values())
            if host.node.pending_changes > logs + len(self.names) ** 2:
                self._break(f"{host.name} keeps {host.node.pending_changes} pieces of news of {logs} logs")

    # -- deeds

    def _start(self, name: str) -> None:
        topics = self.random.sample(TOPICS, self.random.randint(1, len(TOPICS)))
        self._note(f"{name} starts in {','.join(sorted(topics))}")
        self.cluster.start(name, topics)

    def _write(self) -> None:
        host = self._some(self.cluster.living())
        if host is None:
            return
        complete = [topic for topic in TOPICS if host.node.is_complete(topic) and topic in host.wanted]
        if complete:
            topic, key = self.random.choice(complete), f"p{self.random.randrange(4)}"
            value = self.random.choice((None, b"%d" % len(self.steps)))
            self._note(f"{host.name} says {topic}/{key}={value and value.decode()}")
            self.cluster.write(host.name, topic, key, value)

    def _kill(self) -> None:
        if (host := self._some(self.cluster.living())) is not None:
            self._note(f"{host.name} dies")
            self.cluster.kill(host.name)

    def _return(self) -> None:
        """Wake a host that was only asleep."""
        if (host := self._some(self._dead())) is not None:
            self._note(f"{host.name} goes on")
            self.cluster.resume(host.name)

    def _restart(self) -> None:
        """Start a host without memory, and maybe with a wrong clock."""
        host = self._some(list(self.cluster.hosts.values()))
        if host is not None:
            self.cluster.clock_step_ms = self.random.choice((0, 0, -3_600_000, 3_600_000))
            self.cluster.kill(host.name)
            self._start(host.name)

    def _cut(self) -> None:
        names = self.random.sample(self.names, len(self.names))
        middle = self.random.randint(1, len(names) - 1)
        self._note(f"{','.join(names[:middle])} | {','.join(names[middle:])}")
        self.cluster.network.part(names[:middle], names[middle:])

    def _heal(self) -> None:
        self._note("heals")
        self.cluster.network.heal()

    def _interest(self) -> None:
        if (host := self._some(self.cluster.living())) is not None:
            topics = self.random.sample(TOPICS, self.random.randint(0, len(TOPICS)))
            self._note(f"{host.name} takes part in {','.join(sorted(topics))}")
            self.cluster.take_part(host.name, topics)

    def _lie(self) -> None:
        """Let one host send another a false record of a third: at its version, the next, or one far ahead."""
        victim, owner = self._some(self.cluster.living()), self.random.choice(self.names)
        topic = self.random.choice(TOPICS)
        if victim is None or topic not in victim.node.know.topics:
            return
        version = victim.node.know.topics[topic].get(owner).version
        version = self.random.choice((version, version + LIVES, version + 10**6 * LIVES, 2**62 - 1))
        self._note(f"{victim.name} gets a forged record of {owner} in {topic}, version {version}")
        lies: list[AnyMessage] = [
            Delta(topic, owner, 0, version, (("p0", b"lie"),), bytes(SIGNATURE_BYTES)),
            Accusation(owner, version, True, "liar"),
        ]
        with suppress(MalformedMessage):
            victim.receive(packet(encoded_name("liar"), [encode(self.random.choice(lies))]), "liar")

    def _dead(self) -> list[Host]:
        return [host for host in self.cluster.hosts.values() if not host.is_alive]

    def _some(self, hosts: list[Host]) -> Host | None:
        return self.random.choice(hosts) if hosts else None

    def _note(self, step: str) -> None:
        self.steps.append(f"{self.cluster.clock.now:.2f} {step}")


Play = Callable[[int], None]


def play(seed: int) -> None:
    """Play the history of that seed. Raises Broken."""
    History(seed).play()
