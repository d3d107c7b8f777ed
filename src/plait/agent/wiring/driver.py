"""The driver of one switch: all parts that work from anywhere, by the store, OVSDB and OpenFlow.

The driver starts from its state cache (the last view), and then reads the store. The gate opens when intent,
reach and the switch's ports are complete; a store that can't be reached, or is not the one that the last view
came from (`feeds/known_store.py`), is replaced by the last view. When the driver stops, the switch keeps
forwarding.
"""

import asyncio
from collections.abc import Callable, Mapping, Set
from functools import partial

import structlog

from plait import __version__
from plait.agent.api.bgp import bgp_calls
from plait.agent.api.calls import Handler
from plait.agent.api.gossip import gossip_calls
from plait.agent.api.inspection import Inspection
from plait.agent.ask.wiring import Ask
from plait.agent.feeds.intent import IntentFeed
from plait.agent.feeds.late_writes import LateWrites
from plait.agent.feeds.reach import ReachFeed
from plait.agent.feeds.store_acceptance import StoreAcceptance
from plait.agent.frontend import MakeFrontends, Runs, Site, no_frontends
from plait.agent.health.gateways import GatewayProbes
from plait.agent.health.gossip import UnheardHosts
from plait.agent.health.members import MemberProbes
from plait.agent.health.paths import PathProbes
from plait.agent.mesh.entry import Entered
from plait.agent.metrics.host import HostMetrics
from plait.agent.observe.observations import Observations
from plait.agent.options.config import Config
from plait.agent.options.switch import Datapath
from plait.agent.punts.wiring import PacketServices
from plait.agent.report.barriers import BarrierReport
from plait.agent.report.deaths import Deaths
from plait.agent.report.exits import Exits
from plait.agent.report.host_record import HostRecord
from plait.agent.report.ports import Reporting
from plait.agent.report.presence import NAME, Presence, Tenure
from plait.agent.shares.floods import Floods
from plait.agent.shares.restraints import Restraints
from plait.agent.switch.access import SwitchAccess
from plait.agent.switch.conntrack import Conntrack
from plait.agent.switch.database import SOURCE as PORTS
from plait.agent.switch.database import SwitchDatabase
from plait.agent.switch.flows import FlowProgramming
from plait.agent.switch.mappings import Mappings
from plait.agent.switch.peers import Peers
from plait.agent.switch.removed_backends import RemovedBackends
from plait.agent.switch.tunnel_ports import SOURCE as TUNNELS
from plait.agent.switch.tunnel_ports import TunnelPorts
from plait.agent.wiring.hosts import FollowedHosts
from plait.agent.wiring.machine import Machine
from plait.agent.wiring.planes import open_planes
from plait.agent.wiring.recall import LastView, RecalledView
from plait.flows.punt import Punt
from plait.intent.errors import some
from plait.model.chains import CHAINS
from plait.model.entities import CONFIRMS, DISABLES, LiveHost, Port
from plait.model.mirrors import MIRRORS
from plait.model.observation import OBSERVES
from plait.model.routers import ROUTES_MULTICAST
from plait.model.tunnels import ANSWERS_PROBES, RETURNS_ECHOES
from plait.model.view.records import Key
from plait.net.vswitch import BridgeInfo, Underlay, UplinkPort
from plait.net.vswitch.types import USERSPACE
from plait.reach.api import Interest
from plait.reach.opening import Plane
from plait.store.api import Store
from plait.store.open import open_store

log = structlog.get_logger("plait.agent")

_ABILITIES = DISABLES, CONFIRMS, OBSERVES, CHAINS, ROUTES_MULTICAST, MIRRORS, ANSWERS_PROBES, RETURNS_ECHOES


