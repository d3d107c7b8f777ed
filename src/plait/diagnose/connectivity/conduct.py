"""One connectivity test, from its request to its removal.

    request --> networks --> PLUG --hosts report--> services, ingress --> PROBE --hosts report--> removal

Rule 1: every write is fenced by the request, so a command that wakes up after its lease adds nothing.
Rule 2: a host that gives no report is named, with the reason; it never counts as one that passed.
Rule 3: hosts keep the addresses that they claim outside (`agent/report/snat_addresses.py`). So a test uses
only an external network on which all its hosts have them already, unless the user names the network.
"""

import asyncio
import secrets
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from time import monotonic
from typing import NamedTuple

from msgspec.structs import replace

from plait.intent import Intent, connectivity
from plait.intent.cluster.host_states import HostState, host_states, read_host
from plait.intent.errors import IntentError, Taken, some
from plait.intent.external.snat_addresses import exits_of
from plait.intent.lookup import listing
from plait.intent.lookup.physical_networks import find_host_uplink, load_external, refuse_host_uplink
from plait.model.checks import Invalid
from plait.model.codec import decode, encode
from plait.model.connectivity import (
    LEASE_S,
    MAX_HOSTS,
    TESTS_CONNECTIVITY,
    Report,
    Request,
    Result,
    Stage,
    project_of,
)
from plait.model.entities import LiveHost, TransportChoice
from plait.model.external import RouterGateway
from plait.model.routers import Router
from plait.model.segments import physical_of
from plait.store import keys
from plait.store.api import (
    Committed,
    Compare,
    Conflict,
    LeaseLost,
    PrefixUnchanged,
    Put,
    Revision,
    Store,
    StoreError,
    Write,
    WrittenSince,
)
from plait.store.lease import LeaseKeeper

PATIENCE_S = 60.0
"""The time that a host has for a stage."""
_CLAIMS_S = 5.0
"""The time that a host has to claim its addresses outside."""
_POLL_S = 0.1


class ExternalAccess(NamedTuple):
    """A `gateway` for the test's router on the network `name` (PROJECT/NAME). The hosts that are `uplinked`
    to it need addresses of these IP `versions` there."""

    name: str
    gateway: RouterGateway
    uplinked: frozenset[str]
    versions: frozenset[int]

    async def lacking_exits(self, store: Store, hosts: Sequence[str]) -> list[str]:
        """Return those of `hosts` that will claim an address on this network."""
        exits = await exits_of(store, self.gateway.network)
        complete = {each.host for each, _ in exits if all(map(each.address, self.versions))}
        return [host for host in hosts if host in self.uplinked and host not in complete]


async def choose_external(
    intent: Intent, named: str | None, hosts: Sequence[str]
) -> tuple[ExternalAccess | None, list[str]]:
    """Return the external network to test for `hosts`, if any, and notes for the user. Raises IntentError."""
    gateways = await _gateways_in_use(intent.store)
    networks = await listing.networks(intent.store, None)
    refs = (
        [f"{each.project}/{each.id}" for each in networks if each.id in gateways]
        if named is None
        else [named]
    )
    ways = [await _way(intent, each, gateways) for each in refs]
    if not ways:
        return None, ["egress and ingress are skipped: no router has an external gateway"]
    chosen, notes = None, []
    for way in sorted(ways, key=lambda each: each.name):
        lacking, option = await way.lacking_exits(intent.store, hosts), f"--external {way.name}"
        if lacking and named is None:
            claim = f"{some('host', lacking)} would claim addresses there, and keep them"
            notes.append(f"egress and ingress by {way.name} are skipped: {claim}; {option} allows that")
        elif chosen is not None:
            notes.append(f"routers also have a gateway on {way.name}: test it with {option}")
        else:
            chosen = way
    return chosen, notes


async def _gateways_in_use(store: Store) -> dict[str, RouterGateway]:
    """Return a router's gateway for each external network (id); prefer one that translates on every host."""
    routers = await listing.things(store, Router, keys.ROUTERS, None)
    uplink = await find_host_uplink(store)  # It has no addresses from which a test could be a client outside.
    every = (each.gateway for each in routers if each.gateway is not None)
    gateways = [each for each in every if uplink is None or each.network != uplink.id]
    return {each.network: each for each in sorted(gateways, key=lambda each: (each.snat, not each.hosts))}


