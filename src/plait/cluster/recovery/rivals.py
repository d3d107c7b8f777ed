"""The search for a second manager: "it is dead" is checked again for as long as a host is missing.

Rule 1: a manager greets each member that has no agent in its store, and the managers that recoveries have
lost. A healthy cluster sends nothing.
Rule 2: one direction is enough, because the greeting names its sender's term. The two may have different CAs,
so it is signed with gossip's keys, which a recovery keeps.
Rule 3: a response is not authenticated. So it only causes a report, and none of its text is shown.
Rule 4: a confined host knows those keys, too. Beside one, a greeting counts only in a missing host's name.
"""

import asyncio
import hmac
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import aclosing, suppress

import msgspec
from msgspec.structs import replace

from plait.cluster.admission import join_protocol, reaching
from plait.cluster.admission.join_protocol import Greeting
from plait.cluster.recovery.history import forks_in
from plait.cluster.recovery.terms import Term, term_in
from plait.model.checks import Invalid
from plait.model.cluster.membership import Admission
from plait.model.codec import decode, encode
from plait.model.entities import ProblemReport
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault
from plait.model.underlay.mesh import MeshHost
from plait.reach.gossip.key_ring import KeyRing
from plait.store import keys
from plait.store.api import Delete, Put, Store, StoreError
from plait.store.follow import Changes, Full, follow

EVERY_S = 10.0
REPORT_TTL_S = 60.0
"""A split ends this long after the last contact, if its other manager was switched off."""
SOUGHT_FOR_S = 30 * 86400.0
"""A lost manager's address may belong to a stranger by then. If it returns later, it greets by itself."""
FOLLOWED = (keys.SETTINGS, keys.RECOVERY, keys.FORKS, keys.ADMITTED, keys.HEALTH, keys.MESH, keys.GOSSIP_KEYS)
_AT_ONCE = 256
_HOSTS_SHOWN = 5

Records = Mapping[str, bytes]
FetchTerms = Callable[[Iterable[str], Greeting | None], Awaitable[dict[str, Term]]]


async def fetch_terms(addresses: Iterable[str], greeting: Greeting | None = None) -> dict[str, Term]:
    """Return the term of each manager that runs at these addresses, whichever CA it has."""
    terms, turns = {}, asyncio.Semaphore(_AT_ONCE)

    async def ask(address: str) -> None:
        with suppress(join_protocol.NotAdmitted, TimeoutError, ValueError):
            async with turns, asyncio.timeout(join_protocol.GREETS_WITHIN_S):
                response = await join_protocol.ask_unverified(address, join_protocol.JOIN_PORT, greeting)
            terms[address] = Term.of(response.recovery, response.certificates)

    await asyncio.gather(*map(ask, addresses))
    return terms


def addresses_of(member: Admission, records: Records) -> tuple[str, ...]:
    """Return where a host may answer. Its manager may have seen it at an address of another network."""
    in_mesh = []
    with suppress(KeyError, Invalid):
        in_mesh = decode(MeshHost, records[keys.mesh_host(member.host)]).outside_addresses
    return tuple(reaching.candidates(list(dict.fromkeys((member.address, *in_mesh)))))


def missing_hosts(records: Records, here: str, now: float) -> dict[str, str]:
    """Return the hosts of rule 1 by their addresses."""

    def is_missing(host: str) -> bool:
        return host != here and keys.health(host) not in records

    recent = (fork for fork in forks_in(records) if now < fork.recovered_at + SOUGHT_FOR_S)
    hosts = [
        *(lost for fork in recent for lost in fork.lost.items() if is_missing(lost[0])),
        *((member.host, addresses_of(member, records)) for member in _members(records, is_missing)),
    ]
    return {address: host for host, addresses in hosts for address in addresses}


async def faults_without_store(own: Term, missing: Mapping[str, str], fetch: FetchTerms) -> list[Fault]:
    """Return a fault for each manager of another term, on a host that can't reach its own store."""
    answers = {missing[address]: term for address, term in (await fetch(missing, None)).items()}
    return [
        fault_kinds.OTHER_MANAGER(manager=host, command=own.command_to_join(term))
        for host, term in sorted(answers.items())
        if own.is_rival_of(term)
    ]


