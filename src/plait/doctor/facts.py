"""The input of all checks, read once from store, agent and switch, and their results.

Any of the three may be unavailable.
"""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Hashable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, TypeVar

from plait.agent.api.calls import CallFailed, NoAgent, call
from plait.agent.options.config import Config
from plait.agent.state_cache_journal import CorruptView, replay
from plait.agent.switch.underlay import underlay_address
from plait.cluster.confinement.hidden_reads import HiddenReads
from plait.doctor.probes import ProbedPath
from plait.doctor.switch_database import DatabaseReader
from plait.intent.lookup import listing
from plait.model.checks import Invalid
from plait.model.codec import decode
from plait.model.entities import LiveHost, Network, Subnet
from plait.model.health.faults import Fault
from plait.model.underlay.mesh import Encryption
from plait.net.ovs.appctl import AppctlError, appctl
from plait.net.ovs.ovsdb import ConnectionLost
from plait.net.ovs.vswitch.index import SwitchIndex
from plait.net.ovs.vswitch.types import USERSPACE, BridgeInfo
from plait.net.processes import programs
from plait.net.transport.stream import Unreachable
from plait.runtime import agentless
from plait.runtime.tasks import closed_after
from plait.store.api import Store, StoreError
from plait.store.frozen import UnlessFrozen
from plait.store.open import open_store, refuse_missing
from plait.wire.ovsdb.operations import OvsdbError

if TYPE_CHECKING:
    from plait.diagnose.status import Overview

Severity = Literal["error", "warning"]
Fix = Callable[[], Awaitable[object]]
Listings = dict[tuple[Hashable, ...], Any]
T = TypeVar("T")

PATIENCE_S = 10.0
"""The time that store, agent and switch have for an answer."""
FAILURES = (StoreError, Invalid, CallFailed, Unreachable, ConnectionLost, OvsdbError, AppctlError, OSError)


@dataclass(frozen=True, slots=True)
class Finding:
    """A fault that a check has found. `fix` applies its remedy, where that can't interrupt any traffic.

    `is_advice`: all works as it was declared, so the finding is no part of the verdict of `plait status`.
    """

    fault: Fault
    fix: Fix | None = None
    is_advice: bool = False

    @property
    def problem(self) -> str:
        return self.fault.problem

    @property
    def remedy(self) -> str:
        return self.fault.remedy


Results = AsyncIterator[Finding | str]
"""A check yields its findings, and texts about the things that it has seen."""


class Skipped(Exception):
    """A check lacks its facts; the text names them."""


_UNASKED = Skipped("it was not asked")


@dataclass(frozen=True, slots=True)
class Cluster:
    """The hosts as `plait status` shows them, and all networks and subnets."""

    overview: "Overview"
    networks: tuple[Network, ...]
    subnets: tuple[Subnet, ...]


@dataclass(slots=True, kw_only=True)
class Facts:
    """Each answer, or the error that stands in its place.

    `address`: the underlay address; with encryption the one outside of the mesh. `agent`: its status.
    `vswitchd`: its version. `living`: by the store, else by the state cache. `asked`: the hosts to probe, or
    none for all. `paths`: the results of the probes, once a check has asked for them. `may_send`:
    whether checks may send packets. `listings`: the answers of `links` and `until_change`.
    """

    config: Config
    address: str | Exception
    cluster: Cluster | Exception = _UNASKED
    agent: dict[str, Any] | Exception = _UNASKED
    database: SwitchIndex | Exception
    vswitchd: str | Exception
    living: Mapping[str, LiveHost]
    asked: Collection[str] = ()
    may_send: bool = False
    paths: list[ProbedPath] | None = None
    probing: asyncio.Lock = field(default_factory=asyncio.Lock)
    listings: Listings = field(default_factory=dict)

    @property
    def is_agentless(self) -> bool:
        """Whether controllers drive this host."""
        return isinstance(self.agent, NoAgent) and agentless.lacks_agent(self.config.socket)

    @property
    def is_switch_local(self) -> bool:
        """Whether the switch runs on this kernel."""
        return self.config.ovsdb.startswith("unix:")

    @property
    def is_encrypted(self) -> bool:
        return self.config.encryption is not Encryption.OFF

    @property
    def others(self) -> list[LiveHost]:
        """The other living hosts that were asked for, without those whose agent is known to be stopped."""
        known = () if isinstance(self.cluster, Exception) else self.cluster.overview.hosts
        left_out = {self.config.host, *(each.state.host.name for each in known if each.state.health is None)}
        names = (set(self.asked) or self.living.keys()) & self.living.keys() - left_out
        return [self.living[name] for name in sorted(names)]

    async def links(self, *arguments: str) -> list[dict[str, Any]]:
        """As `ip`, for a listing that changes only with this host's links."""
        if not self.listings.get(arguments):
            self.listings[arguments] = await ip(*arguments)
        return list(self.listings[arguments])

    def until_change(self, read: Callable[..., T], *arguments: Hashable) -> T:
        """Return the result of `read`, which changes only with this host's links and routes."""
        if (key := (read, *arguments)) not in self.listings:
            self.listings[key] = read(*arguments)
        result: T = self.listings[key]
        return result

    def need_cluster(self) -> Cluster:
        """Raises Skipped."""
        if isinstance(self.cluster, Exception):
            raise Skipped("the store gives no answer")
        return self.cluster

    def need_database(self) -> SwitchIndex:
        """Raises Skipped."""
        if isinstance(self.database, Exception):
            raise Skipped("the switch's database gives no answer")
        return self.database

    def need_bridge(self) -> BridgeInfo:
        """Return the agent's bridge. Raises Skipped."""
        bridge = self.need_database().bridge_info(self.config.bridge)
        if isinstance(self.vswitchd, Exception):
            raise Skipped("ovs-vswitchd gives no answer")
        if bridge is None:
            raise Skipped(f"there is no bridge {self.config.bridge} yet")
        return bridge

    def is_userspace(self) -> bool:
        """Whether the agent's bridge is on the userspace datapath. Raises Skipped."""
        return self.need_bridge().datapath_type == USERSPACE


