"""The reach planes of one host, opened as its options demand."""

from collections.abc import Callable, Mapping

from msgspec.structs import replace

from plait.agent.api.bgp import bgp_calls
from plait.agent.api.calls import Handler
from plait.agent.api.gossip import gossip_calls
from plait.agent.engine import Engine
from plait.agent.feeds.evpn import segments_of
from plait.agent.options.config import Config
from plait.agent.part import Part
from plait.agent.shutdown import host_is_shutting_down
from plait.model.entities import LiveHost
from plait.reach.evpn.segments import Segments
from plait.reach.gossip.options import GossipOptions
from plait.reach.hosts import Living
from plait.reach.opening import Opened, Plane, PlaneOptions, open_reach
from plait.store.api import Store


class ReachPlanes(Part):
    """Runs the `opened` planes, and answers the calls that inspect them."""

    def __init__(self, engine: Engine, opened: Opened) -> None:
        self._engine = engine
        self._opened = opened

    async def run(self) -> None:
        await self._opened.plane.run()

    def handlers(self) -> Mapping[str, Handler]:
        return {**gossip_calls(self._opened.inspect), **bgp_calls(self._engine, self._opened.inspect)}

    def describe(self, here: LiveHost) -> LiveHost:
        return replace(here, public_key=self._opened.public_key)


def open_planes(
    config: Config,
    store: Store,
    engine: Engine,
    *,
    leased: Living,
    address: str,
    at_any_address: bool,
    on_state: Callable[[Plane, str], None],
    on_gone: Callable[[tuple[str, ...]], None],
) -> Opened:
    """Open the planes of the host at the underlay `address`; see `PlaneOptions`."""
    options = PlaneOptions(
        store,
        config.host,
        leased,
        vtep=address,
        on_state=on_state,
        gobgp=config.gobgp,
        segments=segments_of(engine) if Plane.EVPN in config.reach else Segments(),
        on_gone=on_gone,
        refusals=engine.faults.refusals,
        gossip=GossipOptions(
            port=config.gossip_port,
            seeds=config.gossip_seeds,
            bind="0.0.0.0" if at_any_address else "",
            keys_file=config.state_dir / "gossip-keys",
            identity_file=config.state_dir / "gossip-identity",
            grace_s=config.reach_grace_s,
            # By then, a host whose switch answers is known to forward without its agent.
            agent_s=config.lease_ttl_s + (config.host_silence_s if config.unattended_ttl_s else 0),
            rests_s=lambda: 0.0 if host_is_shutting_down() else config.stopped_ttl_s,
        ),
    )
    return open_reach(config.reach, options)
