"""A question to all hosts, and their reports.

    claim a number --> WATCH --all hosts report--> (SEND) --> END --all hosts report--> revoke the lease

Rule 1: the lease is renewed only while reports are read, so the hosts stop for an observer that hangs, too.
Rule 2: a host that gives no report is named, with the reason; it never counts as one that saw nothing.

Names as ids and back: the ports, security groups, networks and prefixes that a user or a report names.
"""

import asyncio
import re
import secrets
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from ipaddress import ip_network
from time import monotonic
from typing import Any

from msgspec.structs import replace

from plait.intent.cluster.host_states import HostState, host_states
from plait.intent.errors import Ambiguous, IntentError, NotFound
from plait.intent.errors import Full as NoRoom
from plait.intent.lookup import names
from plait.intent.lookup.containers import PortLookup
from plait.intent.policy.labels import labels
from plait.model import checks, spelling
from plait.model.checks import Invalid
from plait.model.cluster.membership import Admission
from plait.model.codec import decode, encode
from plait.model.engines.docker import has_lasting_name
from plait.model.entities import LiveHost, Network, Port
from plait.model.health.observation import (
    LEASE_S,
    MAX_OBSERVATIONS,
    MAX_OF_PROJECT,
    MAX_SAMPLES,
    MIN_INTERVAL_S,
    Cause,
    Filter,
    LiveProbe,
    Observation,
    Report,
    Sample,
    Selector,
    Stage,
)
from plait.model.security.policy import Group
from plait.store import keys, screened
from plait.store.api import Committed, LeaseId, LeaseLost, PrefixUnchanged, Put, Reader, Store, StoreDenied
from plait.store.follow import Changes, Followed, Full
from plait.store.lease import LeaseKeeper
from plait.store.reads import read_all, read_below, readable

PATIENCE_S = 8.0
"""The time that a host has to carry out a stage."""
NAMING_S = 3.0
"""The longest time that the samples of a new container wait for its name."""
REPORTS_PER_S, SAMPLES_PER_S = 50, 500
"""Bounds for all hosts together: the store keeps each report in its history."""
_KINDS: dict[str, Any] = {each.kind: each for each in (Port, Group, Network)}
_LIKE_ADDRESS = re.compile(r"\[?([0-9]+\.[0-9.]*|[0-9a-f]*:[0-9a-f.]*:[0-9a-f:.]*)(%\w*)?\]?(/\w*)?", re.I)

_REMEMBERED = 50_000


