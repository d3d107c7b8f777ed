"""The driver of one switch: all parts that work from anywhere, by the store, OVSDB and OpenFlow.

The driver starts from its state cache (the last view), and then reads the store. The gate opens when intent,
reach and the switch's ports are complete; a store that can't be reached, or is not the one that the last view
came from (`feeds/known_store.py`), is replaced by the last view. When the driver stops, the switch keeps
forwarding.
"""

import asyncio
from collections.abc import Callable, Iterable, Set
from functools import cached_property

import structlog

from plait import __version__
from plait.agent.api.inspection import Inspection
from plait.agent.feeds.intent import IntentFeed
from plait.agent.feeds.known_store import LateWrites
from plait.agent.feeds.reach import ReachFeed
from plait.agent.feeds.store_acceptance import StoreAcceptance
from plait.agent.frontend import Site
from plait.agent.health.gateways import GatewayProbes
from plait.agent.health.hosts import FollowedHosts
from plait.agent.health.paths import PathProbes, UnheardHosts
from plait.agent.health.tunnel_senders import TunnelSenderCheck
from plait.agent.host_uplink.uplink import HostUplink
from plait.agent.machines.arrivals import Arrivals
from plait.agent.machines.finder import PortFinder
from plait.agent.machines.strays import StrayDevices
from plait.agent.machines.taps import MachineTaps
from plait.agent.options.config import Config
from plait.agent.part import ConnectionPart, Part, Parts, Task, UnderlayPart
from plait.agent.planes import ReachPlanes
from plait.agent.punts.wiring import PacketServices
from plait.agent.replica.own_ports import OwnPorts
from plait.agent.report.barriers import BarrierReport
from plait.agent.report.hosts import HostFailures, HostRecord
from plait.agent.report.ports import Reporting
from plait.agent.report.presence import NAME, HostClaim, Presence
from plait.agent.report.snat_addresses import SnatAddresses
from plait.agent.state_cache import RecalledView, StateCache
from plait.agent.state_cache_journal import DiskView
from plait.agent.supervision import Supervisor
from plait.agent.switch.access import SwitchAccess, SwitchLink
from plait.agent.switch.conntrack import Conntrack
from plait.agent.switch.database import SOURCE as PORTS
from plait.agent.switch.database import SwitchDatabase
from plait.agent.switch.flows import FlowProgramming
from plait.agent.switch.open_connections import OpenConnections
from plait.agent.switch.stale_connections import Mappings, RemovedBackends
from plait.agent.switch.tunnel_ports import SOURCE as TUNNELS
from plait.agent.switch.tunnel_ports import TunnelPorts
from plait.agent.switch.underlay import Vtep
from plait.intent.errors import some
from plait.migrations.virtual_ips import EarlierVirtualIps
from plait.model.cluster.pool import HOST_FOLDER, WITHOUT_WATCH, needs_agent
from plait.model.entities import SAFE_DEFAULTS, Endpoint, LiveHost, Port
from plait.model.messages import Message
from plait.model.underlay.mesh import Encryption
from plait.model.underlay.tunnels import OFFLOADS
from plait.model.view.records import Key
from plait.net.ovs.vswitch.types import USERSPACE, BridgeInfo, Underlay
from plait.net.processes import build
from plait.reach.api import FOREIGN_HOST, Interest
from plait.reach.opening import Plane
from plait.store.api import Store
from plait.store.open import open_store

log = structlog.get_logger("plait.agent")

_REQUIRED_BY_0_5 = (
    *("backend choice", "disables", "confirms", "routes multicast", "routes IPv4 without SNAT"),
    *("answers probes", "returns echoes", "groups containers", "has a border", "reads wildcard targets"),
    *("relays floating IPs", "finds connections", "lists containers", "observes", "tests connectivity"),
    *("chains", "chain classifiers", "mirrors", "domain rules", "domain options"),
    *("http routes", "http route options", "devices in several networks"),
)
"""Abilities that only version 0.5.0 reads. Without them it refuses commands beside this host, and chooses
another gateway host than this version does."""
ABILITIES = (*_REQUIRED_BY_0_5, SAFE_DEFAULTS)
"""Those that every host announces."""

Extension = Callable[["Driver"], Iterable[Part]]
"""Returns further parts for a driver whose own parts exist: those of the machine, features and frontends."""