class RivalSearch:
    """The search of the manager `host`, which reports to its own `store`. `records`: those of `FOLLOWED`."""

    def __init__(self, store: Store, host: str, fetch: FetchTerms = fetch_terms) -> None:
        self.records: dict[str, bytes] = {}
        self._store = store
        self._host = host
        self._fetch = fetch
        self._unread = set(FOLLOWED)
        self._greeted_by: dict[str, Term] = {}
        self._awaited: set[str] = set()
        """The reported hosts that had no agent in this store."""

    async def run(self) -> None:
        """Run until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for prefix in FOLLOWED:
                tasks.create_task(self._follow(prefix), name=f"rivals: {prefix}")
            while True:
                await asyncio.sleep(EVERY_S)
                if not self._unread:
                    with suppress(StoreError, Invalid):  # The verdict shows a store that fails.
                        await self.search(time.time())

    def receive(self, greeting: Greeting, now: float) -> None:
        """Note a greeting for the next search, if it is recent and from this cluster."""
        is_recent = abs(now - greeting.sent_at) <= join_protocol.CLOCKS_AGREE_S
        is_signed = any(hmac.compare_digest(valid, greeting.signature) for valid in self._sign(greeting))
        if is_recent and is_signed and len(self._greeted_by) < _AT_ONCE and self._may_greet(greeting, now):
            with suppress(msgspec.DecodeError):
                self._greeted_by[greeting.host] = msgspec.json.decode(greeting.term, type=Term)

    async def search(self, now: float) -> None:
        """Greet the missing hosts once, and update the reports. Raises StoreError, Invalid."""
        missing = missing_hosts(self.records, self._host, now)
        if not (missing or self._greeted_by or self._awaited):
            return
        own = term_in(self.records)
        greeting = Greeting(self._host, msgspec.json.encode(own), int(now))
        answers = await self._fetch(missing, replace(greeting, signature=next(self._sign(greeting), b"")))
        terms, self._greeted_by = self._greeted_by | {missing[at]: term for at, term in answers.items()}, {}
        for host in sorted(filter(self._has_agent, self._awaited)):
            await self._store.commit([], [Delete(keys.split(host))])
            self._awaited.remove(host)
            terms.pop(host, None)
        for host, term in terms.items():
            if own.is_rival_of(term):
                await self._report(host, own, term)

    async def _report(self, rival: str, own: Term, other: Term) -> None:
        hosts = list(_members(self.records, lambda host: host == self._host or self._has_agent(host)))
        fault = fault_kinds.SPLIT(
            rival=rival,
            managers=_listed(member for member in hosts if member.is_manager),
            hosts=_listed(hosts),
            come=other.command_to_join(own),
            go=own.command_to_join(other),
        )
        report = encode(ProblemReport(reporter="manager", problems=(fault.of("manager", rival),)))
        if not self._has_agent(rival):
            self._awaited.add(rival)
        await self._store.commit([], [Put(keys.split(rival), report, await self._store.grant(REPORT_TTL_S))])

    def _may_greet(self, greeting: Greeting, now: float) -> bool:
        has_confined = any(member.grants is not None for member in _members(self.records, lambda host: True))
        return not has_confined or greeting.host in missing_hosts(self.records, self._host, now).values()

    def _has_agent(self, host: str) -> bool:
        return keys.health(host) in self.records

    def _sign(self, greeting: Greeting) -> Iterator[bytes]:
        """Yield the signature by each of gossip's keys, the one in use first."""
        signed = msgspec.json.encode(["plait greeting", greeting.host, greeting.term, greeting.sent_at])
        with suppress(KeyError, Invalid):
            for key in decode(KeyRing, self.records[keys.GOSSIP_KEYS]).raw:
                yield hmac.digest(key, signed, "sha256")

    async def _follow(self, prefix: str) -> None:
        async with aclosing(follow(self._store, prefix)) as events:
            async for event in events:
                match event:
                    case Full(items=items):
                        self.records |= items
                        self._unread.discard(prefix)
                    case Changes(changes=changes):
                        for change in changes:
                            self.records.pop(change.key, None)
                            if change.value is not None:
                                self.records[change.key] = change.value


def _members(records: Records, is_wanted: Callable[[str], bool]) -> Iterator[Admission]:
    for key, value in records.items():
        if key.startswith(keys.ADMITTED) and is_wanted(key.removeprefix(keys.ADMITTED)):
            with suppress(Invalid):  # `plait status` shows an unreadable admission.
                yield decode(Admission, value)


def _listed(members: Iterable[Admission]) -> str:
    names = sorted(member.host for member in members)
    more = f" and {len(names) - _HOSTS_SHOWN} more" if len(names) > _HOSTS_SHOWN else ""
    return ", ".join(names[:_HOSTS_SHOWN]) + more
