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
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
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
from plait.model.entities import LiveHost, TransportChoice
from plait.model.health.connectivity import (
    LEASE_S,
    MAX_HOSTS,
    Report,
    Request,
    Result,
    Stage,
    project_of,
)
from plait.model.networks.segments import physical_of
from plait.model.routing.external import RouterGateway
from plait.model.routing.routers import Router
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
from plait.store.screened import confinements_in

STAGE_TIMEOUT_S = 60.0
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

    async def hosts_without_snat_address(self, store: Store, hosts: Sequence[str]) -> list[str]:
        """Return those of `hosts` that will claim an address on this network."""
        snat_records = await exits_of(store, self.gateway.network)
        complete = {snat.host for snat, _ in snat_records if all(map(snat.address, self.versions))}
        return [host for host in hosts if host in self.uplinked and host not in complete]


async def choose_external(
    intent: Intent, named: str | None, hosts: Sequence[str]
) -> tuple[ExternalAccess | None, list[str]]:
    """Return the external network to test for `hosts`, if any, and notes for the user. Raises IntentError."""
    gateways = await _gateways_in_use(intent.store)
    networks = await listing.networks(intent.store, None)
    refs = (
        [f"{network.project}/{network.id}" for network in networks if network.id in gateways]
        if named is None
        else [named]
    )
    accesses = [await _read_external_access(intent, ref, gateways) for ref in refs]
    if not accesses:
        return None, ["egress and ingress are skipped: no router has an external gateway"]
    chosen, notes = None, []
    for access in sorted(accesses, key=lambda access: access.name):
        lacking, option = (
            await access.hosts_without_snat_address(intent.store, hosts),
            f"--external {access.name}",
        )
        if lacking and named is None:
            claim = f"{some('host', lacking)} would claim addresses there, and keep them"
            notes.append(f"egress and ingress by {access.name} are skipped: {claim}; {option} allows that")
        elif chosen is not None:
            notes.append(f"routers also have a gateway on {access.name}: test it with {option}")
        else:
            chosen = access
    return chosen, notes


async def _gateways_in_use(store: Store) -> dict[str, RouterGateway]:
    """Return a router's gateway for each external network (id); prefer one that translates on every host."""
    routers = await listing.things(store, Router, keys.ROUTERS, None)
    uplink = await find_host_uplink(store)  # It has no addresses from which a test could be a client outside.
    every = (router.gateway for router in routers if router.gateway is not None)
    gateways = [gateway for gateway in every if uplink is None or gateway.network != uplink.id]
    return {
        gateway.network: gateway
        for gateway in sorted(gateways, key=lambda gateway: (gateway.snat, not gateway.hosts))
    }


