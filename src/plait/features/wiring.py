"""The features' parts for the driver of an agent or of a controller."""

from collections.abc import Iterable, Iterator

from plait.agent.driver import Driver, Extension
from plait.agent.first_use import OnFirstCall
from plait.agent.part import Part
from plait.agent.punts.learning import Learning
from plait.agent.switch.datapath import SwitchSockets
from plait.agent.switch.host_services import HostServicesPlace
from plait.features import PARTS, Hook
from plait.features.dns.agent import Dns
from plait.features.dns.supervisor import ResolverSupervisor
from plait.features.domains.agent import DomainRules
from plait.features.encryption.agent import Migration
from plait.features.encryption.membership import MeshVtep
from plait.features.encryption.mesh import Mesh
from plait.features.fastpath.agent import FastPath
from plait.features.observe.agent import Observations
from plait.features.on_demand.agent import OnDemandLookup
from plait.features.port_limits.agent import ConnectionLimits
from plait.features.port_limits.frames import FrameGuards
from plait.features.port_limits.throttling import FloodDetector, ThrottledPorts, ThrottlingReport
from plait.features.suggest.agent import DropReport
from plait.model.underlay.direct import DirectConnection
from plait.model.view.records import DirectHere

FEATURE_PARTS: Hook[Extension] = Hook(PARTS)


def core_parts(driver: Driver) -> Iterator[Part]:
    """Yield the parts that build on each other, in the order of their start."""
    engine, config, switch, punts = driver.engine, driver.config, driver.switch, driver.parts.punts
    # A controller has neither of these, because its switch is on another machine.
    services, sockets = driver.parts.find(HostServicesPlace), driver.parts.find(SwitchSockets)

    if isinstance(driver.vtep, MeshVtep):
        yield (mesh := Mesh(driver, driver.vtep))
        yield Migration(driver, driver.vtep, mesh)
    yield from _direct_parts(driver)

    yield (lookup := OnDemandLookup(engine, driver.store, driver.reach, config, switch))
    driver.intent.unwatched, punts.on_paused = lookup.networks.wanted, lookup.packets.hold
    driver.parts.get(Learning).ask_first = lookup.inquiries.ask_first
    yield (dns := Dns(driver, services, lookup.inquiries))
    yield DomainRules(driver, dns)
    if (drops := driver.parts.find(DropReport)) is not None:
        dns.hooks.on_refused.append(drops.receive_refusal)

    throttled, guards = ThrottledPorts(engine), None
    if sockets is not None:
        yield (fast_path := FastPath(driver, sockets))
        yield (guards := FrameGuards(driver, fast_path.links, sockets))
        yield ConnectionLimits(engine, throttled, config)
    yield (floods := FloodDetector(engine, throttled, config.flood_percent / 100))
    yield ThrottlingReport(engine.view, switch)
    punts.on_punt = floods.count
    if isinstance(dns.resolver, ResolverSupervisor):
        dns.resolver.on_queries = floods.count_queries

    yield (observations := Observations(engine, driver.store, switch, dns.hooks))
    punts.on_sample = observations.receive
    yield from _metrics_parts(driver, guards)


def _direct_parts(driver: Driver) -> Iterator[Part]:
    engine, link, switch = driver.engine, driver.config.direct_link, driver.switch
    if link is None and not (engine.view.count(DirectHere) or engine.view.count(DirectConnection)):
        return
    from plait.features.direct.agent import LinkPresence, NumberedConnections
    from plait.features.direct.probes import DirectProbes

    # Without a direct link, these two remove what the state cache has of a former one.
    yield LinkPresence(engine, link, switch.put_out)
    yield NumberedConnections(engine, switch.put_out, switch.flows_with, is_wanted=link is not None)
    if link is not None:
        yield DirectProbes(engine, switch)


def _metrics_parts(driver: Driver, guards: FrameGuards | None) -> Iterable[Part]:
    def create() -> list[Part]:
        from plait.features.metrics.agent import metrics_parts

        return list(metrics_parts(driver, guards))

    return create() if driver.config.metrics_address else [OnFirstCall("metrics", lambda: create()[0])]


EXTENSIONS: tuple[Extension, ...] = (*FEATURE_PARTS, core_parts)
