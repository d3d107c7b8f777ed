"""Requests of connectivity tests from the store, and this host's reports back into it.

    cluster/test/<id> --> two endpoints in private namespaces --checks--> observed/<host>/<id>

Rule 1: without a request there is no timer and no lease: only the watch of an empty prefix.
Rule 2: a host takes part in one test at a time, probes once, and sends only from the test's own endpoints.
Rule 3: its part ends with the request, when the store is unavailable, and after `LIFETIME_S`. If the agent
dies, the kernel removes the endpoints, and the next agent their ports.
"""

import asyncio
import random
import socket
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, closing

import structlog

from plait.agent.frontend import Site
from plait.agent.part import Part
from plait.frontends.attachment_spec import Attached, AttachmentSpec, Veth
from plait.frontends.attachments import REFUSALS, TROUBLE, Attachments
from plait.intent import Intent, PortSpec
from plait.intent.connectivity import leftovers, read_ways, remove_leftovers
from plait.model.checks import Invalid
from plait.model.codec import decode, encode
from plait.model.entities import LiveHost
from plait.model.health.connectivity import (
    ALLOWED_PORT,
    CLIENT,
    DENIED_PORT,
    LEASE_S,
    PUBLIC_PORT,
    SERVER,
    VERSIONS,
    Report,
    Request,
    Result,
    Role,
    Stage,
    project_of,
)
from plait.model.networks.segments import physical_of
from plait.net.devices.namespaces import PrivateNamespace
from plait.runtime.retry import Retry
from plait.store import keys
from plait.store.api import LeaseId, Put, StoreError
from plait.store.follow import Changes, Full, Unavailable, follow
from plait.store.lease import LeaseKeeper

log = structlog.get_logger("plait.connectivity")

LIFETIME_S = 300.0
_GRACE_S = 2.0
"""The time that a command has to remove its test, before agents help."""
_TURN_S = 0.5
"""The mean time between two agents that begin to help."""
_LISTENERS = (
    (socket.SOCK_DGRAM, ALLOWED_PORT),
    *((socket.SOCK_STREAM, port) for port in (ALLOWED_PORT, DENIED_PORT, PUBLIC_PORT)),
)