class Driver:
    """Drives the switch of the host whose tunnels end at `vtep`, by its `parts`.

    store --> KnownStore --> IntentFeed --+              +--> FlowProgramming --> flows, groups, meters
    reach planes ----------> ReachFeed ---+--> engine ---+          |
    OVSDB <-----------> SwitchDatabase ---+              |          +--confirmed--> Reporting --> store, reach
                                                         +--> the last view

    PacketServices  answer packets that the switch hands to FlowProgramming
    Presence        keeps the host alive in the store, and shows the state of each part in `plait status`

    `boot`: see `RecalledView`. `tenure`: that of the controller that runs this driver.
    """

    def __init__(
        self,
        config: Config,
        store: Store,
        *,
        vtep: Vtep,
        access: SwitchAccess,
        last_view: StateCache,
        boot: str,
        extensions: Iterable[Extension] = (),
        tenure: HostClaim | None = None,
        replica_disk: DiskView | None = None,
        can_have_host_uplink: bool = True,
    ) -> None:
        self.config = config
        self.has_agent = tenure is None
        self.vtep = vtep
        self.parts = Parts()
        self.switch = SwitchLink()
        self.restarts = False
        """Whether it has stopped because another driver has to begin."""
        self.rundir = str(config.ovs_rundir) if access.is_local else None
        """The folder of the switch's control socket; None if it is on another machine."""
        self._stop = asyncio.Event()
        self._is_store_away = False
        self._leaves_by: tuple[Underlay, BridgeInfo] | None = None
        self._wire_view(store, last_view, boot=boot, tenure=tenure)
        self._wire_replica(replica_disk)
        self._wire_feeds(can_have_host_uplink=can_have_host_uplink)
        self.parts.add(
            PacketServices(self.engine, self.switch, self.store, query_interval_s=config.multicast_query_s)
        )
        if self.has_agent:
            self.parts.add(EarlierVirtualIps(self.engine, self.store))
        is_new = self.has_agent and not self._has_last_view  # A controller keeps no whole view of a host.
        self.parts.add(
            TunnelSenderCheck(self.engine, self.switch, vtep, is_new=is_new, declared=config.declared_vteps)
        )
        self._wire_switch(access)
        self._wire_reports()
        if config.self_checks and self.has_agent:
            self._wire_self_checks()
        self.parts.add(Inspection(self))
        for extension in extensions:
            self.parts.add(*extension(self))
        self.engine.gate.on_ready(self.engine.open_gate)
        self.engine.gate.on_open = self._on_view_complete
        self.engine.on_dirty(self._on_dirty, "host")
        self.engine.faults.set_state("view", "waiting for " + ", ".join(sorted(self.engine.gate.awaited)))

    def _wire_view(self, store: Store, last_view: StateCache, *, boot: str, tenure: HostClaim | None) -> None:
        """The view, the store that it comes from, and the host's presence there."""
        config, claim = self.config, None if tenure is None else tenure.claim
        view = RecalledView(config, store, last_view, boot=boot, claim=claim, on_closed=self._on_store_state)
        self.engine, self.store = view.engine, view.store
        self.presence = Presence(
            self.store,
            config.host,
            address=self.vtep.address,
            ttl_s=config.lease_ttl_s,
            stopped_ttl_s=config.stopped_ttl_s,
            faults=self.engine.faults,
            on_name=self._on_host_name_claim,
            tenure=tenure,
        )
        self.engine.gate.wait_for(NAME)
        self._record_of_host = HostRecord(self.engine, self._publish_host)
        self._has_last_view = view.recall()
        self.parts.add(Task(self.engine.run, is_vital=True), view)

    def _wire_replica(self, disk: DiskView | None) -> None:
        """The replica, from which containers start, and which also has the backends that gossip brings."""
        config, engine = self.config, self.engine
        has_gossip = Plane.GOSSIP in config.reach and disk is not None
        self.own = OwnPorts(self.store, config.host, engine.faults, disk, has_gossip=has_gossip)
        self.own.allow_writes(False)
        self.own.containers.allow_writes(False)
        self.own.replica.on_store = self._on_store_state
        if has_gossip:
            engine.on_endpoint = self.own.records.announce
            for endpoint in engine.view.all(Endpoint):
                engine.on_endpoint(endpoint.port, endpoint)
        self.parts.add(self.own)

    def _wire_feeds(self, *, can_have_host_uplink: bool) -> None:
        """The sources of the view: hosts, reach planes, then intent, which decides what planes follow."""
        self._hosts, interest = FollowedHosts(self, may_probe=self.has_agent), Interest()
        planes = ReachPlanes(
            self, self._hosts.living, on_state=self._on_reach_state, on_gone=self._record_of_host.lose
        )
        self.planes = planes.opened
        self.reach = ReachFeed(self.planes.plane, self.engine, interest, has_last_view=self._has_last_view)
        self.intent = IntentFeed(
            self.store,
            self.engine,
            interest,
            self._on_store_state,
            living=self.planes.living,
            reaches=self.vtep.reaches,
            physicals=[uplink.physical for uplink in self.config.bridge_mappings],
            on_strangers=self._report_incompatible_hosts,
            can_have_host_uplink=can_have_host_uplink,
            read_additions=self.store.additions,
            replica=self.own.replica,
        )
        self.parts.add(self._hosts, self.intent, planes, self.reach)

    def _wire_switch(self, access: SwitchAccess) -> None:
        """The switch's database and flows, and the connections that have to be flushed."""
        engine, parts, config = self.engine, self.parts, self.config
        tunnels = TunnelPorts(
            engine,
            address=self.vtep.address,
            at_any_address=self.vtep.has_two_underlays,
            is_local=access.is_local,
            transports=config.transports,
            configured=config.tunnel_ports,
            on_arrival=self._record_of_host.arrive,
        )
        self._database = SwitchDatabase(
            engine,
            parts,
            self.switch,
            access,
            config=config,
            address=self.vtep.address,
            tunnels=tunnels,
            on_bridge=self._announce_host,
        )
        conntrack = Conntrack(engine, access, self.rundir, parts)
        parts.add(
            self._database, FlowProgramming(engine, parts, self.switch, access, portion=config.bundle_flows)
        )
        parts.add(Mappings(engine, conntrack), RemovedBackends(engine, conntrack))
        if access.is_local:
            parts.add(OpenConnections(engine))
        parts.add(PortFinder(engine, self.store), StrayDevices(engine))
        parts.add(Arrivals(engine, self.store), MachineTaps(engine, is_local=access.is_local))

    def _wire_reports(self) -> None:
        """The records that are written under this host's name."""
        engine, store, config = self.engine, self.store, self.config
        self.reporting = Reporting(
            engine,
            store,
            self.planes.plane,
            self._database.problem,
            self.intent.is_group_complete,
            announces_backends=self.own.has_gossip,
        )
        self.own.on_stored = self.reporting.repeat
        self.presence.burst_over = self.own.burst.finished
        self.reporting.statuses.can_wait = self.own.is_unstored
        self.parts.add(
            BarrierReport(engine, self.parts, self.switch, self.rundir, on_confirmed=self.presence.confirm),
            HostFailures(engine, store),
            SnatAddresses(engine, store, physicals={mapping.physical for mapping in config.bridge_mappings}),
            self.reporting,
            self._record_of_host,
            self.presence,
            LateWrites(store, config.host, self._read_own_records),
            StoreAcceptance(
                store,
                config.host,
                open_store=lambda: open_store(config.store),
                ports=lambda: list(engine.view.all(Port)),
                restart=self.restart,
            ),
        )

    def _wire_self_checks(self) -> None:
        """Probes of paths, gateways and gossip. A controller has none, because it would pay for each host."""
        self.parts.add(GatewayProbes(self.engine, self.switch, on_change=self.appear_again))
        self.parts.add(PathProbes(self.engine, self.switch))
        if (gossip := self.planes.gossip) is not None:
            port = self.config.gossip_port
            self.parts.add(UnheardHosts(self.engine, gossip.heard, leased=self._hosts.leased, port=port))

    @cached_property
    def site(self) -> Site:
        """The frontends' access to this host."""
        return Site(
            self.config,
            self.own,
            self.engine,
            self.reporting,
            self.reach,
            self._takes_offloads,
            host_uplink=self.parts.find(HostUplink),
            has_agent=self.has_agent,
            parts=self.parts,
        )

    async def run(self) -> None:
        """Run until `stop` or `restart`. All parts have ended then, and write no records any more."""
        supervisor = Supervisor(self.engine.faults, on_failure=self._on_part_failure, restart=self.restart)
        for caller in (self.engine, self.own.records, self.parts, self.parts.punts):
            caller.on_failure = supervisor.contain
        await supervisor.run(self.parts.as_added, until=self._stopped)

    async def _stopped(self) -> None:
        await self._stop.wait()
        log.info("stopping, traffic goes on", host=self.config.host)

    def stop(self) -> None:
        self._stop.set()

    def restart(self) -> None:
        """Stop, for another driver to begin."""
        self.restarts = True
        self._stop.set()

    # -- events of the parts

    def _on_part_failure(self, reason: str) -> None:
        for part in self.parts.of(ConnectionPart):
            part.stuck(reason)

    def _on_view_complete(self) -> None:
        self.engine.faults.set_state("view", "ok")
        log.info("view complete", ports=self.engine.view.count(Port), flows=len(self.engine.compiler.flows))

    def _report_incompatible_hosts(self, names: Set[str]) -> None:
        """Report the hosts whose encryption is incompatible with this host's."""
        # A rack has no such option: `ReachPlanes` reports it.
        names = {name for name in names if not name.startswith(FOREIGN_HOST)}
        problem = Message(
            f"{some('host', sorted(names))} can't be reached, because option encryption differs from this "
            f"host's {str(self.config.encryption)!r}",
            "set the same value on all hosts"
            + ("" if self.config.encryption is Encryption.OFF else ", and the same mesh_network"),
        )
        if self.rundir is None:
            problem = Message(
                problem.problem,
                f"run 'sh {HOST_FOLDER}/leave.sh' there; then {needs_agent(self.config.host)}",
            )
        self.engine.faults.set_state("encryption", problem if names else "ok")

    def _on_host_name_claim(self, is_ours: bool) -> None:
        """Without its name, the driver changes nothing at the start, and later writes no records."""
        self.parts.notify(Part, lambda part: part.allow_writes(is_ours))
        if is_ours:
            self.engine.gate.mark_complete(NAME)

    def _on_dirty(self, dirty: set[Key]) -> None:
        if Key("host", self.config.host) in dirty:
            self.presence.check_again()

    def _on_store_state(self, reason: str) -> None:
        # An unknown store stays refused, even if a part of the driver still succeeds in reading from it.
        reason = self.store.refusal or reason
        self.engine.faults.set_state("store", reason or "ok")
        was_away, self._is_store_away = self._is_store_away, bool(reason)
        if not reason:
            if was_away:
                self._read_own_records()
            return
        if not self.engine.gate.is_open and self._has_last_view:
            log.warning("store can't be reached, using the state cache", reason=reason)
            if not self.engine.faults.state(NAME):
                # The name was this host's at the last run, and gossip carries endpoints without the store.
                self.reporting.allow_announcements()
            self.engine.gate.mark_complete(*self.engine.gate.awaited - {PORTS, TUNNELS})
        elif not was_away:
            log.warning("store can't be reached, traffic goes on", reason=reason)

    def _read_own_records(self) -> None:
        self.reporting.assert_again()
        self.own.containers.read_again()
        self.presence.check_again()

    def _on_reach_state(self, plane: Plane, state: str) -> None:
        self.engine.faults.set_state(f"reach by {plane}", state)
        if state == "ok":
            self.reporting.assert_again()

    # -- the host's record

    def appear_again(self) -> None:
        """Publish the host's record again, because its machine has changed."""
        if self._leaves_by is not None:
            self._announce_host(*self._leaves_by)

    def _announce_host(self, underlay: Underlay, bridge: BridgeInfo) -> None:
        self._leaves_by = underlay, bridge
        for shaper in self.parts.of(UnderlayPart):
            underlay = shaper.fit_underlay(underlay)
        self.parts.notify(
            UnderlayPart,
            lambda user: user.use_datapath(underlay, is_userspace=bridge.datapath_type == USERSPACE),
        )
        offloads = (OFFLOADS,) if self.config.offload and bridge.datapath_type != USERSPACE else ()
        here = LiveHost(
            name=self.config.host,
            vtep=underlay.address,
            underlay_mtu_bytes=underlay.mtu_bytes,
            transports=self.config.transports,
            datapath=bridge.datapath_type,
            version=__version__,
            commit=build.commit(),
            fast_path="off",
            abilities=(
                *ABILITIES,
                *offloads,
                *(() if Plane.WATCH in self.config.reach else (WITHOUT_WATCH,)),
                *(ability for part in self.parts for ability in part.abilities),
            ),
            uplinks=tuple(sorted({mapping.physical for mapping in self.config.bridge_mappings})),
        )
        for part in self.parts:
            here = part.describe(here)
        self._record_of_host.appear(here)

    def _publish_host(self, here: LiveHost) -> None:
        self.presence.appear(here)
        self.planes.appear(here)

    def _takes_offloads(self) -> bool:
        """Return whether the switch takes packets as endpoints on the same kernel leave them."""
        here = self.engine.view.get(LiveHost, self.config.host)
        return here is not None and (
            here.datapath != USERSPACE or any(part.takes_offloads for part in self.parts)
        )
