"""The connections that pass, judged one by one as `plait why` does: the oracle for `plan/disturbance.py`."""

from itertools import permutations

from tests.unit.manifest.stores import apply
from tests.unit.manifest.worlds import Document

from plait.intent import Intent, audit
from plait.manifest.kinds.objects import Entities
from plait.model.entities import Network, Port
from plait.model.routing.external import FloatingAddress, Publication
from plait.model.routing.routers import Peering, Router, RouterInterface
from plait.model.routing.topology import Topology
from plait.model.security.policy import AddressEntry, Direction, Group, Protocol, Rule
from plait.model.security.verdict import Attempt, RemoteSets, judge

PACKETS = ((Protocol.TCP, 22), (Protocol.TCP, 80), (Protocol.TCP, 443), (Protocol.ICMP, 0))
STRANGERS = ("198.51.100.7", "203.0.113.1")


async def disturbed_by(intent: Intent, file: Document, *, force: bool = False) -> tuple[int, set[str]]:
    """Apply a file; return the number of commits, and the connections that are wrong after one of them."""
    moments, ends = [], []

    async def look() -> None:
        assert await audit(intent.store) == []
        entities = await Entities.read(intent.store, intent.project)
        moments.append(passing(entities))
        ends.append({(port.name, ":" in ip) for port in _enabled(entities) for ip in port.ips})

    intent.store.before_commit = look
    try:
        await apply(intent, file, prune=True, force=force)
    finally:
        intent.store.before_commit = None
    await look()
    before, after = moments[0], moments[-1]
    cut = (before & after) - set.intersection(*moments)
    # Neither file says anything about a port that goes together with one that comes.
    opened = (
        each
        for each in set.union(*moments) - before - after
        if set(each[0]) <= ends[0] or set(each[0]) <= ends[-1]
    )
    return len(moments) - 1, {f"cut: {each}" for each in cut} | {f"open: {each}" for each in opened}


def _enabled(entities: Entities) -> list[Port]:
    return [
        each for each in entities.all(Port) if each.enabled and entities.get(Network, each.network).enabled
    ]


def passing(entities: Entities) -> set[tuple]:
    """Return the connections; each begins with its ports, by name and IP version."""
    ports = _enabled(entities)
    routers = {each.id: each for each in entities.all(Router)}
    topology = Topology.in_force(routers, entities.all(RouterInterface), entities.all(Peering))
    entries = list(entities.all(AddressEntry))
    sets = RemoteSets(
        {ip: frozenset(port.groups) for port in ports for ip in port.ips},
        {one.group: frozenset(each.prefix for each in entries if each.group == one.group) for one in entries},
    )
    ends = [(port, fixed) for port in ports for fixed in port.addresses]
    found = set()

    def routers_of(port, fixed):
        return [each.router for each in topology.interfaces_on(port.network) if each.subnet == fixed.subnet]

    def send(source, sender, target, receiver, by="", packets=PACKETS):
        for protocol, number in packets:
            ping = 128 if ":" in source else 8
            attempt = Attempt(source=source, target=target, protocol=protocol, number=number, icmp_type=ping)
            sides = [side for side in ((sender, Direction.EGRESS), (receiver, Direction.INGRESS)) if side[0]]
            policy = {"groups": entities.all(Group), "rules": entities.all(Rule), "sets": sets}
            if all(judge(*side, attempt, **policy).is_allowed for side in sides):
                inside = tuple((port.name, ":" in source) for port, _ in sides)
                found.add((inside, *{source, target}.intersection(STRANGERS), protocol, number, by))

    for (one, mine), (other, theirs) in permutations(ends, 2):
        near = {each for router in routers_of(one, mine) for each in (router, *topology.peers(router))}
        has_way = one.network == other.network or near & set(routers_of(other, theirs))
        if has_way and (":" in mine.address) == (":" in theirs.address):
            send(mine.address, one, theirs.address, other)
    for port, fixed in ends:
        leads_out = ":" not in fixed.address and any(routers[id].gateway for id in routers_of(port, fixed))
        for stranger in STRANGERS if leads_out else ():
            send(fixed.address, port, stranger, None)
            for each in entities.all(FloatingAddress):
                if each.inside == fixed.address:
                    send(stranger, None, fixed.address, port, each.address)
            for each in entities.all(Publication):
                if fixed.address in each.inside and each.floating is None:
                    send(
                        stranger, None, fixed.address, port, each.number, [(each.protocol, each.target_port)]
                    )
    return found