class Inquiry:
    """An observation that is in the store. Its methods raise StoreError.

    `samples` arrive with their hosts; the caller removes those that it has used. `saturated`: the hosts that
    have sent a full report, and so may have left out samples. `lost_reports`: the number of reports with
    samples that never arrived.
    """

    def __init__(
        self,
        store: Store,
        lease: LeaseKeeper,
        observation: Observation,
        hosts: list[HostState],
        events: AsyncGenerator[Followed, None],
    ) -> None:
        self._store = store
        self._lease = lease
        self._observation = observation
        self._hosts = hosts
        self._events = events
        self._next: asyncio.Future[Followed] | None = None
        self._listed_at = monotonic()
        self._reports: dict[str, Report] = {}
        self._runs: dict[tuple[str, str], Report] = {}
        self.samples: list[tuple[str, Sample]] = []
        self.lookups: list[tuple[str, str]] = []
        self.saturated: set[str] = set()
        self.lost_reports = 0

    @property
    def living(self) -> list[LiveHost]:
        return [each.live for each in self._hosts if each.live is not None]

    @property
    def answering(self) -> list[str]:
        """The hosts that have carried out the present stage."""
        stage = self._observation.stage
        return sorted(
            host for host, each in self._reports.items() if each.stage is stage and not each.problem
        )

    @property
    def silent(self) -> dict[str, str]:
        """All other hosts, with the reason."""
        answering = set(self.answering)
        return {
            each.host.name: self._excuse(each) or "its agent gives no answer"
            for each in self._hosts
            if each.host.name not in answering
        }

    @property
    def drops(self) -> Counter[tuple[str, Cause]]:
        """Dropped packets by host and cause, since the start."""
        counts = Counter[tuple[str, Cause]]()
        for (host, _), report in self._runs.items():
            counts.update({(host, cause): packets for cause, packets in report.drops})
        return counts

    @property
    def missed(self) -> int:
        """The samples of new connections that exceeded the hosts' rates, since the start."""
        return sum(each.missed for each in self._runs.values())

    @property
    def unsampled(self) -> int:
        """The other allowed packets that exceeded the hosts' rates, since the start."""
        return sum(each.unsampled for each in self._runs.values())

    @property
    def unread(self) -> int:
        """The containers whose open connections could not be read."""
        return sum({host: report.unread for (host, _), report in self._runs.items()}.values())

    @property
    def interrupted(self) -> set[str]:
        """The hosts whose agent or switch has begun anew meanwhile, so that their counts have a gap."""
        runs = Counter(host for host, _ in self._runs)
        return {host for (host, _), report in self._runs.items() if report.has_gap or runs[host] > 1}

    async def reach(self, stage: Stage) -> None:
        """Ask for a stage, and wait until all hosts that can have carried it out."""
        awaited = [each for each in self._hosts if stage is Stage.WATCH or each.host.name in self._reports]
        if stage is not self._observation.stage:
            asked = replace(self._observation, stage=stage)
            await self._store.commit([], [Put(keys.observation(asked.number), encode(asked), self._lease.id)])
            self._observation = asked
        deadline = monotonic() + PATIENCE_S
        while monotonic() < deadline:
            answering = set(self.answering)
            if all(each.host.name in answering or self._excuse(each) for each in awaited):
                return
            await self.receive(deadline)

    async def receive(self, deadline: float) -> None:
        """Wait for the next reports: a second at most, and not beyond `deadline` (monotonic seconds)."""
        await self._lease.renew_if_due()
        if monotonic() - self._listed_at > 10 * self._observation.interval_s:
            self._hosts, self._listed_at = await host_states(self._store), monotonic()
        # A timeout must not cancel the generator, which would end it.
        self._next = self._next or asyncio.ensure_future(anext(self._events))
        await asyncio.wait([self._next], timeout=min(1, max(0, deadline - monotonic())))
        if not self._next.done():
            return
        event, self._next = self._next.result(), None
        if isinstance(event, Full):
            for key, value in event.items.items():
                self._take(key, value)
        elif isinstance(event, Changes):
            for change in event.changes:
                self._take(change.key, change.value)

    async def aclose(self) -> None:
        """Stop reading reports."""
        if self._next is not None:
            self._next.cancel()
            await asyncio.wait([self._next])
        await self._events.aclose()

    def _take(self, key: str, value: bytes | None) -> None:
        host, _, id = key.removeprefix(keys.OBSERVED).partition("/")
        if id != self._observation.id:
            return
        if value is None:
            self._reports.pop(host, None)
            return
        try:
            report = decode(Report, value)
        except Invalid as error:
            report = Report(run="", problem=f"its report is unreadable ({error})")
        before = self._runs.get((host, report.run))
        if before is None or before.sequence != report.sequence:
            known = 0 if before is None else before.sequence
            self.lost_reports += max(0, report.sequence - known - bool(report.samples or report.lookups))
            self.lookups += report.lookups
            is_probe = self._observation.probe is not None
            self.samples += ((host, each) for each in report.samples if is_probe or each.hop is None)
            if report.samples and len(report.samples) >= self._observation.samples:
                self.saturated.add(host)
        self._reports[host] = self._runs[host, report.run] = replace(report, samples=())

    def _excuse(self, host: HostState) -> str:
        """Return why no answer is to be expected of a host; "" if one is."""
        if (report := self._reports.get(host.host.name)) is not None:
            return report.problem
        if host.live is None or host.health is None:
            return "its agent is not running"
        return ""


@asynccontextmanager
async def inquire(
    store: Store, project: str, about: Filter | LiveProbe, *, has_lookups: bool = False
) -> AsyncIterator[Inquiry]:
    """Put a question, and enter once the hosts watch. Raises IntentError, StoreError."""
    hosts = await host_states(store)
    interval_s = max(MIN_INTERVAL_S, len(hosts) / REPORTS_PER_S)
    asked = Observation(id=secrets.token_hex(6), number=0, project=project, has_lookups=has_lookups)
    if isinstance(about, Filter):
        samples = min(MAX_SAMPLES, round(SAMPLES_PER_S * interval_s / max(1, len(hosts))))
        asked = replace(asked, filter=about, interval_s=interval_s, samples=samples)
    else:
        asked = replace(asked, probe=about)
    try:
        async with LeaseKeeper(store, LEASE_S) as lease:
            asked = await _claim(store, asked, lease.id)
            async with aclosing(
                Inquiry(store, lease, asked, hosts, screened.follow(store, keys.OBSERVED))
            ) as inquiry:
                await inquiry.reach(Stage.WATCH)
                yield inquiry
    except LeaseLost:
        problem = f"the hosts have stopped observing, because this command stalled for {LEASE_S:g} s"
        raise IntentError(problem, "run it again, and keep reading its output") from None
    except StoreDenied:
        members = await read_below(store, Admission, keys.ADMITTED)
        if not (managers := sorted(member.host for member in members if member.is_manager)):
            raise
        problem = "only a manager may observe the traffic of other hosts"
        raise StoreDenied(problem, f"run this on {' or '.join(managers)}, or through the API") from None


