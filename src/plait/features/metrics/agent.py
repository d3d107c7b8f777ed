"""The parts that answer `plait metrics` and Prometheus.

Rule 1: a connection carries one request, within a bounded time, and only a few connections are open at once.
Rule 2: a port that can't be opened is a problem of this component alone: the agent keeps running, and
retries.
"""

import asyncio
import hmac
import os
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from functools import partial

from plait.agent.driver import Driver
from plait.agent.part import Part
from plait.diagnose.status import HostOverview, settled_overview
from plait.features.metrics import catalogue
from plait.features.metrics.exposition import CONTENT_TYPE, Sample, text
from plait.features.metrics.host import HostMetrics
from plait.intent.lookup.room import address_usage
from plait.net.http_server import HttpLimits, HttpRequest, HttpResponse, HttpServer
from plait.retry import Retry
from plait.store import keys
from plait.store.api import Store, StoreError

LIMITS = HttpLimits(body_bytes=None, connections=16, request_s=5.0, connection_s=60.0)
_HEADERS = {401: (("WWW-Authenticate", "Bearer"),), 405: (("Allow", "GET, HEAD"),)}

Collect = Callable[[], Awaitable[Iterable[Sample]]]

_STATES = ("ok", "degraded", "resting", "dead")


def parts(driver: Driver) -> Iterator[Part]:
    """Yield the host's samples, and their HTTP server if the options name an address."""
    host, config = HostMetrics(driver), driver.config
    yield host
    if config.metrics_address is not None:
        pages: dict[str, Collect] = {
            "/metrics": host.samples,
            "/metrics/cluster": partial(cluster_samples, driver.store),
        }
        on_state = partial(driver.engine.components.set, "metrics")
        yield MetricsServer(config.metrics_address, pages, token=config.metrics_token, on_state=on_state)


class MetricsServer(Part):
    """Serves `pages`, by path, at an IP address and port. `on_state` gets "ok" or the problem."""

    def __init__(
        self,
        address: tuple[str, int],
        pages: Mapping[str, Collect],
        *,
        token: str | None,
        on_state: Callable[[str], None],
    ) -> None:
        self._address = address
        self._pages = pages
        self._token = token
        self._on_state = on_state

    async def run(self) -> None:
        """Run for ever."""
        host, port = self._address
        http = HttpServer(self._respond, LIMITS)
        async for _ in Retry():
            try:
                server = await asyncio.start_server(http.serve, host, port)
                break
            except OSError as error:
                reason = os.strerror(error.errno) if error.errno else str(error)
                self._on_state(
                    f"port {port} of {host} can't be opened ({reason}): change option metrics_listen"
                )
        self._on_state("ok")
        try:
            await asyncio.Event().wait()
        finally:
            server.close()  # Not `async with server`: since Python 3.12.1 that waits for clients that stay.

    async def _respond(self, request: HttpRequest) -> HttpResponse:
        status, body = await self._answer(request)
        return HttpResponse(status, body.encode(), CONTENT_TYPE, _HEADERS.get(status, ()))

    async def _answer(self, request: HttpRequest) -> tuple[int, str]:
        if not self._admits(request.headers.get(b"authorization", b"")):
            return 401, "send the agent's metrics_token, as 'Authorization: Bearer TOKEN'\n"
        if request.method not in (b"GET", b"HEAD"):
            return 405, "metrics can only be read\n"
        collect = self._pages.get(request.path.rstrip("/"))
        if collect is None:
            return 404, f"request {' or '.join(self._pages)}\n"
        try:
            return 200, text(await collect())
        except StoreError:
            return 503, "the store does not answer: see 'plait status'\n"

    def _admits(self, authorization: bytes) -> bool:
        scheme, _, sent = authorization.partition(b" ")
        return self._token is None or (
            scheme.lower() == b"bearer" and hmac.compare_digest(sent.strip(), self._token.encode())
        )


async def cluster_samples(store: Store) -> list[Sample]:
    """Return the samples of the whole cluster. Raises StoreError.

    They cost a read of all hosts, ports, services and claimed addresses.
    """
    seen = await settled_overview(store)
    hosts = Counter(map(_state, seen.hosts))
    warnings = Counter(each.is_warning for each in seen.verdict)
    subnets = await address_usage(store)
    return [
        catalogue.CLUSTER_PROBLEMS(warnings[False], "error"),
        catalogue.CLUSTER_PROBLEMS(warnings[True], "warning"),
        *(catalogue.CLUSTER_HOSTS(hosts[state], state) for state in _STATES),
        catalogue.CLUSTER_VNIS(len((await store.snapshot(keys.VNIS)).items)),
        catalogue.CLUSTER_ADDRESSES(max(subnets.values(), default=0)),
        catalogue.CLUSTER_STORE_PROBLEMS(len(seen.problems)),
    ]


def _state(host: HostOverview) -> str:
    if host.state.health is None or host.state.lost_by:
        return "resting" if host.state.alive else "dead"
    return "degraded" if host.own_problems else "ok"
