"""Learns the addresses of domains from the resolver, and removes them when they have expired.

Rule 1: an address belongs to a security group and a domain. `model/security/openings.py` decides which count.
Rule 2: an address expires a grace period after its TTL and its last connection. Where connections can't be
listed (under a controller, in a stateless group), each port that has resolved it counts as a connection.
Rule 3: at a limit, the oldest unused addresses whose TTL has ended are removed. If there are none, the answer
is refused.
"""

import asyncio
import math
import time
from collections import Counter
from collections.abc import Collection, Sequence
from contextlib import suppress

import structlog
from msgspec.structs import replace

from plait.agent.driver import Driver
from plait.agent.part import Part
from plait.features.dns.agent import Dns
from plait.features.dns.resolver.answer_addresses import MAX_ADDRESSES
from plait.features.dns.resolver.outside_answers import PATIENCE_S, OpenAddresses, OpenResult, RefusedName
from plait.features.dns.resolver.upstream import MAX_TTL_S
from plait.features.domains import bypass
from plait.features.domains.connections import destinations
from plait.features.domains.options import MIN_GRACE_S, DomainOptions
from plait.features.domains.own_addresses import OwnAddressFollower
from plait.features.domains.view import ADDRESS, OF_GROUP, DomainAddress
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import LiveHost, Port
from plait.model.health.faults import FaultKind
from plait.model.security.domains import covering
from plait.model.security.openings import opening
from plait.model.security.policy import Action, Group, Rule
from plait.model.security.verdict import resolvable
from plait.model.view.lens import Lens
from plait.model.view.records import Attachment, Change, Key
from plait.net.ovs.appctl import AppctlError
from plait.net.ovs.vswitch.types import USERSPACE
from plait.net.transport.stream import Unreachable
from plait.protocols.token_buckets import TokenBuckets

log = structlog.get_logger("plait.policy")

MAX_OF_GROUP = 4096
MAX_OF_HOST = 16384
EVICTED_AT_ONCE = 512
SWEEP_S = 60.0
LOGGED_PER_S = 20
_NEARLY = 0.8

NO_RESOLVER = FaultKind(
    "domains-no-resolver",
    "rules with domains allow nothing without the resolver",
    "turn on options dns and host_services",
)
FULL = FaultKind(
    "domains-full",
    "DNS answers are refused, because rules with domains allow {of_group} addresses for a security group and "
    "{of_host} for a host",
    "allow large providers by their prefixes, or restart the containers that have resolved so many",
    is_warning=True,
)
NEARLY_FULL = FaultKind(
    "domains-nearly-full",
    "rules with domains hold over 80 % of their {of_group} addresses for a security group, or {of_host} for "
    "a host",
    "allow large providers by their prefixes",
    is_warning=True,
    explained_by=(FULL.code,),
)
NO_EXPIRY = FaultKind(
    "domains-no-expiry",
    "addresses of domains don't expire, because connections can't be listed ({error})",
    "run 'plait doctor'",
    is_warning=True,
)