async def _way(intent: Intent, ref: str, gateways: dict[str, RouterGateway]) -> ExternalAccess:
    external = await load_external(intent.store, intent.project, ref)
    network = external.network
    refuse_host_uplink(network, "a test's floating IPs", "name an uplink with a pool, or none")
    gateway = gateways.get(network.id) or RouterGateway(network=network.id)
    physicals = set(map(physical_of, network.segments))
    living = (each.live for each in await host_states(intent.store) if each.live is not None)
    translated = () if gateway.hosts else (4, 6) if gateway.snat else (6,)
    return ExternalAccess(
        f"{network.project}/{network.name}",
        gateway,
        frozenset(each.name for each in living if physicals.intersection(each.uplinks)),
        frozenset(each.version for each in external.subnets if each.version in translated),
    )


@dataclass(frozen=True, slots=True)
class Scope:
    """The user's choice. Without `hosts`, `transport` or `external`: all, the commonest, the first."""

    hosts: Sequence[str] = ()
    transport: TransportChoice | None = None
    external: str | None = None
    is_inside_only: bool = False


@dataclass(slots=True)
class ConnectivityRun:
    """The course of a test: `hosts` began it, `absent` ones could not, `lost` ones did not finish.

    `results` are by the hosts that sent the packets. `notes` name the parts that were not tested.
    """

    transport: TransportChoice
    hosts: dict[str, LiveHost]
    absent: dict[str, str]
    lost: dict[str, str] = field(default_factory=dict)
    results: dict[str, tuple[Result, ...]] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)


async def conduct(intent: Intent, scope: Scope, on_activity: Callable[[str], None]) -> ConnectivityRun:
    """Run a test, and remove it. Raises IntentError, StoreError."""
    store = intent.store
    done = await _survey(store, scope)
    way = None
    if scope.is_inside_only:
        done.notes.append("egress and ingress are skipped: --inside-only")
    else:
        way, notes = await choose_external(intent, scope.external, list(done.hosts))
        done.notes += notes
    if not done.hosts:
        return done
    if len(done.hosts) > MAX_HOSTS:
        raise IntentError(f"{len(done.hosts)} hosts are too many for one test", f"name {MAX_HOSTS} by --host")
    lease = LeaseKeeper(store, LEASE_S)
    await lease.grant()
    try:
        held = await _FencedStore.claim(
            store, Request(id=secrets.token_hex(6), hosts=tuple(done.hosts)), lease
        )
        test = _Test(held, intent.on(held).within(project_of(held.request.id)), done)
        await test.run(way, on_activity)
    except LeaseLost:
        problem = f"the hosts have ended the test, because this command stalled for {LEASE_S:g} s"
        raise IntentError(problem, "run it again") from None
    finally:
        on_activity("removing the test")
        try:
            await store.revoke(lease.id)
            await connectivity.remove_leftovers(store)
        except (StoreError, IntentError) as error:
            done.notes.append(f"the test is not removed yet, agents keep trying: {error}")
    return done


async def _survey(store: Store, scope: Scope) -> ConnectivityRun:
    states = [(await read_host(store, name))[0] for name in sorted(set(scope.hosts))] or await host_states(
        store
    )
    networks = await listing.networks(store, None)
    in_use = Counter(each.transport_choice for each in networks if each.physical is None)
    transport = scope.transport or max(TransportChoice, key=lambda each: in_use[each])
    absent = {each.host.name: excuse for each in states if (excuse := _excuse(each))}
    hosts = {each.host.name: each.live for each in states if each.live and each.host.name not in absent}
    done = ConnectivityRun(transport, hosts, absent)
    if scope.transport is None:
        others = sorted(in_use.keys() - {transport})
        done.notes += (f"transport {each} is in use, too: test it with --transport {each}" for each in others)
    return done


def _excuse(host: HostState) -> str:
    """Return why a host can't take part; "" if it can."""
    if host.agentless is not None:
        return "it has no agent"
    if host.live is None or host.health is None:
        return "its agent is not running"
    return "" if TESTS_CONNECTIVITY in host.live.abilities else "its agent is too old: upgrade it"


class _FencedStore:
    """`store` for as long as it has a test's request: commits renew its lease, or raise LeaseLost."""

    def __init__(self, store: Store, request: Request, lease: LeaseKeeper, written: Revision) -> None:
        self.request = request
        self._store = store
        self.lease = lease
        self._fence = WrittenSince(keys.connectivity_test(request.id), written)
        self.snapshot, self.snapshots, self.first = store.snapshot, store.snapshots, store.first
        self.get, self.watch, self.close, self.problems = store.get, store.watch, store.close, store.problems
        self.grant, self.keep_alive, self.revoke = store.grant, store.keep_alive, store.revoke

    @classmethod
    async def claim(cls, store: Store, request: Request, lease: LeaseKeeper) -> "_FencedStore":
        """Write the request, if there is no other. Raises Taken."""
        found = await store.snapshot(keys.TESTS)
        writes = (
            Put(keys.connectivity_test(request.id), encode(request), lease.id),
            Put(keys.leftover(request.id), b""),
        )
        if not found.items:
            outcome = await store.commit([PrefixUnchanged(keys.TESTS, found.revision)], writes)
            if isinstance(outcome, Committed):
                return cls(store, request, lease, outcome.revision)
        way_out = f"wait for it; that of a killed command ends within {LEASE_S:g} s"
        raise Taken("another connectivity test is running", way_out)

    async def ask(self, stage: Stage, ready: Sequence[str] = ()) -> None:
        self.request = replace(self.request, stage=stage, ready=tuple(ready))
        await self.commit([], [Put(self._fence.key, encode(self.request), self.lease.id)])

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        await self.lease.renew_if_due()
        outcome = await self._store.commit([*compares, self._fence], writes)
        if isinstance(outcome, Conflict) and self._fence in outcome.failed:
            raise LeaseLost("the request is gone")
        return outcome