async def _claim(store: Store, asked: Observation, lease: LeaseId) -> Observation:
    """Write the observation with the first free number. Raises Full."""
    way_out = f"end one; that of a killed command ends within {LEASE_S:g} s"
    while True:
        found = await store.snapshot(keys.OBSERVATIONS)
        projects = [each.project for each in readable(Observation, found.items)]
        if projects.count(asked.project) >= MAX_OF_PROJECT:
            raise NoRoom(f"project {asked.project!r} has {MAX_OF_PROJECT} observations already", way_out)
        free = [each for each in range(MAX_OBSERVATIONS) if keys.observation(each) not in found.items]
        if not free:
            raise NoRoom(f"the cluster has {MAX_OBSERVATIONS} observations already", way_out)
        asked = replace(asked, number=free[0])
        put = Put(keys.observation(asked.number), encode(asked), lease)
        if isinstance(
            await store.commit([PrefixUnchanged(keys.OBSERVATIONS, found.revision)], [put]), Committed
        ):
            return asked


async def selector(store: Reader, project: str, texts: Iterable[str]) -> Selector:
    """Return the selector of any of `texts`. `port:`, `group:` or `network:` before a name states its kind.

    Raises NotFound, Ambiguous, Invalid.
    """
    found = sorted({each for text in texts for each in await _resolve(store, project, text.strip())})
    ports, groups, networks, prefixes = (
        tuple(value for each, value in found if each == kind) for kind in (*_KINDS, "prefix")
    )
    return Selector(ports=ports, groups=groups, networks=networks, prefixes=prefixes)


async def _resolve(store: Reader, project: str, text: str) -> list[tuple[str, str]]:
    """Return the kind, and the id or prefix, of all that a text means."""
    lookup = PortLookup(store, project)
    if stated := re.fullmatch(rf"({'|'.join(_KINDS)})[:/](.*)", text, re.I | re.ASCII):
        kind = stated[1].lower()
        return [(kind, (await names.resolve(store, _KINDS[kind], project, stated[2].strip()))[0].id)]
    if _LIKE_ADDRESS.fullmatch(text):
        address = spelling.address(text)
        _, slash, length = text.partition("/")
        return [("prefix", str(checks.prefix(f"{address}/{length}") if slash else ip_network(address)))]
    found: dict[str, str] = {}
    for kind in _KINDS:
        with suppress(NotFound, Invalid):
            found[kind] = (await names.resolve(store, _KINDS[kind], project, text))[0].id
    if found.keys() <= {Port.kind}:
        with suppress(NotFound, Invalid):
            return [(Port.kind, each.id) for each in await lookup.ports(text)]
    if not found:
        way_out = "name one that 'plait port list', 'group list' or 'network list' shows, or an address"
        raise NotFound(f"project {project!r} has no port, security group or network {text!r}", way_out)
    if len(found) > 1:
        is_container = bool(await lookup.of_containers(text))
        kinds = ("container" if kind == Port.kind and is_container else kind for kind in found)
        choices = " or ".join(f"{kind}:{text}" for kind in kinds)
        raise Ambiguous(f"{text!r} is a {' and a '.join(found)}", f"write {choices}")
    return [found.popitem()]


class NameCache:
    """`ports`, their `containers` and `groups`: names by id. Each is read once, so it outlasts its object.

    Ports of other projects have no name. A new container's port is read again until it has its lasting name.
    It may be missing at first, because a host stores a port after the container has started.
    """

    def __init__(self, store: Reader, project: str) -> None:
        self._store = store
        self._project = project
        self.ports: dict[str, str | None] = {}
        self.containers: dict[str, str | None] = {}
        self.groups: dict[str, str] = {}
        self._provisional_since: dict[str | None, float] = {}

    def awaits_name(self, sample: Sample) -> bool:
        """Whether an end of a sample, whose names were read, is about to get the name of its container."""
        since = (self._provisional_since.get(end.port) for end in (sample.source, sample.destination))
        return any(each is not None and monotonic() < each + NAMING_S for each in since)

    async def read(self, samples: Sequence[Sample], causes: Iterable[Cause] = ()) -> None:
        """Read the names that these need. Raises StoreError."""
        groups = {each.group for each in (*causes, *(sample.cause for sample in samples)) if each.group}
        self.groups |= await labels(self._store, groups - self.groups.keys())
        if len(self.ports) > _REMEMBERED:
            self.ports.clear()
            self.containers.clear()
            self._provisional_since.clear()
        ports = {end.port for each in samples for end in (each.source, each.destination) if end.port}
        ports = {id for id in ports if id not in self.ports or id in self._provisional_since}
        wanted = {key: id for id in ports if (key := names.record_key(Port, id))}
        found = await read_all(self._store, list(wanted))
        records = (decode(Port, item.value) for item in found.values())
        since = {id: self._provisional_since.pop(id, monotonic()) for id in ports}
        self._provisional_since |= {id: since[id] for key, id in wanted.items() if key not in found}
        self.ports |= dict.fromkeys(ports - self.ports.keys())
        for port in (each for each in records if each.project == self._project):
            self.ports[port.id], self.containers[port.id] = port.name, port.container_name
            if not has_lasting_name(port):
                self._provisional_since[port.id] = since[port.id]
