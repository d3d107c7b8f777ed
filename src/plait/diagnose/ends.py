"""The pairs of ports that a question about two names is about.

Rule 1: two containers talk in the networks that they share, or else in those that routers join. All other
packets leave a container by its network with egress.
Rule 2: where several pairs remain, a connection passes if it does between any, and notes name the others.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from plait.diagnose.question import AgentKnowledge, QuestionRecords
from plait.diagnose.targets import Target, outside_name
from plait.intent.errors import NotFound
from plait.intent.lookup.containers import PortLookup
from plait.model import spelling
from plait.model.containers import Egress, container_key
from plait.model.entities import Port
from plait.model.topology import span
from plait.store.api import Store

MAX_PAIRS = 32
"""The pairs that are judged. Those that differ in their networks or security groups come first."""
_MAX_NOTES = 4


class Pair(NamedTuple):
    """A sending port, and its target."""

    sender: Port
    target: Target


class Ends:
    """Finds the pairs of one question. Its methods raise StoreError."""

    def __init__(self, store: Store, project: str, knowledge: AgentKnowledge) -> None:
        self._store = store
        self._project = project
        self._knowledge = knowledge
        self._lookup = PortLookup(store, project)
        self._records: dict[str, QuestionRecords] = {}
        self._egress: dict[str, Egress] = {}
        self._joined: dict[str, frozenset[str]] = {}
        self._network_names: dict[str, str] = {}
        self._pairs: list[Pair] = []

    async def pairs(
        self,
        source: str,
        target: str,
        *,
        addresses: tuple[str | None, str | None] = (None, None),
        outside: Callable[[Port, str], Target] | None = None,
    ) -> list[Pair]:
        """Return at least one pair. Raises NotFound, Ambiguous, Invalid.

        `addresses` choose among the ports of each end. `outside` returns the target for an outside name.
        """
        senders = _having(await self._lookup.ports(source), addresses[0])
        targets: dict[str, list[Target]] = {}
        missing = None
        # All ports of a network resolve a name alike.
        for network, sender in {each.network: each for each in reversed(senders)}.items():
            records = self._records[sender.id] = await self.records(sender)
            try:
                resolved = await records.resolved(self._project, sender, target)
                targets[network] = await self._widened(target, resolved, addresses[1])
            except NotFound as error:
                missing = error
        found = [Pair(each, one) for each in senders for one in targets.get(each.network, ())]
        if missing is not None and not found:
            if outside is not None and (name := await outside_name(self._store, self._project, target)):
                found = [Pair(each, outside(each, name)) for each in senders]
            elif ports := _having(await self._lookup.of_containers(target), addresses[1]):
                found = [Pair(each, Target(port=port)) for each in senders for port in ports]
            else:
                raise missing
        self._pairs = found if len(found) == 1 else _unlike_first(await self._nearest(found))
        return self._pairs[:MAX_PAIRS]

    async def records(self, sender: Port) -> QuestionRecords:
        """Return the records around a sender, for one pair."""
        records = self._records.pop(sender.id, None)
        if records is None:
            records = QuestionRecords(self._store, self._knowledge)
            await records.at([sender])
            self._network_names[sender.network] = records.stored.name_of("network", sender.network)
        return records

    def notes(self, reasons: Sequence[str]) -> Iterator[str]:
        """Yield notes on the pairs that are not shown. `reasons`: why each pair fails; "" if it passes."""
        if len(reasons) == 1:
            return
        failing = [(pair, reason) for pair, reason in zip(self._pairs, reasons, strict=False) if reason]
        passing = len(reasons) - len(failing)
        yield f"it passes on {passing} of {len(reasons)} paths between these ends; one is shown"
        for (sender, target), reason in failing[0 if passing else 1 :][:_MAX_NOTES]:
            to = "" if target.port is None else f" to {target.port.shown_name}"
            network = self._network_names[sender.network]
            yield f"not from {sender.shown_name} in network {network!r}{to}, because {reason}"
        if more := len(self._pairs) - len(reasons):
            yield f"{more} more paths were not judged: name single containers"

    async def _widened(self, name: str, resolved: Target, address: str | None) -> list[Target]:
        if resolved.port is None:
            return [resolved]
        ports = _having(await self._lookup.widened(name, resolved.port), address)
        return [resolved if each.id == resolved.port.id else Target(port=each) for each in ports]

    async def _nearest(self, pairs: Sequence[Pair]) -> list[Pair]:
        """Return the pairs of rule 1. A container is its own target only if there is no other."""
        between = defaultdict(list)
        for pair in pairs:
            receiver = pair.target.port and container_key(pair.target.port)
            between[container_key(pair.sender), receiver].append((await self._distance(pair), pair))
        distinct = [each for (one, other), each in between.items() if one != other]
        return [
            pair
            for ranked in distinct or between.values()
            for distance, pair in ranked
            if distance == min(each for each, _ in ranked)
        ]

    async def _distance(self, pair: Pair) -> tuple[int, ...]:
        sender, target = pair
        own = sender.network
        records = next(each for id, each in self._records.items() if each.stored.ports[id].network == own)
        if own not in self._joined:
            self._joined[own] = await records.reading.surroundings([sender])
        if (thing := target.port or target.service) is not None:
            networks = {thing.network}
        else:
            subnets = records.stored.subnets.values() if target.address else ()
            networks = {each.network for each in subnets if span(each.prefix).covers(span(target.address))}
        if own in networks:
            return (0,)
        if networks & self._joined[own]:
            return (1,)
        return 2, *[await self._egress_of(each) for each in (sender, target.port) if each is not None]

    async def _egress_of(self, port: Port) -> Egress:
        if port.network not in self._egress:
            self._egress[port.network] = await self._lookup.egress(port)
        return self._egress[port.network]


def _having(ports: list[Port], address: str | None) -> list[Port]:
    """Return the ports with an address; all if none has it. Raises Invalid."""
    if address is None or len(ports) == 1:
        return ports
    return [each for each in ports if str(spelling.address(address)) in each.ips] or ports


def _unlike_first(pairs: Sequence[Pair]) -> list[Pair]:
    seen = Counter[object]()

    def repetition(pair: Pair) -> int:
        ports = filter(None, (pair.sender, pair.target.port))
        kind = tuple((each.network, each.groups, each.enabled) for each in ports)
        seen[kind] += 1
        return seen[kind]

    return sorted(pairs, key=repetition)
