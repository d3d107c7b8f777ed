"""The parts that answer DNS queries, with settings from the options and the host's resolv.conf(5).

DNS for the endpoints of a host without an agent. The switch punts their queries, as it does DHCP.

query by UDP --PacketIn--> the resolver --ours--> answer --PacketOut--> the endpoint
                                        --not ours--> the host's servers by its relay, else the controller's
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from random import SystemRandom
from time import monotonic
from typing import Any, cast

from plait.agent.driver import Driver
from plait.agent.engine import Engine
from plait.agent.options.config import Config
from plait.agent.part import Addition, Part
from plait.agent.punts.dispatch import Punted, PuntService
from plait.agent.remote_dns import RemoteDns, Servers
from plait.agent.switch.access import SwitchLink
from plait.agent.switch.host_services import HostServicesPlace
from plait.features.dns.feed import EntryFeed
from plait.features.dns.guards import remove_guards
from plait.features.dns.hooks import NameHooks
from plait.features.dns.launcher import socket_of
from plait.features.dns.lookups import NameLookups
from plait.features.dns.outputs import Outputs
from plait.features.dns.resolver.held_queries import Ask, LookupResult
from plait.features.dns.resolver.outside_answers import OpenAddresses
from plait.features.dns.resolver.protocol import Report, ToAgent
from plait.features.dns.resolver.resolver import Resolver, Settings
from plait.features.dns.supervisor import ResolverSupervisor, end_resolver
from plait.features.on_demand.inquiries import Inquiries
from plait.flows.punt import Punt
from plait.net.host_uplink import docker_dns
from plait.runtime.tasks import until_one_ends
from plait.wire.datagram import Datagram, decode_datagram, encode_datagram
from plait.wire.openflow.actions import output
from plait.wire.resolv_conf import ServerOptions

_Asker = tuple[int, Datagram]
"""The port that a query came by, and the query."""


class Dns(Part):
    """The host's resolver, if the options want one, and its counters."""

    def __init__(self, driver: Driver, services: HostServicesPlace | None, inquiries: Inquiries) -> None:
        engine, config = driver.engine, driver.config
        ask = NameLookups(engine, inquiries).answer
        self.hooks = NameHooks()
        self._engine = engine
        self._is_local = driver.has_agent
        self._socket = socket_of(config)
        self.resolver: ResolverSupervisor | InProcessResolver | None = None
        if not driver.has_agent:
            self.resolver = InProcessResolver(engine, driver.switch, config, ask, self.hooks)
            self.resolver.use_servers(driver.parts.find(RemoteDns))
        elif services is not None and config.dns:
            self.resolver = ResolverSupervisor(
                engine,
                namespace=services.place.namespace,
                socket=self._socket,
                settings=partial(settings_of, config),
                log_options=(config.log_level, config.log_format),
                ask=ask,
                hooks=self.hooks,
            )
        self.subparts = () if self.resolver is None else (self.resolver,)

    async def run(self) -> None:
        """End the resolver that an agent with other options may have left behind."""
        if self.resolver is None:
            await end_resolver(self._socket)
            await self._engine.gate.opened()
            await remove_guards(self._engine.view)

    async def leave(self, *, for_good: bool) -> None:
        if for_good:
            await end_resolver(self._socket)
        if for_good and self._is_local:
            await remove_guards(self._engine.view)

    def additions(self) -> Mapping[str, Addition]:
        return {"status": self._add_counters}

    async def _add_counters(self, request: dict[str, Any], answer: dict[str, Any]) -> None:
        report = Report() if self.resolver is None else self.resolver.report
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
    return Settings(zone, config.dns_ttl_s, *docker_dns.servers_of_host(has_docker=config.docker))