async def gather(config: Config, asked: Collection[str]) -> Facts:
    """Ask all at once; takes `PATIENCE_S` at most."""
    async with closed_after(DatabaseReader()) as reader:
        local, cluster, agent = await asyncio.gather(
            gather_local(config, (), reader),
            _answer(_cluster(config)),
            _answer(call(config.socket, "status")),
        )
    if isinstance(cluster, Exception):
        living = await asyncio.to_thread(last_living, Path(config.state_dir))
    else:
        living = [each.state.live for each in cluster.overview.hosts if each.state.live is not None]
    hosts = {each.name: each for each in living}
    facts: Facts = replace(local, cluster=cluster, agent=agent, living=hosts, asked=asked, may_send=True)
    return facts


async def gather_local(config: Config, living: Iterable[LiveHost], reader: DatabaseReader) -> Facts:
    """As `gather`, for the agent itself, which knows the `living` hosts: ask neither store nor agent."""
    hosts = {each.name: each for each in living}
    address, database, vswitchd = await asyncio.gather(
        _answer(_address(config)),
        _answer(reader.read(config)),
        _answer(_version(config)),
    )
    return Facts(config=config, address=address, database=database, vswitchd=vswitchd, living=hosts)


def opened_store(config: Config) -> AbstractAsyncContextManager[Store]:
    """Lend the store. Raises StoreError, also for a file that does not exist: opening would create it."""
    refuse_missing(config.store)
    return closed_after(UnlessFrozen(HiddenReads(config.store, open_store(config.store))))


async def _answer(question: Awaitable[T]) -> T | Exception:
    try:
        async with asyncio.timeout(PATIENCE_S):
            return await question
    except TimeoutError:
        return TimeoutError(f"no answer within {PATIENCE_S:g} s")
    except FAILURES as failure:
        return failure


async def _address(config: Config) -> str:
    if config.underlay_address:
        return config.underlay_address
    return await asyncio.to_thread(underlay_address, None, config.store)


async def _cluster(config: Config) -> Cluster:
    from plait.diagnose.status import settled_overview  # The agent's self-checks read no store.

    async with opened_store(config) as store:
        networks, subnets = await listing.networks(store, None), await listing.subnets(store, None)
        return Cluster(await settled_overview(store), tuple(networks), tuple(subnets))


async def _version(config: Config) -> str:
    """Return the version of the daemon that runs; "" for a switch on another machine."""
    if not config.ovsdb.startswith("unix:"):
        return ""
    # "ovs-vswitchd (Open vSwitch) 3.1.0", then a line about DPDK
    return (await appctl(config.ovs_rundir, "version")).partition("\n")[0].rpartition(" ")[2]


def last_living(state_dir: Path) -> list[LiveHost]:
    """Return the living hosts of the agent's state cache; none without one."""
    with suppress(OSError, CorruptView, Invalid):
        records, _ = replay((state_dir / "view").read_bytes())
        return [decode(LiveHost, value) for key, value in records.items() if key.startswith("host/")]
    return []


async def output_of(*command: str) -> str:
    """Return the standard output of a tool of this host; "" if it is missing, or fails."""
    try:
        done = await asyncio.to_thread(programs.run, *command, timeout_s=PATIENCE_S)
    except OSError:
        return ""
    return "" if done.returncode else done.stdout


async def ip(*arguments: str) -> list[dict[str, Any]]:
    """Return the rows that ip(8) lists."""
    return [row for row in json.loads(await output_of("ip", "-json", *arguments) or "[]") if row]