class DomainRules(Part):
    """The learned addresses of one host."""

    def __init__(self, driver: Driver, dns: Dns) -> None:
        self._engine, self._view, self._switch = driver.engine, driver.engine.view, driver.switch
        self._rundir = driver.rundir
        self._grace_s = driver.config.of(DomainOptions).domain_grace_s
        self._own = OwnAddressFollower(driver, self._remove_own)
        self.subparts = (self._own,)
        self._evicted_at = self._refused_at = self._counted_at = -math.inf
        self._confirmed, self._has_addresses = asyncio.Event(), asyncio.Event()
        self._evicting = asyncio.Lock()
        self._logs = TokenBuckets(LOGGED_PER_S, 1 / LOGGED_PER_S)
        dns.hooks.open = self._open
        dns.hooks.on_refused.append(self._log_refusal)
        self._has_resolver = dns.resolver is not None
        self._engine.on_dirty(self._on_dirty, endpoints=False)
        self._report_unused_rules()

    def confirmed(self) -> None:
        self._confirmed.set()
        self._confirmed.clear()

    async def run(self) -> None:
        """Sweep for ever, while there are addresses."""
        await self._engine.gate.opened()
        while self._view.count(DomainAddress) or await self._has_addresses.wait():
            await asyncio.sleep(min(SWEEP_S, self._grace_s / 4))
            self._has_addresses.clear()
            await self._sweep(time.time())

    def _on_dirty(self, dirty: set[Key]) -> None:
        if any(key.kind in bypass.KINDS for key in dirty):
            self._report_unused_rules()

    def _report_unused_rules(self) -> None:
        """Report the rules that open nothing, because their ports' queries don't reach the resolver."""
        groups, faults = list(self._view.sets("domain rules")), self._engine.faults
        if groups and not self._has_resolver:
            faults.set("domain rules", NO_RESOLVER())
        else:
            faults.set("domain rules", *bypass.problems(Lens(self._view), groups))

    def _log_refusal(self, refused: RefusedName) -> None:
        if (port := self._view.get(Port, refused.port)) is None:
            return
        groups = (self._view.get(Group, id) for id in port.groups)
        is_logged = any(each and each.log and each.log.covers(Action.DENY) for each in groups)
        if is_logged and self._logs.take(port.project, time.monotonic()):
            log.info("DNS name refused", domain=refused.name, port=port.id, group=refused.group)

    # -- learning

    async def _open(self, request: OpenAddresses) -> OpenResult | None:
        """Return when the switch allows the addresses of an answer; None if that takes too long."""
        rules = self._rules_for(request)
        if not rules and self._is_lookup(request):
            return OpenResult(request.number)
        if not rules or not self._own.are_known():
            return OpenResult(request.number, is_refused=True)
        until = math.ceil(time.time()) + min(request.ttl_s, MAX_TTL_S)
        if until + self._grace_s < time.time():
            return OpenResult(request.number)
        answered = (
            DomainAddress(rule.group, rule.domain or "", address, until, cidr=rule.cidr)
            for rule in rules
            for address in request.addresses[:MAX_ADDRESSES]
        )
        records = set(filter(None, map(self._opened, answered)))
        if self._full_groups(records) and not await self._evict_for(records):
            return OpenResult(request.number, is_refused=True)
        renewed = (self._renewed(each, request.port) for each in records)
        if newer := [each for each in renewed if each != self._known(each)]:
            self._engine.change(Change(DomainAddress, each.id, each) for each in newer)
            self._has_addresses.set()
            if time.monotonic() > self._counted_at + 1:
                self._report_nearly_full(time.time())
        owners = [Key(ADDRESS, each.address) for each in records]
        owners += (Key("rule", rule.id) for rule in rules)
        owners += (slot for rule in rules for slot in self._view.slots_of(rule))
        with suppress(TimeoutError):
            async with asyncio.timeout(PATIENCE_S):
                while self._switch.connection is None or not all(map(self._engine.has_flows_of, owners)):
                    await self._confirmed.wait()
                return OpenResult(request.number)
        return None

    def _rules_for(self, request: OpenAddresses) -> list[Rule]:
        port, domains = self._view.get(Port, request.port), set(covering(request.name))
        groups = () if port is None else port.groups
        rules = (rule for id in groups for rule in self._view.members("domain rules", id).values())
        return [each for each in rules if isinstance(each, Rule) and each.domain in domains]

    def _is_lookup(self, request: OpenAddresses) -> bool:
        port = self._view.get(Port, request.port)
        groups = (self._view.get(Group, id) for id in (() if port is None else port.groups))
        return not resolvable(filter(None, groups), ()).isdisjoint(covering(request.name))

    def _opened(self, record: DomainAddress) -> DomainAddress | None:
        """Return a record with the ports at which its address may be open now; None if at none."""
        with suppress(Invalid):
            refusal, tcp_ports = opening(record.address, record.cidr, self._own.of(record.group))
            if str(checks.ip(record.address)) == record.address and (tcp_ports or not refusal):
                return replace(record, tcp_ports=tcp_ports)
        return None

    def _remove_own(self, group: str) -> None:
        """Close a group's addresses that have become Plait's own. A lost host's address opens no further."""
        records = (e for e in self._view.members(OF_GROUP, group).values() if isinstance(e, DomainAddress))
        self._remove([each for each in records if self._opened(each) != each])

    def _renewed(self, record: DomainAddress, port: str) -> DomainAddress:
        """Return the record that follows from the known one, and from an answer to a port."""
        known = self._known(record) or record
        members = () if self._can_list(record.group) else self._view.members("ports of group", record.group)
        ports = frozenset(each for each in (*known.ports, port) if each in members)
        return replace(record, until=max(known.until, record.until), ports=ports)

    def _known(self, record: DomainAddress) -> DomainAddress | None:
        return self._view.get(DomainAddress, record.id)

    # -- limits

    def _report_nearly_full(self, now: float) -> None:
        """Only the addresses count that can't be evicted."""
        needed = Counter[str]()
        if self._view.count(DomainAddress) > _NEARLY * MAX_OF_GROUP:
            self._counted_at, records = time.monotonic(), self._view.all(DomainAddress)
            needed.update(
                each.group for each in records if each.until + MIN_GRACE_S >= now or self._is_held(each)
            )
        share = max(max(needed.values(), default=0) / MAX_OF_GROUP, needed.total() / MAX_OF_HOST)
        fault = NEARLY_FULL(of_group=f"{MAX_OF_GROUP:,}", of_host=f"{MAX_OF_HOST:,}")
        self._engine.faults.set("room for domains", *([fault] if share > _NEARLY else []))

    def _full_groups(self, records: Collection[DomainAddress]) -> set[str]:
        """Return the groups that have no room for these records; all groups if only the host has none."""
        new = [each.group for each in records if self._known(each) is None]
        full = {id for id in set(new) if len(self._view.members(OF_GROUP, id)) + new.count(id) > MAX_OF_GROUP}
        if new and not full and self._view.count(DomainAddress) + len(new) > MAX_OF_HOST:
            return {*new, *self._view.sets(OF_GROUP)}
        return full

    async def _evict_for(self, records: Collection[DomainAddress]) -> bool:
        """Remove old addresses, once a second at most. Return whether there is room for `records`."""
        async with self._evicting:
            if (full := self._full_groups(records)) and time.monotonic() > self._evicted_at + 1:
                self._evicted_at, now = time.monotonic(), time.time()
                of_full = (each for each in self._view.all(DomainAddress) if each.group in full)
                old = sorted(
                    (each for each in of_full if each.until + MIN_GRACE_S < now), key=lambda each: each.until
                )
                self._remove((await self._unused(old, now))[:EVICTED_AT_ONCE])
        if not self._full_groups(records):
            return True
        self._refused_at = time.monotonic()
        self._engine.faults.set(
            "domain addresses", FULL(of_group=f"{MAX_OF_GROUP:,}", of_host=f"{MAX_OF_HOST:,}")
        )
        return False

    # -- expiry

    async def _sweep(self, now: float) -> None:
        """Remove expired addresses."""
        if time.monotonic() > self._refused_at + SWEEP_S or not self._view.count(DomainAddress):
            self._engine.faults.clear("domain addresses")
        # An address that was learned while the clock was ahead would stay open until that date.
        latest = math.ceil(now) + MAX_TTL_S
        late = [replace(each, until=latest) for each in self._view.all(DomainAddress) if each.until > latest]
        self._engine.change(Change(DomainAddress, each.id, each) for each in late)
        # Several sweeps look for connections, so that short ones keep an address, too.
        aging = [each for each in self._view.all(DomainAddress) if each.until + self._grace_s / 2 < now]
        unused = await self._unused(aging, now)
        self._remove([each for each in unused if each.until + self._grace_s < now])
        self._report_nearly_full(now)

    def _can_list(self, id: str) -> bool:
        """Whether the connections of a security group can be listed."""
        group = self._view.get(Group, id)
        return self._rundir is not None and (group is None or group.stateful)

    def _is_held(self, record: DomainAddress) -> bool:
        """Whether a port that has resolved an address is still here, and a rule still allows the address."""
        members = self._view.members("ports of group", record.group)
        return any(each in members for each in record.ports) and bool(self._view.ranks(record.address_set))

    async def _unused(self, records: Sequence[DomainAddress], now: float) -> list[DomainAddress]:
        """Renew the records that a connection uses, and return the others; none if that is not known."""
        records = [each for each in records if not self._is_held(each)]
        if self._rundir is None or not records:
            self._engine.faults.clear("domain expiry")
            return records
        zones = {group: self._zones(group) for group in {each.group for each in records}}
        here = self._view.get(LiveHost, self._view.host)
        is_userspace = here is not None and here.datapath == USERSPACE
        try:
            found = await destinations(
                self._rundir, set[int]().union(*zones.values()), is_userspace=is_userspace
            )
        except (AppctlError, Unreachable) as error:
            self._engine.faults.set("domain expiry", NO_EXPIRY(error=error))
            return []
        self._engine.faults.clear("domain expiry")
        unchanged = [each for each in records if self._known(each) == each]
        used = {
            each for each in unchanged if any((zone, each.address) in found for zone in zones[each.group])
        }
        if used:
            self._engine.change(
                Change(DomainAddress, each.id, replace(each, until=int(now))) for each in used
            )
        return [each for each in unchanged if each not in used]

    def _zones(self, group: str) -> set[int]:
        """Return the conntrack zones of a group's ports, which are their port numbers."""
        attachments = (self._view.get(Attachment, id) for id in self._view.members("ports of group", group))
        return {each.ofport for each in attachments if each is not None}

    def _remove(self, records: Sequence[DomainAddress]) -> None:
        if records:
            self._engine.change(Change(DomainAddress, each.id, None) for each in records)
