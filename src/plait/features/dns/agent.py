"""The parts that answer DNS queries, with settings from the options and the host's resolv.conf(5)."""

from collections.abc import Mapping
from functools import partial
from typing import Any

from plait.agent.driver import Driver
from plait.agent.options.config import Config
from plait.agent.part import Addition, Part
from plait.agent.switch.host_services import HostServicesPlace
from plait.features.dns.feed import NameLookups
from plait.features.dns.in_process import InProcessResolver
from plait.features.dns.launcher import socket_of
from plait.features.dns.resolver.protocol import Report
from plait.features.dns.resolver.resolver import Settings
from plait.features.dns.supervisor import ResolverSupervisor, end_resolver
from plait.features.on_demand.inquiries import Inquiries
from plait.net import host_dns


def parts(driver: Driver) -> list[Part]:
    """Return DNS for a host with or without an agent."""
    return [Dns(driver)]


class Dns(Part):
    """The host's resolver, if the options want one, and its counters."""

    def __init__(self, driver: Driver) -> None:
        engine, config, services = driver.engine, driver.config, driver.parts.find(HostServicesPlace)
        ask = NameLookups(engine, driver.parts.get(Inquiries)).answer
        self._socket = socket_of(config)
        self._resolver: ResolverSupervisor | InProcessResolver | None = None
        if driver.rundir is None:
            self._resolver = InProcessResolver(engine, driver.switch, settings_of(config), ask)
        elif services is not None and config.dns:
            self._resolver = ResolverSupervisor(
                engine,
                namespace=services.place.namespace,
                socket=self._socket,
                settings=partial(settings_of, config),
                log_options=("--log-level", config.log_level, "--log-format", config.log_format),
                ask=ask,
            )
        self.subparts = () if self._resolver is None else (self._resolver,)

    async def run(self) -> None:
        """End the resolver that an agent with other options may have left behind."""
        if self._resolver is None:
            await end_resolver(self._socket)

    async def leave(self, *, for_good: bool) -> None:
        if for_good:
            await end_resolver(self._socket)

    def additions(self) -> Mapping[str, Addition]:
        return {"status": self._add_counters}

    async def _add_counters(self, request: dict[str, Any], answer: dict[str, Any]) -> None:
        report = Report() if self._resolver is None else self._resolver.report
        answer.update(
            questions_answered=report.answered,
            questions_forwarded=report.forwarded,
            questions_dropped=report.dropped,
        )


def settings_of(config: Config) -> Settings:
    """Return the resolver's settings. They are read each time, because the host's servers may change."""
    zone = config.dns_zone.lower()
    if config.dns_upstreams:
        return Settings(zone, config.dns_ttl_s, config.dns_upstreams)
    return Settings(zone, config.dns_ttl_s, *host_dns.of_host())
