"""The parts that limit ports. A host without an agent has only the throttling of floods."""

from collections.abc import Iterator

from plait.agent.part import Part
from plait.agent.wiring.driver import Driver
from plait.features.dns.supervisor import ResolverSupervisor
from plait.features.fastpath.agent import FastPath
from plait.features.port_limits.connections import ConnectionLimits
from plait.features.port_limits.frames import Guards
from plait.features.port_limits.throttling import Floods, ThrottledPorts, ThrottlingReport


def parts(driver: Driver) -> Iterator[Part]:
    """Yield the limits, and connect them to the packets and queries that they count."""
    throttled = ThrottledPorts(driver.engine)
    yield (floods := Floods(driver.engine, throttled, driver.config.flood_percent / 100))
    yield ThrottlingReport(driver.engine.view, driver.switch)
    driver.parts.punts.on_punt = floods.count
    for resolver in driver.parts.of_type(ResolverSupervisor):
        resolver.on_queries = floods.count_queries
    for fast_path in driver.parts.of_type(FastPath):
        yield Guards(driver, fast_path.links)
        yield ConnectionLimits(driver.engine, throttled, driver.config)
