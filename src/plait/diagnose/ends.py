"""The pairs of ports that a question about two names is about.

Rule 1: two containers talk in the networks that they share, or else in those that routers join. All other
packets leave a container by its network with egress.
Rule 2: where several pairs remain, a connection passes if it does between any, and notes name the others.
Rule 3: an alias that several networks of a container of Docker's have leads into the one that DNS searches
first (`docker/containers/dns_servers.py`).
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from plait.diagnose.question import AgentKnowledge, QuestionRecords
from plait.diagnose.targets import Target, docker_names, outside_name
from plait.intent.errors import NotFound
from plait.intent.lookup.containers import PortLookup
from plait.model import spelling
from plait.model.engines.containers import Egress, by_container, container_key
from plait.model.engines.docker import is_of_docker
from plait.model.entities import Port
from plait.model.routing.topology import span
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

    def __init__(
        self, store: Store, project: str, knowledge: AgentKnowledge, *, lookup: PortLookup | None = None
    ) -> None:
        self._store = store
        self._project = project
        self._knowledge = knowledge
        self._lookup = lookup or PortLookup(store, project)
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
        senders = _ports_with_address(await self._lookup.ports(source), addresses[0])
        targets: dict[str, list[Target]] = {}
        with_alias: set[str] = set()
        missing = None
        # All ports of a network resolve a name alike.
        for network, sender in {port.network: port for port in reversed(senders)}.items():
            records = self._records[sender.id] = await self.records(sender)
            try:
                resolved = await records.resolve_target(self._project, sender, target)
                targets[network] = await self._container_targets(target, resolved, addresses[1])
                if resolved.is_by_dns and (owner := resolved.port or resolved.service):
                    with_alias |= {network} & {owner.network}
            except NotFound as error:
                missing = error
        senders = [
            port for own in by_container(senders) for port in await self._searched_first(own, with_alias)
        ]
        candidates = [Pair(sender, end) for sender in senders for end in targets.get(sender.network, ())]
        if missing is not None and not candidates:
            if outside is not None and (name := await outside_name(self._store, self._project, target)):
                candidates = [Pair(sender, outside(sender, name)) for sender in senders]
            elif ports := _ports_with_address(await self._lookup.of_containers(target), addresses[1]):
                candidates = [Pair(sender, Target(port=port)) for sender in senders for port in ports]
            else:
                raise missing
        self._pairs = (
            candidates
            if len(candidates) == 1
            else _distinct_pairs_first(await self._nearest_pairs(candidates))
        )
        return self._pairs[:MAX_PAIRS]

    async def records(self, sender: Port) -> QuestionRecords:
        """Return the records around a sender, for one pair."""
        records = self._records.pop(sender.id, None)
        if records is None:
            records = QuestionRecords(self._store, self._knowledge)
            await records.read_ports([sender])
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

    async def _searched_first(self, ports: list[Port], networks: set[str]) -> list[Port]:
        """Return a container's ports, or that of rule 3. `networks` (ids) have the alias."""
        rivals = [port for port in ports if port.network in networks and is_of_docker(port)]
        if len(rivals) < 2:
            return ports
        names, ranks = self._network_names | await docker_names(self._store, rivals[0]), {}
        for port in rivals:
            egress = await self._egress_of(port)
            gateways = 0 if egress is Egress.INTERNAL else len(port.ips)
            ranks[port.id] = egress, port.is_secondary, -gateways, names[port.network]
        return [min(rivals, key=lambda port: ranks[port.id])]

    async def _container_targets(self, name: str, resolved: Target, address: str | None) -> list[Target]:
        if resolved.port is None:
            return [resolved]
        ports = _ports_with_address(await self._lookup.widened(name, resolved.port), address)
        return [resolved if port.id == resolved.port.id else Target(port=port) for port in ports]

    async def _nearest_pairs(self, pairs: Sequence[Pair]) -> list[Pair]:
        """Return the pairs of rule 1. A container is its own target only if there is no other."""
        between = defaultdict(list)
        for pair in pairs:
            receiver = pair.target.port and container_key(pair.target.port)
            between[container_key(pair.sender), receiver].append((await self._distance(pair), pair))
        distinct = [ranked for (sender, other), ranked in between.items() if sender != other]
        return [
            pair
            for ranked in distinct or between.values()
            for distance, pair in ranked
            if distance == min(rank for rank, _ in ranked)
        ]

    async def _distance(self, pair: Pair) -> tuple[int, ...]:
        sender, target = pair
        network = sender.network
        records = next(
            records for id, records in self._records.items() if records.stored.ports[id].network == network
        )
        if network not in self._joined:
            self._joined[network] = await records.reading.surroundings([sender])
        if (receiver := target.port or target.service) is not None:
            networks = {receiver.network}
        else:
            subnets = records.stored.subnets.values() if target.address else ()
            networks = {
                subnet.network for subnet in subnets if span(subnet.prefix).covers(span(target.address))
            }
        if network in networks:
            return (0,)
        if networks & self._joined[network]:
            return (1,)
        return 2, *[await self._egress_of(port) for port in (sender, target.port) if port is not None]

    async def _egress_of(self, port: Port) -> Egress:
        if port.network not in self._egress:
            self._egress[port.network] = await self._lookup.egress(port)
        return self._egress[port.network]


def _ports_with_address(ports: list[Port], address: str | None) -> list[Port]:
    """Return the ports with an address; all if none has it. Raises Invalid."""
    if address is None or len(ports) == 1:
        return ports
    return [port for port in ports if str(spelling.address(address)) in port.ips] or ports


def _distinct_pairs_first(pairs: Sequence[Pair]) -> list[Pair]:
    seen = Counter[object]()

    def repetition(pair: Pair) -> int:
        ports = filter(None, (pair.sender, pair.target.port))
        kind = tuple((port.network, port.groups, port.enabled) for port in ports)
        seen[kind] += 1
        return seen[kind]

    return sorted(pairs, key=repetition)
