"""Seeded histories of partitions, recoveries on any side, and healing by the commands that the status prints.

Stores, copies, searches, reports and decisions are the product's. etcd's quorum, the network and the steps of
a join are modelled; `tests/machines/split_trials.sh` has the real ones.
"""

import re
import time
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from random import Random

import pytest
from msgspec.structs import replace
from tests.support.tiers import sized

from plait.cluster.admission.join_protocol import Greeting
from plait.cluster.pki import certificates
from plait.cluster.recovery import losses, recovering, recovery_plan, rivals, terms
from plait.cluster.recovery.history import MOST_FORKS, forks_after
from plait.cluster.recovery.standby import Copies
from plait.cluster.recovery.standby_keeper import Keeper
from plait.diagnose.status import overview
from plait.intent import Intent
from plait.model.cluster.membership import Admission, ClusterSettings, Recovery
from plait.model.codec import encode
from plait.model.entities import Health, Host, LiveHost
from plait.model.security.policy import Direction
from plait.reach.gossip.key_ring import KeyRing, new_key
from plait.store import keys
from plait.store.api import Delete, Put
from plait.store.identity import StoreIdentity
from plait.store.kinds import records_of_all
from plait.store.memory import MemoryStore

HOSTS = {f"h{number}": f"192.0.2.{number}" for number in range(1, 5)}


@dataclass(eq=False)
class Side:
    """A store, its managers, and all changes that it has made or inherited."""

    voters: set[str]
    authority: str
    term: terms.Term
    changes: set[tuple[str, str]] = field(default_factory=set)
    store: MemoryStore = field(default_factory=MemoryStore)

    @property
    def rules(self) -> set[str]:
        return {rule for rule, _ in self.changes if (rule, "deleted") not in self.changes}


def new_authority() -> str:
    return certificates.new_authority(time.time()).certificate.decode()


def admission(host: str, *, is_manager: bool) -> Admission:
    plain = Admission(host=host, public_key="00", permit="", address=HOSTS[host], expires_at=0, signed_by="")
    return replace(plain, is_manager=is_manager)