async def _read_external_access(
    intent: Intent, ref: str, gateways: dict[str, RouterGateway]
) -> ExternalAccess:
    external = await load_external(intent.store, intent.project, ref)
    network = external.network
    refuse_host_uplink(network, "a test's floating IPs", "name an uplink with a pool, or none")
    gateway = gateways.get(network.id) or RouterGateway(network=network.id)
    physicals = set(map(physical_of, network.segments))
    living = (state.live for state in await host_states(intent.store) if state.live is not None)
    translated = () if gateway.hosts else (4, 6) if gateway.snat else (6,)
    return ExternalAccess(
        f"{network.project}/{network.name}",
        gateway,
        frozenset(host.name for host in living if physicals.intersection(host.uplinks)),
        frozenset(subnet.version for subnet in external.subnets if subnet.version in translated),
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
    outcome = await _plan_run(store, scope)
    access = None
    if scope.is_inside_only:
        outcome.notes.append("egress and ingress are skipped: --inside-only")
    else:
        access, notes = await choose_external(intent, scope.external, list(outcome.hosts))
        outcome.notes += notes
    if not outcome.hosts:
        return outcome
    if len(outcome.hosts) > MAX_HOSTS:
        raise IntentError(
            f"{len(outcome.hosts)} hosts are too many for one test", f"name {MAX_HOSTS} by --host"
        )
    lease = LeaseKeeper(store, LEASE_S)
    await lease.grant()
    try:
        fenced = await _FencedStore.claim(
            store, Request(id=secrets.token_hex(6), hosts=tuple(outcome.hosts)), lease
        )
        test = _Test(fenced, intent.on(fenced).within(project_of(fenced.request.id)), outcome)
        await test.run(access, on_activity)
    except LeaseLost:
        problem = f"the hosts have ended the test, because this command stalled for {LEASE_S:g} s"
        raise IntentError(problem, "run it again") from None
    finally:
        on_activity("removing the test")
        try:
            await store.revoke(lease.id)
            await connectivity.remove_leftovers(store)
        except (StoreError, IntentError) as error:
            outcome.notes.append(f"the test is not removed yet, agents keep trying: {error}")
    return outcome


async def _plan_run(store: Store, scope: Scope) -> ConnectivityRun:
    states = [(await read_host(store, name))[0] for name in sorted(set(scope.hosts))] or await host_states(
        store
    )
    networks = await listing.networks(store, None)
    in_use = Counter(network.transport_choice for network in networks if network.physical is None)
    transport = scope.transport or max(TransportChoice, key=lambda choice: in_use[choice])
    confined = confinements_in((await store.snapshot(keys.CONFINED)).items)
    absent = {state.host.name: reason for state in states if (reason := _reason_for_absence(state, confined))}
    hosts = {state.host.name: state.live for state in states if state.live and state.host.name not in absent}
    outcome = ConnectivityRun(transport, hosts, absent)
    if scope.transport is None:
        others = sorted(in_use.keys() - {transport})
        outcome.notes += (
            f"transport {other} is in use, too: test it with --transport {other}" for other in others
        )
    return outcome


def _reason_for_absence(host: HostState, confined: Collection[str]) -> str:
    """Return why a host can't take part; "" if it can."""
    if host.agentless is not None:
        return "it has no agent"
    if host.live is None or host.health is None:
        return "its agent is not running"
    if host.host.name in confined:
        return "it is confined, and may create no test ports: run 'plait doctor' there"
    return ""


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
        running = await store.snapshot(keys.TESTS)
        writes = (
            Put(keys.connectivity_test(request.id), encode(request), lease.id),
            Put(keys.leftover(request.id), b""),
        )
        if not running.items:
            outcome = await store.commit([PrefixUnchanged(keys.TESTS, running.revision)], writes)
            if isinstance(outcome, Committed):
                return cls(store, request, lease, outcome.revision)
        remedy = f"wait for it; that of a killed command ends within {LEASE_S:g} s"
        raise Taken("another connectivity test is running", remedy)

    async def begin_stage(self, stage: Stage, ready: Sequence[str] = ()) -> None:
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
    """The stages of a test; they fill in `outcome`."""

    fenced: _FencedStore
    intent: Intent
    outcome: ConnectivityRun

    async def run(self, access: ExternalAccess | None, on_activity: Callable[[str], None]) -> None:
        on_activity("plugging endpoints in")
        await connectivity.build(self.intent, self.outcome.transport)
        if access is not None:
            try:
                await connectivity.lead_out(self.intent, access.name, access.gateway)
            except (IntentError, Invalid) as error:
                self.outcome.notes.append(f"egress and ingress are skipped: {error}")
                access = None
        await self.fenced.begin_stage(Stage.PLUG)
        for host in await self._wait_for_reports(Stage.PLUG):
            try:
                await connectivity.add_service(self.intent, self.fenced.request.number(host))
            except IntentError as error:
                self.outcome.lost[host] = str(error)
        if access is not None:
            await self._add_ingress(access)
        on_activity("probing")
        await self.fenced.begin_stage(Stage.PROBE, self._remaining)
        for host, report in (await self._wait_for_reports(Stage.PROBE)).items():
            self.outcome.results[host] = tuple(
                result for result in report.results if result.to in self._remaining
            )

    @property
    def _remaining(self) -> list[str]:
        return [host for host in self.outcome.hosts if host not in self.outcome.lost]

    async def _add_ingress(self, access: ExternalAccess) -> None:
        """Publish a port at each host that has an uplink; one of them gets floating IPs."""
        number, network = self.fenced.request.number, access.name
        hosts = [host for host in self._remaining if host in access.uplinked]
        deadline = monotonic() + _CLAIMS_S
        while monotonic() < deadline and await access.hosts_without_snat_address(self.fenced, hosts):
            await asyncio.sleep(_POLL_S)
            await self.fenced.lease.renew_if_due()
        if access.gateway.snat and not access.gateway.hosts:
            with self._or_skipped("published ports are"):
                for host in hosts:
                    await connectivity.publish(self.intent, network, host, number(host))
        else:
            self.outcome.notes.append("published ports are skipped: routers there use no addresses of hosts")
        if hosts:
            with self._or_skipped("floating IPs are"):
                await connectivity.add_floating(self.intent, network, number(hosts[0]))

    @contextmanager
    def _or_skipped(self, subject: str) -> Iterator[None]:
        try:
            yield
        except (IntentError, Invalid) as error:
            self.outcome.notes.append(f"{subject} skipped: {error}")

    async def _wait_for_reports(self, stage: Stage) -> dict[str, Report]:
        """Return the reports of the remaining hosts on a stage; hosts without one are dropped."""
        reports: dict[str, Report] = {}
        deadline = monotonic() + STAGE_TIMEOUT_S
        while awaited := [host for host in self._remaining if host not in reports]:
            await asyncio.sleep(_POLL_S)
            await self.fenced.lease.renew_if_due()
            stored = await self._read_reports(awaited)
            alive = (await self.fenced.get([keys.health(host) for host in awaited])).items
            for host in awaited:
                report = stored.get(host)
                if report is not None and report.problem:
                    self.outcome.lost[host] = report.problem
                elif report is not None and report.stage is stage:
                    reports[host] = report
                elif keys.health(host) not in alive or (report is None and stage is Stage.PROBE):
                    self.outcome.lost[host] = "its agent has stopped, or can't reach the store"
                elif monotonic() > deadline:
                    self.outcome.lost[host] = f"its agent gave no answer in {STAGE_TIMEOUT_S:g} s"
        return reports

    async def _read_reports(self, hosts: Sequence[str]) -> Mapping[str, Report]:
        wanted = {keys.observed(host, self.fenced.request.id): host for host in hosts}
        reports = {}
        for key, item in (await self.fenced.get(list(wanted))).items.items():
            try:
                reports[wanted[key]] = decode(Report, item.value)
            except Invalid as error:
                reports[wanted[key]] = Report(stage=Stage.PLUG, problem=f"its report is unreadable ({error})")
        return reports
