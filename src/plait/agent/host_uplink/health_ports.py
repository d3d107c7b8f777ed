"""The ports at which an outside load balancer asks whether this host has a backend of a service.

The answers are those of kube-proxy at a `healthCheckNodePort`: 200 with a backend, 503 without, for any path.
"""

import asyncio
from functools import partial

import msgspec

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.apps.balance import active_backends, is_local_backend
from plait.model.health import fault_kinds
from plait.model.services import Service
from plait.model.view.lens import Lens
from plait.net.http.http_server import HttpLimits, HttpRequest, HttpResponse, HttpServer
from plait.net.transport import sockets
from plait.runtime.tasks import wait_at_most

RETRY_S = 5.0
_LIMITS = HttpLimits(body_bytes=None, connections=64, client_connections=16, connection_s=5)


class HealthPorts(Part):
    """Listens at the `health_port` of each service in whose network this host has a port."""

    only_observes = True

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._servers: dict[tuple[int, str], asyncio.Server] = {}
        self._wake = engine.wakes_on("service", "part of network")

    async def run(self) -> None:
        """Run for ever."""
        await self._engine.gate.opened()
        try:
            while True:
                self._wake.clear()
                await wait_at_most(self._wake, None if await self._listen() else RETRY_S)
        finally:
            while self._servers:
                self._servers.popitem()[1].close()

    async def _listen(self) -> bool:
        """Open the wanted ports and close the others. Return whether all are open."""
        view, faults = self._engine.view, []
        wanted = {
            (service.orchestration.health_port, service.id): service.name
            for service in view.all(Service)
            if service.orchestration
            and service.orchestration.health_port
            and Lens(view).takes_part(service.network)
        }
        for key in self._servers.keys() - wanted.keys():
            self._servers.pop(key).close()
        for port, id in sorted(wanted.keys() - self._servers.keys()):
            http = HttpServer(partial(self._respond, id), _LIMITS)
            try:
                self._servers[port, id] = await asyncio.start_server(http.serve, port=port)
            except OSError as error:
                reason, _ = await asyncio.to_thread(sockets.refusal, "tcp", port, error.errno or 0)
                faults.append(fault_kinds.HEALTH_PORT(port=port, service=wanted[port, id], reason=reason))
        self._engine.faults.set("health ports", *faults)
        return not faults

    async def _respond(self, id: str, request: HttpRequest) -> HttpResponse:
        lens, count = Lens(self._engine.view), 0
        if (service := lens.service(id)) is not None:
            count = sum(
                is_local_backend(lens, service, backend)
                for backend in active_backends(lens, service, lens.backends(id))
            )
        body = msgspec.json.encode({"localEndpoints": count})
        weight = "X-Load-Balancing-Endpoint-Weight", str(count)
        return HttpResponse(200 if count else 503, body, "application/json", (weight,))