class ConnectivityTester(Part):
    """Runs this host's part of each requested connectivity test."""

    def __init__(self, site: Site, attachments: Attachments) -> None:
        self._site = site
        self._attachments = attachments
        self._host = site.config.host
        self._request: Request | None = None
        self._has_changed = asyncio.Condition()
        self._may_have_leftovers = asyncio.Event()

    async def run(self) -> None:
        """Run for ever."""
        await self._site.engine.gate.opened()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._follow_requests())
            tasks.create_task(self._remove_leftovers())
            while True:
                async with self._has_changed:
                    request = await self._has_changed.wait_for(lambda: self._request)
                assert request is not None
                part = tasks.create_task(self._take_part(request))
                await self._wait_until_ended(request)
                part.cancel()
                await asyncio.wait([part])

    # -- requests

    async def _follow_requests(self) -> None:
        records: dict[str, bytes | None] = {}
        async with aclosing(follow(self._site.store, keys.TESTS)) as events:
            async for event in events:
                if isinstance(event, Full | Changes):
                    records |= event.items
                if isinstance(event, Full) or None in records.values():
                    self._may_have_leftovers.set()
                records = {key: value for key, value in records.items() if value is not None}
                async with self._has_changed:
                    self._request = None if isinstance(event, Unavailable) else self._choose_request(records)
                    self._has_changed.notify_all()

    def _choose_request(self, records: Mapping[str, bytes | None]) -> Request | None:
        for key, value in sorted(records.items()):
            try:
                request = decode(Request, value or b"")
            except Invalid as error:
                log.warning("connectivity test is unreadable and left out", record=key, reason=str(error))
                continue
            if key == keys.connectivity_test(request.id) and request.stage and self._host in request.hosts:
                return request
        return None

    async def _wait_until_ended(self, request: Request) -> None:
        async with self._has_changed:
            await self._has_changed.wait_for(lambda: self._request is None or self._request.id != request.id)

    async def _wait_for_probing(self, plugged: Request) -> Request:
        """Return the request once it asks this host to probe."""
        async with self._has_changed:
            while True:
                now = self._request
                if now and (now.id, now.hosts) == (plugged.id, plugged.hosts) and self._host in now.ready:
                    return now
                await self._has_changed.wait()

    # -- one test

    async def _take_part(self, request: Request) -> None:
        log.info("connectivity test begins", test=request.id)
        try:
            async with asyncio.timeout(LIFETIME_S), self._lease() as lease:
                try:
                    if request.stage is not Stage.PLUG:
                        raise Invalid("its agent has restarted, or has lost the store")
                    await self._plug_and_probe(request, lease)
                except* (*REFUSALS, OSError) as errors:
                    problem = str(errors.exceptions[0])
                    await self._report(request, lease, Report(stage=Stage.PLUG, problem=problem))
                await asyncio.Event().wait()
        except* (StoreError, TimeoutError) as errors:
            log.warning("connectivity test is given up", test=request.id, reason=str(errors.exceptions[0]))
        except* Exception:
            log.exception("connectivity test failed, the agent goes on", test=request.id)

    async def _plug_and_probe(self, request: Request, lease: LeaseId) -> None:
        from plait.frontends.connectivity import exchanges

        number = request.number(self._host)
        async with AsyncExitStack() as stack:
            listening: list[socket.socket] = []
            for role in (SERVER, CLIENT):
                namespace, attached = await stack.enter_async_context(self._plugged_endpoint(request, role))
                for kind, port in _LISTENERS:
                    listening.append(stack.enter_context(await exchanges.listen(namespace, kind, port)))
            async with asyncio.TaskGroup() as servers:
                for listener in listening:
                    servers.create_task(exchanges.serve(listener, number))
                await self._report(request, lease, Report(stage=Stage.PLUG))
                results = await self._probe(await self._wait_for_probing(request), namespace, attached)
                await self._report(request, lease, Report(stage=Stage.PROBE, results=results))

    @asynccontextmanager
    async def _plugged_endpoint(
        self, request: Request, role: Role
    ) -> AsyncIterator[tuple[PrivateNamespace, Attached]]:
        from plait.frontends.connectivity.exchanges import INTERFACE

        number, key = request.number(self._host), f"connectivity/{request.id}/{role.kind}"
        port = PortSpec(
            name=role.name(number),
            network=role.network,
            addresses=role.addresses(number),
            groups=(role.group,),
        )
        with closing(PrivateNamespace()) as namespace:
            await namespace.open()
            link = Veth(interface=INTERFACE, namespace=namespace.path)
            try:
                wanted = AttachmentSpec(port=port, project=project_of(request.id), link=link)
                yield namespace, await self._attachments.attach(key, wanted)
            finally:
                await self._attachments.detach(key)

    async def _probe(
        self, request: Request, namespace: PrivateNamespace, client: Attached
    ) -> tuple[Result, ...]:
        from plait.frontends.connectivity.checks import ConnectivityChecks

        config = self._site.config
        access = await read_ways(Intent(self._site.store, project=project_of(request.id)), request)
        uplinks = {mapping.physical for mapping in config.bridge_mappings}
        has_uplink = access is not None and any(
            physical_of(segment) in uplinks for segment in access.external.segments
        )
        has_names = config.dns and config.host_services
        async with asyncio.TaskGroup() as tasks:
            families = [
                tasks.create_task(
                    ConnectivityChecks(
                        request, self._host, version, namespace, client, access, has_names, has_uplink
                    ).run()
                )
                for version in VERSIONS
            ]
        return tuple(result for family in families for result in family.result())

    async def _report(self, request: Request, lease: LeaseId, report: Report) -> None:
        await self._site.store.commit([], [Put(keys.observed(self._host, request.id), encode(report), lease)])

    @asynccontextmanager
    async def _lease(self) -> AsyncIterator[LeaseId]:
        async with LeaseKeeper(self._site.store, LEASE_S) as lease, asyncio.TaskGroup() as tasks:
            tasks.create_task(lease.keep())
            yield lease.id

    # -- tests whose command has died

    async def _remove_leftovers(self) -> None:
        store, retry = self._site.store, Retry(first_s=1.0, last_s=10.0)
        while await self._may_have_leftovers.wait():
            self._may_have_leftovers.clear()
            try:
                if await leftovers(store):
                    hosts = self._site.engine.view.count(LiveHost)
                    await asyncio.sleep(_GRACE_S + random.uniform(0, hosts * _TURN_S))
                    await remove_leftovers(store)
                retry.succeeded()
            except TROUBLE as error:
                log.log(retry.level, "connectivity test can't be removed, trying again", reason=str(error))
                await retry.pause()
                self._may_have_leftovers.set()
