"""The reach planes of one host, opened as its options demand."""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from msgspec import to_builtins
from msgspec.structs import replace

from plait.agent.api.calls import Handler, NotNow
from plait.agent.health.hosts import FollowedHosts
from plait.agent.part import Part
from plait.model.codec import encode
from plait.model.entities import Endpoint, LiveHost, Network, Port
from plait.model.health import fault_kinds
from plait.model.messages import Message
from plait.model.routing.routers import Router
from plait.model.routing.topology import span
from plait.model.underlay.mesh import Encryption
from plait.model.view.records import RemotePrefix
from plait.net.processes import programs
from plait.reach.api import ReachUnavailable, is_foreign
from plait.reach.evpn.segments import Segments
from plait.reach.gossip.options import GossipOptions
from plait.reach.hosts import Living
from plait.reach.opening import Plane, PlaneOptions, open_reach

if TYPE_CHECKING:
    from plait.agent.driver import Driver

_NO_GOSSIP = Message("this host does not gossip", "add gossip to its agent's option reach")
NO_BGP = Message("this host does not run BGP", "'plait bgp add' gives it a neighbor")


class ReachPlanes(Part):
    """Opens and runs the planes (`PlaneOptions`), and answers `plait gossip` and `plait bgp`."""

    is_vital = True

    def __init__(
        self,
        driver: "Driver",
        leased: Living,
        *,
        on_state: Callable[[Plane, str], None],
        on_gone: Callable[[tuple[str, ...]], None],
    ) -> None:
        engine, config = driver.engine, driver.config
        self.is_leaving: Callable[[], bool] = lambda: False
        """Whether the host leaves its cluster, so that others must not keep it as they keep a stopped one."""
        segments = Segments()
        if Plane.EVPN in config.reach:
            from plait.agent.evpn_segments import segments_of

            segments = segments_of(engine)
        options = PlaneOptions(
            driver.store,
            config.host,
            leased,
            vtep=driver.vtep.address,
            on_state=on_state,
            gobgp=config.gobgp,
            segments=segments,
            on_gone=on_gone,
            refusals=engine.faults.refusals,
            on_cut=lambda faults: engine.faults.set("cut announcements", *faults),
            is_unstored=driver.own.is_unstored,
            own_ports=lambda: [(port.network, port.id) for port in engine.view.all(Port)],
            gossip=GossipOptions(
                port=config.gossip_port,
                seeds=config.gossip_seeds,
                bind="0.0.0.0" if driver.vtep.has_two_underlays else "",
                keys_file=config.state_dir / "gossip-keys",
                identity_file=config.state_dir / "gossip-identity",
                grace_s=config.reach_grace_s,
                # By then, a host whose switch answers is known to forward without its agent.
                agent_s=config.lease_ttl_s + (config.host_silence_s if config.unattended_ttl_s else 0),
                rests_s=lambda: 0.0 if self.is_leaving() or host_is_shutting_down() else config.stopped_ttl_s,
                outlast=lambda host: driver.parts.get(FollowedHosts).outlast(host),
            ),
        )
        self.opened = open_reach(config.reach, options)
        self._view = engine.view
        if Plane.EVPN in config.reach and config.encryption is not Encryption.OFF:
            engine.faults.set("evpn", fault_kinds.EVPN_ENCRYPTED())

    async def run(self) -> None:
        await self.opened.plane.run()

    def describe(self, here: LiveHost) -> LiveHost:
        return replace(here, public_key=self.opened.public_key)

    def handlers(self) -> Mapping[str, Handler]:
        return {
            "gossip": lambda request: self._inspect_plane("gossip", _NO_GOSSIP),
            "bgp_neighbours": lambda request: self._inspect_plane("bgp neighbours", NO_BGP),
            "bgp_routes": self._bgp_routes,
            "bgp_strangers": self._bgp_only_endpoints,
        }

    async def _inspect_plane(self, what: str, without_plane: str) -> Any:
        if what not in self.opened.inspect:
            raise NotNow(without_plane)
        try:
            return await self.opened.inspect[what]()
        except ReachUnavailable as error:
            raise NotNow(str(error)) from None

    async def _bgp_routes(self, request: dict[str, Any]) -> object:
        rows = await self._inspect_plane("bgp routes", NO_BGP)
        for row in rows:
            id = row["network"] or ""
            importer = self._view.get(Network, id) or self._view.get(Router, id)
            row["network"] = row["network"] if importer is None else importer.name
        return rows

    async def _bgp_only_endpoints(self, request: dict[str, Any]) -> object:
        """Return endpoints with `address` that only BGP knows, with their hosts, and learned prefixes."""
        wanted = span(str(request.get("address")))
        endpoints = [
            {"endpoint": encode(endpoint).decode(), "host": encode(host).decode()}
            for endpoint in self._view.all(Endpoint)
            if is_foreign(endpoint) and request.get("address") in endpoint.ips
            if (host := self._view.get(LiveHost, endpoint.host)) is not None
        ]
        learned = [remote for remote in self._view.all(RemotePrefix) if span(remote.prefix).covers(wanted)]
        return {"endpoints": endpoints, "prefixes": to_builtins(learned)}


def host_is_shutting_down() -> bool:
    """Whether systemd is stopping the machine (systemctl(1), is-system-running); False without systemd."""
    try:
        state = programs.run("systemctl", "is-system-running", timeout_s=2)
    except OSError:
        return False
    return state.stdout.strip() == "stopping"