@dataclass(frozen=True, slots=True)
class _Test:
    """The stages of a test; they fill in `done`."""

    held: _FencedStore
    intent: Intent
    done: ConnectivityRun

    async def run(self, way: ExternalAccess | None, on_activity: Callable[[str], None]) -> None:
        on_activity("plugging endpoints in")
        await connectivity.build(self.intent, self.done.transport)
        if way is not None:
            try:
                await connectivity.lead_out(self.intent, way.name, way.gateway)
            except (IntentError, Invalid) as error:
                self.done.notes.append(f"egress and ingress are skipped: {error}")
                way = None
        await self.held.ask(Stage.PLUG)
        for host in await self._reports(Stage.PLUG):
            try:
                await connectivity.add_service(self.intent, self.held.request.number(host))
            except IntentError as error:
                self.done.lost[host] = str(error)
        if way is not None:
            await self._lead_in(way)
        on_activity("probing")
        await self.held.ask(Stage.PROBE, self._remaining)
        for host, report in (await self._reports(Stage.PROBE)).items():
            self.done.results[host] = tuple(each for each in report.results if each.to in self._remaining)

    @property
    def _remaining(self) -> list[str]:
        return [host for host in self.done.hosts if host not in self.done.lost]

    async def _lead_in(self, way: ExternalAccess) -> None:
        """Publish a port at each host that has an uplink; one of them gets floating IPs."""
        number, network = self.held.request.number, way.name
        hosts = [host for host in self._remaining if host in way.uplinked]
        deadline = monotonic() + _CLAIMS_S
        while monotonic() < deadline and await way.lacking_exits(self.held, hosts):
            await asyncio.sleep(_POLL_S)
            await self.held.lease.renew_if_due()
        if way.gateway.snat and not way.gateway.hosts:
            with self._or_skipped("published ports are"):
                for host in hosts:
                    await connectivity.publish(self.intent, network, host, number(host))
        else:
            self.done.notes.append("published ports are skipped: routers there use no addresses of hosts")
        if hosts:
            with self._or_skipped("floating IPs are"):
                await connectivity.add_floating(self.intent, network, number(hosts[0]))

    @contextmanager
    def _or_skipped(self, subject: str) -> Iterator[None]:
        try:
            yield
        except (IntentError, Invalid) as error:
            self.done.notes.append(f"{subject} skipped: {error}")

    async def _reports(self, stage: Stage) -> dict[str, Report]:
        """Return the reports of the remaining hosts on a stage; hosts without one are dropped."""
        reports: dict[str, Report] = {}
        deadline = monotonic() + PATIENCE_S
        while awaited := [host for host in self._remaining if host not in reports]:
            await asyncio.sleep(_POLL_S)
            await self.held.lease.renew_if_due()
            found = await self._read(awaited)
            alive = (await self.held.get([keys.health(host) for host in awaited])).items
            for host in awaited:
                report = found.get(host)
                if report is not None and report.problem:
                    self.done.lost[host] = report.problem
                elif report is not None and report.stage is stage:
                    reports[host] = report
                elif keys.health(host) not in alive or (report is None and stage is Stage.PROBE):
                    self.done.lost[host] = "its agent has stopped, or can't reach the store"
                elif monotonic() > deadline:
                    self.done.lost[host] = f"its agent gave no answer in {PATIENCE_S:g} s"
        return reports

    async def _read(self, hosts: Sequence[str]) -> Mapping[str, Report]:
        wanted = {keys.observed(host, self.held.request.id): host for host in hosts}
        reports = {}
        for key, item in (await self.held.get(list(wanted))).items.items():
            try:
                reports[wanted[key]] = decode(Report, item.value)
            except Invalid as error:
                reports[wanted[key]] = Report(stage=Stage.PLUG, problem=f"its report is unreadable ({error})")
        return reports