class World:
    def __init__(self, folder: Path, chance: Random) -> None:
        self.chance, authority = chance, new_authority()
        voters = chance.choice([{"h1"}, {"h1", "h2", "h3"}])
        self.sides = [Side(voters, authority, terms.Term.of(Recovery(), authority))]
        self.side_of = dict.fromkeys(HOSTS, self.sides[0])
        self.island = dict.fromkeys(HOSTS, 0)
        self.behind_nat = chance.choice([None, "h4"])
        self.copies = {host: Copies(folder / host) for host in HOSTS}
        self.copied: dict[str, set[tuple[str, str]]] = {}
        self.searches = {host: self.new_search(host) for host in sorted(voters)}

    async def begin(self) -> None:
        (side,) = self.sides
        records = {keys.admitted(host): admission(host, is_manager=host in side.voters) for host in HOSTS} | {
            keys.STORE_IDENTITY: StoreIdentity(id="store-0"),
            keys.SETTINGS: ClusterSettings(encryption="off", authorities=(side.authority,)),
            keys.GOSSIP_KEYS: KeyRing(keys=(new_key(),)),
        }
        await side.store.commit([], [Put(key, encode(value)) for key, value in records.items()])
        await Intent(side.store).groups.create("db", isolated=True)
        for _ in range(3):
            await self.change("h1", deletes=0)

    def new_search(self, host: str) -> rivals.RivalSearch:
        return rivals.RivalSearch(self.side_of[host].store, host, partial(self.fetch, host))

    def managers_near(self, host: str) -> list[str]:
        return [manager for manager in self.searches if self.island[manager] == self.island[host]]

    def own_managers_near(self, host: str) -> list[str]:
        return [near for near in self.managers_near(host) if self.side_of[near] is self.side_of[host]]

    def has_store(self, host: str) -> bool:
        return 2 * len(self.own_managers_near(host)) > len(self.side_of[host].voters)

    async def fetch(self, sender: str, addresses: Iterable[str], greeting: Greeting | None) -> dict:
        reached = [m for m in self.managers_near(sender) if HOSTS[m] in addresses and m != self.behind_nat]
        for manager in reached if greeting else ():
            self.searches[manager].receive(greeting, time.time())
        return {HOSTS[manager]: self.side_of[manager].term for manager in reached}

    async def change(self, host: str, *, deletes: float = 0.5) -> None:
        if not self.has_store(host):
            return
        side, rules = self.side_of[host], Intent(self.side_of[host].store).rules
        if side.rules and self.chance.random() < deletes:
            await rules.remove("db", name := self.chance.choice(sorted(side.rules)))
            side.changes.add((name, "deleted"))
        else:
            await rules.add("db", Direction.INGRESS, name=(name := f"r{self.chance.getrandbits(32)}"))
            side.changes.add((name, "created"))

    async def partition(self, host: str) -> None:
        self.island[host] = self.chance.randrange(3)

    async def recover(self, host: str) -> None:
        if self.has_store(host) or len(self.sides) > MOST_FORKS:
            return
        former, copy = self.side_of[host], self.copies[host].read_current()
        authority = former.authority if host in self.searches else new_authority()
        lost = tuple(m.host for m in recovery_plan.members(copy) if m.is_manager and m.host != host)
        term, identity = former.term.recovery.term + 1, f"store-{len(self.sides)}"
        plan = recovery_plan.Plan(
            host=host,
            address=HOSTS[host],
            identity=identity,
            copy=copy,
            recovery=Recovery(term=term, former_authorities=(*former.term.lineage,), lost=lost, id=identity),
            authorities=(authority,),
            key=b"",
            has_new_ca=authority != former.authority,
            dead=tuple(set(lost) - set(self.managers_near(host))),
            forks=forks_after(copy, term=term, lost={m: (HOSTS[m],) for m in lost}, now=time.time()),
        )
        self.sides.append(Side({host}, authority, terms.Term.of(plan.recovery, authority), self.copied[host]))
        await recovering.fill(self.sides[-1].store, plan, admission(host, is_manager=True))
        self.side_of[host] = self.sides[-1]
        self.searches[host] = self.new_search(host)

    async def renew(self, host: str) -> None:
        own, has_quorum = self.side_of[host], self.has_store(host)
        for other in (self.side_of[manager] for manager in self.managers_near(host) if manager in own.voters):
            running = self.own_managers_near(host)
            if terms.may_follow(
                own.term.recovery, other.term.recovery, running=running, has_quorum=has_quorum
            ):
                assert not has_quorum, "a working store has yielded without a human"
                await self.join(host, other)
                return

    async def join(self, host: str, side: Side) -> None:
        self.searches.pop(host, None)
        side.voters.discard(host)
        self.side_of[host] = side
        await side.store.commit([], [Put(keys.admitted(host), encode(admission(host, is_manager=False)))])

    async def settle(self) -> None:
        """Let agents report and copy, and managers search."""
        for host in HOSTS:
            for side in self.sides:
                await side.store.commit([], [Delete(keys.health(host))])
            if self.has_store(host):
                side = self.side_of[host]
                records = records_of_all(
                    [Host(name=host), LiveHost(name=host, vtep=HOSTS[host]), Health(host=host)]
                )
                await side.store.commit([], [Put(*record) for record in records.items()])
                keeper = Keeper(side.store, host, self.copies[host])
                await keeper.protect_former()
                await keeper.write_copy()
                self.copied[host] = set(side.changes)
        working = list(filter(self.has_store, self.searches))
        for manager in working:
            snapshots = await self.side_of[manager].store.snapshots(rivals.FOLLOWED)
            self.searches[manager].records = {k: item.value for s in snapshots for k, item in s.items.items()}
        for manager in 2 * working:
            await self.searches[manager].search(time.time())

    async def problems(self, side: Side, code: str) -> list:
        return [problem for problem in (await overview(side.store)).verdict if problem.code == code]

    async def check(self) -> None:
        for host in filter(self.has_store, self.searches):
            side = self.side_of[host]
            assert {rule.name for rule in await Intent(side.store).rules.list("db")} == side.rules
            if others := set(self.managers_near(host)) - set(self.own_managers_near(host)):
                assert others <= {problem.name for problem in await self.problems(side, "cluster-split")}

    async def heal(self) -> Side:
        """Keep a side by the commands in its status, and return it."""
        self.island = dict.fromkeys(HOSTS, 0)
        await self.settle()
        await self.check()
        kept = self.side_of[self.chance.choice(sorted(filter(self.has_store, self.searches)))]
        for problem in await self.problems(kept, "cluster-split"):
            command, rival = re.search(r"run '([^']+)' on (\w+) and its hosts", problem.remedy).groups()
            if (side := self.side_of[rival]) is not kept and rival in self.searches:
                assert ("--force" in command) == (side.term.recovery.term > kept.term.recovery.term)
                for host in [host for host in HOSTS if self.side_of[host] is side]:
                    await self.join(host, kept)
        self.behind_nat = None
        for host in [host for host in HOSTS if not self.has_store(host)]:
            records = self.copies[host].read_current().membership
            missing = rivals.missing_hosts(records, host, time.time())
            faults = await rivals.faults_without_store(
                terms.term_in(records), missing, partial(self.fetch, host)
            )
            await self.join(host, self.side_of[re.search(r"token' on (\w+)", faults[0].remedy)[1]])
        await self.settle()
        return kept


@pytest.mark.parametrize("seed", range(sized(150, quick=8)))
@pytest.mark.ci
async def test_a_split_is_reported_and_ends_without_a_silent_change(seed: int, tmp_path: Path) -> None:
    world = World(tmp_path, chance := Random(seed))
    await world.begin()
    await world.settle()
    steps = [world.change, world.change, world.partition, world.recover, world.renew]
    for step in [world.partition, world.partition, *chance.choices(steps, k=20)]:
        await step(chance.choice(list(HOSTS)))
        await world.settle()
        await world.check()
    kept = await world.heal()

    reported = set(map(losses.summary, await world.problems(kept, "change-lost")))
    unknown = {change for side in world.sides for change in side.changes} - kept.changes
    assert reported <= {f"rule db/{rule} was {action}" for rule, action in unknown}
    for rule, action in unknown:
        has_effect = rule in kept.rules if action == "deleted" else (rule, "deleted") not in unknown
        assert not has_effect or f"rule db/{rule} was {action}" in reported
    await losses.accept(kept.store)
    assert set(world.side_of.values()) == {kept}
    assert (await overview(kept.store)).verdict == ()