class InProcessResolver(Part):
    """One host's resolver. Entries are derived only after the first query, because many hosts have none.

    `ask` returns when the view has the endpoints that the resolver asks for, or False.
    """

    def __init__(
        self,
        engine: Engine,
        switch: SwitchLink,
        config: Config,
        ask: Callable[[Ask], Awaitable[bool]],
        hooks: NameHooks,
    ) -> None:
        self._hooks = hooks
        self._ask = ask
        self._switch = switch
        self._resolver = Resolver(SystemRandom().getrandbits)
        self._config = config
        self._engine = engine
        self._entries: EntryFeed | None = None
        self._is_stale = asyncio.Event()
        self._asked: asyncio.Queue[Ask | OpenAddresses] = asyncio.Queue()
        self._resolver.asking.is_connected = True
        self._resolver.outside.connect()
        self._outputs = Outputs(self._resolver, self._reply, self._receive)
        hooks.on_watch = self._follow_watch
        # Bounded by the resolver's limit of queries under way.
        self._late: asyncio.Queue[tuple[_Asker, bytes]] = asyncio.Queue()

    def use_servers(self, remote: RemoteDns | None) -> None:
        """Ask the host's own servers. None: ask the controller's."""

        def on_servers(servers: Servers | None) -> None:
            config = self._config
            if remote is None or servers is None:
                settings, self._outputs.from_elsewhere = settings_of(config), None
            else:
                settings = Settings(config.dns_zone.lower(), config.dns_ttl_s, *servers)
                self._outputs.from_elsewhere = remote.exchange
            if settings.servers != self._resolver.settings.servers:
                self._resolver.forwarding.cache.clear()
            self._resolver.configure(settings, monotonic())

        on_servers(((), ServerOptions()))
        if remote is not None:
            remote.on_servers = on_servers

    def punts(self) -> Mapping[Punt, PuntService]:
        return {Punt.NAME: self.answer}

    @property
    def report(self) -> Report:
        counts = self._resolver.counts
        return Report(answered=counts.answered, forwarded=counts.forwarded, dropped=counts.dropped)

    def answer(self, punted: Punted) -> bytes | None:
        """Return the answer if it is ready; `run` sends the others. Raises MalformedMessage."""
        query = decode_datagram(punted.frame)
        self._catch_up()
        asker: _Asker = punted.ofport, query
        answer = self._resolver.ask(punted.ofport, query.payload, token=asker, now=monotonic(), by_tcp=False)
        self._outputs.turn()
        return _frame(query, answer) if isinstance(answer, bytes) else None

    async def run(self) -> None:
        """Run for ever."""
        try:
            await until_one_ends(self._send_late(), self._follow(), self._look_up_all())
        finally:
            self._outputs.end()

    async def _send_late(self) -> None:
        while True:
            (ofport, query), answer = await self._late.get()
            await self._switch.put_out(_frame(query, answer), output(ofport))

    async def _follow(self) -> None:
        """Derive entries between queries, too, so that stale ones don't pile up."""
        while True:
            await self._is_stale.wait()
            await self._engine.switch_idle()
            self._is_stale.clear()
            self._catch_up()
            self._outputs.turn()

    async def _look_up_all(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            while True:
                asked = await self._asked.get()
                work = self._look_up(asked) if isinstance(asked, Ask) else self._open(asked)
                tasks.create_task(work, name="question of the resolver")

    async def _look_up(self, ask: Ask) -> None:
        is_whole = await self._ask(ask)
        self._catch_up()
        self._resolver.answered(LookupResult(ask.number, is_whole), monotonic())
        self._outputs.turn()

    async def _open(self, request: OpenAddresses) -> None:
        if (result := await self._hooks.open(request)) is not None:
            self._resolver.outside.opened(result)
            self._outputs.turn()

    def _receive(self, message: ToAgent) -> None:
        if isinstance(message, Ask | OpenAddresses):
            self._asked.put_nowait(message)
        else:
            self._hooks.notify(message)

    def _follow_watch(self) -> None:
        self._resolver.outside.watch(is_on=self._hooks.is_watched)
        self._outputs.turn()

    def _catch_up(self) -> None:
        if self._entries is None:
            self._entries = EntryFeed(self._engine, self._is_stale.set)
            self._entries.mark_all_stale()
        while self._entries.is_stale:
            self._resolver.apply(self._entries.changes())

    def _reply(self, token: object, answer: bytes) -> None:
        self._late.put_nowait((cast("_Asker", token), answer))


def _frame(query: Datagram, answer: bytes) -> bytes:
    macs, addresses = (query.destination_mac, query.source_mac), (query.destination, query.source)
    return encode_datagram(Datagram(*macs, *addresses, query.destination_port, query.source_port, answer))