class Driver:
    """Drives the switch of the host at the underlay `address`; with the `frontends` that are built on it.

    store --> KnownStore --> IntentFeed --+              +--> FlowProgramming --> flows, groups, meters
    reach planes ----------> ReachFeed ---+--> engine ---+          |
    OVSDB <-----------> SwitchDatabase ---+              |          +--confirmed--> Reporting --> store, reach
                                                         +--> the last view

    PacketServices  answer packets that the switch hands to FlowProgramming
    Ask             reads single endpoints when packets wait for them, in networks that are marked so
    Floods          throttles ports that send the agent too much
    Presence        keeps the host alive in the store, and shows the state of each part in `plait status`
    Machine         does all that takes more than OVSDB and OpenFlow

    `machine` is called once `engine`, `store`, `presence`, `packets` and `floods` exist. `boot`: see
    `RecalledView`. `tenure`: that of the controller that runs this driver.
    """

    def __init__(
        self,
        config: Config,
        store: Store,
        *,
        address: str,
        access: SwitchAccess,
        last_view: LastView,
        boot: str,
        machine: Callable[["Driver"], Machine],
        frontends: MakeFrontends = no_frontends,
        mesh: Entered | None = None,
        tenure: Tenure | None = None,
    ) -> None:
        self.config = config
        self.address = address
        self.restarts = False
        """Whether it has stopped because another driver has to begin."""
        self._entered = mesh
        self._has_two_underlays = mesh is not None and mesh.accepts_plain
        self._stop = asyncio.Event()
        self._is_store_away = False
        self._leaves_by: tuple[Underlay, BridgeInfo] | None = None
        self._wire_view(store, last_view, boot=boot, tenure=tenure)
        self._wire_feeds(tenure)
        self.packets = PacketServices(
            self.engine,
            config.direct_link,
            partial(self.presence.component, "direct"),
            config.multicast_query_s,
            self.ask.inquiries.ask_first,
        )
        self.packets.on_echo = self._hosts.echoes.receive
        self.packets.punts.on_paused = self.ask.packets.hold
        self.packets.punts.serve(Punt.HINT, self.ask.hints.receive)
        self.restraints = Restraints(self.engine)
        self.floods = Floods(self.engine, self.restraints, config.flood_percent / 100)
        self.packets.punts.on_punt = self.floods.count
        self._machine = machine(self)
        self._wire_database(access)
        self._wire_flows(access)
        self._wire_reports()
        self._self_checks = self._wire_self_checks() if config.self_checks and tenure is None else ()
        self._wire_questions(frontends)
        self.engine.gate.on_ready(self.engine.open_gate)
        self.engine.gate.on_open(self._opened)
        self.engine.on_dirty(self._on_dirty, endpoints=False)
        self.presence.component("view", "waiting for " + ", ".join(sorted(self.engine.gate.awaited)))

    def _wire_view(self, store: Store, last_view: LastView, *, boot: str, tenure: Tenure | None) -> None:
        """The view, the store that it comes from, and the host's presence there."""
        config = self.config
        view = self._view = RecalledView(
            config,
            store,
            last_view,
            boot=boot,
            claim=None if tenure is None else tenure.claim,
            on_saved=lambda state: self.presence.component("disk", state),
            on_closed=self._store_state,
        )
        self.engine, self.store = view.engine, view.store
        self._store_acceptance = StoreAcceptance(
            self.store,
            config.host,
            open_store=lambda: open_store(config.store),
            ports=lambda: list(self.engine.view.all(Port)),
            restart=self.restart,
        )
        self.presence = Presence(
            self.store,
            config.host,
            address=self.address,
            ttl_s=config.lease_ttl_s,
            stopped_ttl_s=config.stopped_ttl_s,
            on_name=self._name,
            tenure=tenure,
        )
        self.engine.faults.on_change = self.presence.report
        self.engine.gate.wait_for(NAME)
        self._record_of_host = HostRecord(self.engine, self._publish_host)
        self._has_last_view = view.recall()

    def _wire_feeds(self, tenure: Tenure | None) -> None:
        """The sources of the view: hosts, reach planes, then intent, which decides what planes follow."""
        self._hosts = FollowedHosts(
            self.config,
            self.store,
            self.engine.view,
            may_probe=tenure is None,
            switch=lambda: self.programming.connection,
            reaches=lambda host: self._intent.reaches(host),
            testify=self.presence.testify,
            refusals=self.engine.faults.refusals("hosts"),
        )
        interest = Interest()
        reach = self._opened_reach = open_planes(
            self.config,
            self.store,
            self.engine,
            leased=self._hosts.living,
            address=self.address,
            at_any_address=self._has_two_underlays,
            on_state=self._reach_state,
            on_gone=self._record_of_host.lose,
        )
        self._reach = ReachFeed(reach.plane, self.engine, interest, has_last_view=self._has_last_view)
        self.ask = Ask(
            self.engine,
            self.store,
            self._reach,
            self.config,
            switch=lambda: self.programming.connection,
            put_out=lambda frame, actions: self.packets.outlet.put_out(frame, actions),
        )
        self._intent = IntentFeed(
            self.store,
            self.engine,
            interest,
            self._store_state,
            living=reach.living,
            reaches=None if self._entered is None else self._entered.reaches,
            on_strangers=self._report_strangers,
            asked=self.ask.networks.wanted,
            can_have_host_uplink=tenure is None,
        )

    def _wire_database(self, access: SwitchAccess) -> None:
        """The switch's database: bridge, tunnels, ports."""
        config, machine = self.config, self._machine
        peers = Peers(self.engine, interval_ms=config.bfd_interval_ms)
        tunnels = TunnelPorts(
            self.engine,
            address=self.address,
            at_any_address=self._has_two_underlays,
            is_local=access.is_local,
            transports=config.transports,
            configured=config.tunnel_ports,
            on_state=partial(self.presence.component, "tunnels"),
            on_arrival=self._record_of_host.arrive,
        )
        self._switch_database = SwitchDatabase(
            self.engine,
            access,
            bridge=config.bridge,
            datapath=None if config.datapath is Datapath.AUTO else config.datapath,
            underlay_address=self.address,
            tunnels=tunnels,
            port_io=config.port_io,
            on_state=partial(self.presence.component, "switch database"),
            on_underlay=self._appear,
            on_stuck=machine.stuck,
            uplinks=tuple(UplinkPort(each.physical, each.bridge) for each in config.bridge_mappings),
            on_uplinks=partial(self.presence.component, "uplinks"),
            on_uplink_devices=machine.use_uplinks,
            on_port_devices=machine.use_ports,
            services=machine.services,
            has_names=config.dns,
            metadata=config.metadata_addresses,
            peers=peers,
            switch=lambda: self.programming.connection,
            junctions=machine.junctions,
            mesh=machine.mesh,
            host_uplink=machine.host_uplink,
        )

    def _wire_flows(self, access: SwitchAccess) -> None:
        """The switch's flows, packets that they can't answer, and connections that have to be forgotten."""
        self.programming = FlowProgramming(
            self.engine,
            self.packets,
            access,
            portion=self.config.bundle_flows,
            on_state=self._switch_state,
            on_confirmed=self._confirmed,
            on_stuck=self._machine.stuck,
            prepare=self._machine.prepare,
            recall=self.ask.recall,
        )
        conntrack = Conntrack(self.engine, access, self._machine.connections_deleted)
        self._mappings = Mappings(self.engine, conntrack)
        self._removed_backends = RemovedBackends(self.engine, conntrack)

    def _wire_reports(self) -> None:
        """The records that are written under this host's name."""
        self._exits = Exits(
            self.engine,
            self.store,
            physicals={each.physical for each in self.config.bridge_mappings},
            on_state=partial(self.presence.component, "addresses outside"),
        )
        self._reporting = Reporting(
            self.engine,
            self.store,
            self._opened_reach.plane,
            self._switch_database,
            self._intent.is_group_complete,
        )
        self._late_writes = LateWrites(self.store, self.config.host, self._read_own_records)
        self.barriers = BarrierReport(
            self.engine,
            self._machine.rundir,
            is_switch_ready=lambda: (
                self.programming.connection is not None and not self._machine.are_cached_behind
            ),
            on_confirmed=self.presence.confirm,
        )
        self._deaths = Deaths(self.engine, self.store)
        self._probes = MemberProbes(
            self.engine, self.store, self.packets.outlet.put_out, switch=lambda: self.programming.connection
        )
        self.packets.punts.serve(Punt.PROBE, self._probes.receive)

    def _wire_self_checks(self) -> tuple[Runs, ...]:
        """Probes of paths, gateways and gossip. A controller has none, because it would pay for each host."""
        engine, packets = self.engine, self.packets
        gateways = GatewayProbes(
            engine, packets.outlet.put_out, lambda: packets.outlet.connection is not None
        )
        paths = PathProbes(engine, lambda: self.programming.connection)
        packets.on_neighbour, packets.on_path_echo = gateways.receive, paths.receive
        if (gossip := self._opened_reach.inspect.get("gossip")) is None:
            return gateways, paths
        return (
            gateways,
            paths,
            UnheardHosts(engine, gossip, leased=self._hosts.leased, port=self.config.gossip_port),
        )

    def _wire_questions(self, frontends: MakeFrontends) -> None:
        """Wire the requests of observers (through the store), of commands (by socket) and of frontends."""
        machine = self._machine
        self._observations = Observations(
            self.engine,
            self.store,
            switch=lambda: self.programming.connection,
            are_cached_behind=lambda: machine.are_cached_behind,
        )
        self.packets.punts.on_sample = self._observations.receive
        self._inspection = Inspection(
            self.engine,
            self.programming,
            self._reporting,
            self.presence,
            bridge=self.config.bridge,
            machine=machine,
        )
        self.metrics = HostMetrics(
            self.engine,
            status=self._inspection.status,
            statuses=self._reporting.statuses,
            presence=self.presence,
            durations=self.store.durations,
            switch=lambda: self.programming.connection,
            gossip=self._opened_reach.inspect.get("gossip"),
            rundir=machine.rundir,
            budgets=machine.budgets,
        )
        self._frontends = frontends(
            Site(
                self.config,
                self.store,
                self.engine,
                self._reporting,
                self.presence.component,
                self._reach,
                self._takes_offloads,
                host_uplink=machine.host_uplink,
            )
        )

    def handlers(self) -> Mapping[str, Handler]:
        """Return the calls that the host's socket answers."""
        inspect = self._opened_reach.inspect
        return {
            **self._inspection.handlers(),
            "metrics": self.metrics.answer,
            **self._frontends.handlers,
            **gossip_calls(inspect),
            **bgp_calls(self.engine, inspect),
            **self._machine.handlers(),
            "asked": self.ask.report,
        }

    async def run(self) -> None:
        """Run until `stop` or `restart`. All parts have ended then, and write no records any more."""
        async with asyncio.TaskGroup() as root:
            tasks = [root.create_task(part.run()) for part in self._parts()]
            await self._stop.wait()
            log.info("stopping, traffic goes on", host=self.config.host)
            for task in tasks:
                task.cancel()

    def stop(self) -> None:
        self._stop.set()

    def restart(self) -> None:
        """Stop, for another driver to begin."""
        self.restarts = True
        self._stop.set()

    def _parts(self) -> tuple[Runs, ...]:
        return (
            self.engine,
            self._view,
            *self._hosts.parts,
            self._intent,
            self._opened_reach.plane,
            self._reach,
            *self.ask.parts,
            self._switch_database,
            self.programming,
            self.barriers,
            self._mappings,
            self._removed_backends,
            self._deaths,
            self._probes,
            *self._self_checks,
            self._observations,
            *self.packets.parts,
            self.floods,
            self._exits,
            self._reporting,
            self.presence,
            self._late_writes,
            self._store_acceptance,
            *self._machine.parts(),
            *self._frontends.parts,
        )

    # -- events of the parts

    def _opened(self) -> None:
        self.presence.component("view", "ok")
        log.info("view complete", ports=self.engine.view.count(Port), flows=len(self.engine.compiler.flows))

    def _report_strangers(self, names: Set[str]) -> None:
        """Report the hosts whose encryption is incompatible with this host's."""
        problem = (
            f"{some('host', sorted(names))} can't be reached, because option encryption differs from this "
            f"host's {str(self.config.encryption)!r}: set the same value on all hosts"
            + (", and the same mesh_network" if self._entered else "")
        )
        self.presence.component("encryption", problem if names else "ok")

    def _name(self, is_ours: bool) -> None:
        """Without its name, the driver changes nothing at the start, and later writes no records."""
        self._reporting.allow_reports(is_ours)
        self._probes.verdicts.allow_writes(is_ours)
        self._machine.allow_writes(is_ours)
        if is_ours:
            self.engine.gate.mark_complete(NAME)

    def _on_dirty(self, dirty: set[Key]) -> None:
        if Key("host", self.config.host) in dirty:
            self.presence.check_again()

    def _store_state(self, reason: str) -> None:
        # An unknown store stays refused, even if a part of the driver still succeeds in reading from it.
        reason = self.store.refusal or reason
        self.presence.component("store", reason or "ok")
        was_away, self._is_store_away = self._is_store_away, bool(reason)
        if not reason:
            if was_away:
                self._read_own_records()
            return
        if not self.engine.gate.is_open and self._has_last_view:
            log.warning("store can't be reached, going on with the last view", reason=reason)
            if NAME not in self.presence.components:
                # The name was this host's at the last run, and gossip carries endpoints without the store.
                self._reporting.allow_announcements()
            self.engine.gate.mark_complete(*self.engine.gate.awaited - {PORTS, TUNNELS})
        elif not was_away:
            log.warning("store can't be reached, traffic goes on", reason=reason)

    def _read_own_records(self) -> None:
        self._reporting.assert_again()
        self.presence.check_again()

    def _reach_state(self, plane: Plane, state: str) -> None:
        self.presence.component(f"reach by {plane}", state)
        if state == "ok":
            self._reporting.assert_again()

    def _switch_state(self, state: str) -> None:
        self.presence.component("switch flows", state)
        is_served = self.programming.connection is not None
        self._reporting.switch_ready(is_served)
        if is_served:
            # A refused flow is only reported: all others are in force.
            counts = f"{len(self.engine.compiler.flows)} flows, {self.engine.view.count(Port)} ports"
            self._machine.serving(counts if state == "ok" else f"{counts}; {state}")

    def _confirmed(self) -> None:
        self.ask.packets.confirmed()  # It only wakes tasks, which then run before those of other parts.
        # First, so that other parts learn only of changes that apply to all packets.
        self._machine.confirmed()
        self._reporting.switch_ready(True)
        self._reporting.confirmed()
        self._record_of_host.confirmed()
        self.packets.confirmed()
        self._mappings.confirmed()
        self._removed_backends.confirmed()
        self.barriers.check()

    # -- the host's record

    def appear_again(self) -> None:
        """Publish the host's record again, because its machine has changed."""
        if self._leaves_by is not None:
            self._appear(*self._leaves_by)

    def _appear(self, underlay: Underlay, bridge: BridgeInfo) -> None:
        self._leaves_by = underlay, bridge
        here = LiveHost(
            name=self.config.host,
            vtep=underlay.address,
            underlay_mtu_bytes=underlay.mtu_bytes,
            transports=self.config.transports,
            datapath=bridge.datapath_type,
            version=__version__,
            public_key=self._opened_reach.public_key,
            abilities=(*_ABILITIES, *self._hosts.abilities, *self.ask.abilities, *self._frontends.abilities),
            direct=self.config.direct_link,
            uplinks=tuple(sorted({each.physical for each in self.config.bridge_mappings})),
        )
        self._record_of_host.appear(self._machine.appear(here, underlay))

    def _publish_host(self, here: LiveHost) -> None:
        self.presence.appear(here)
        self._opened_reach.appear(here)

    def _takes_offloads(self) -> bool:
        """Return whether the switch takes packets as endpoints on the same kernel leave them."""
        here = self.engine.view.get(LiveHost, self.config.host)
        return here is not None and (here.datapath != USERSPACE or self._machine.has_fast_path)
