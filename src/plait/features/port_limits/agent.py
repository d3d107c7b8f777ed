"""The parts that limit ports. A host without an agent has only the throttling of floods."""

from collections.abc import Iterator

from plait.agent.driver import Driver
from plait.agent.part import Part
from plait.features.dns.supervisor import ResolverSupervisor
from plait.features.fastpath.agent import FastPath
from plait.features.port_limits.connections import ConnectionLimits
from plait.features.port_limits.frames import FrameGuards
from plait.features.port_limits.throttling import FloodDetector, ThrottledPorts, ThrottlingReport


def parts(driver: Driver) -> Iterator[Part]:
    """Yield the limits, and connect them to the packets and queries that they count."""
    throttled = ThrottledPorts(driver.engine)
    yield (floods := FloodDetector(driver.engine, throttled, driver.config.flood_percent / 100))
    yield ThrottlingReport(driver.engine.view, driver.switch)
    driver.parts.punts.on_punt = floods.count
    if (resolver := driver.parts.find(ResolverSupervisor)) is not None:
        resolver.on_queries = floods.count_queries
    if (fast_path := driver.parts.find(FastPath)) is not None:
        yield FrameGuards(driver, fast_path.links)
        yield ConnectionLimits(driver.engine, throttled, driver.config)
