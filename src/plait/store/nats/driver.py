"""NATS JetStream: `nats[+tls]://[user:password@]host[,host…][/stream][?replicas=3]`.

The list is a stream with the one subject `plait.<stream>`. Pulses are in the stream `<stream>-pulses`, which
keeps the last message of each subject `plait.<stream>.<lease>`. A password without a user is a token.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress

from nats import errors
from nats.aio.client import Client
from nats.aio.subscription import Subscription
from nats.js import api
from nats.js.errors import APIError, BadRequestError, NoStreamResponseError, NotFoundError

from plait.store.api import Driver, LeaseId, StoreError, StoreUnavailable
from plait.store.ordered.connection import ordered_store
from plait.store.remote.connection import ANSWER_TIMEOUT_S, reason_of
from plait.store.remote.servers import WRONG_LOGIN, Servers, opened
from plait.store.url import Address, ServerUrl, parse

PORT = 4222
NEARLY_FULL = 0.8
OLDEST_REPLICATING = (2, 10, 27)
"""The oldest version whose replicas stayed equal in tests. Those of 2.9.10 differ after a leader's pause."""

_CLOSE_TIMEOUT_S = 1.0
_FULL = (10002, 10023, 10047, 10077)
"""JetStream's codes for exceeded resources, and for a message that was not stored (server/errors.json)."""


def open_store(text: str) -> Driver:
    """Raises StoreError for a wrong URL."""
    url = parse(text, port=PORT, options=("replicas",))
    if not re.fullmatch("[A-Za-z0-9_-]*", url.path):
        raise StoreError(f"store URL names the stream {url.path!r}", "use letters, digits, - and _")
    replicas = url.number("replicas", 1 if len(url.addresses) == 1 else 3)
    servers = Servers("nats", url.addresses, lambda address: opened(NatsLog(url, address, replicas=replicas)))
    return ordered_store(servers.dial, url.addresses)


class NatsLog:
    """A stream, accessed through one server. A new stream gets this many `replicas`."""

    def __init__(self, url: ServerUrl, address: Address, *, replicas: int) -> None:
        self.name = f"nats {address}"
        self._url = url
        self._replicas = replicas
        self._address = address
        self._stream = url.path or "plait"
        self._subject = f"plait.{self._stream}"
        self._pulses = f"{self._stream}-pulses"
        self._client = Client()
        self._jetstream = self._client.jetstream(timeout=ANSWER_TIMEOUT_S)
        self._subscription: Subscription | None = None
        self._last_error: Exception | None = None
        self._violation = ""
        self._requests: dict[asyncio.Timeout, str] = {}

    async def open(self) -> None:
        """Connect, and create the stream if it does not exist."""
        await self._log_in()
        async with self._permitted():
            await self._ensure_stream()

    async def _ensure_stream(self) -> None:
        try:
            config = (await self._jetstream.stream_info(self._stream)).config
        except NotFoundError:
            config = api.StreamConfig(
                name=self._stream,
                subjects=[self._subject],
                num_replicas=self._replicas,
                discard=api.DiscardPolicy.NEW,
            )
            with _refusals():
                config = (await self._jetstream.add_stream(config)).config
        except APIError as error:
            raise StoreUnavailable(error.description or "it runs without --jetstream") from None
        if config.subjects != [self._subject]:
            raise StoreError(
                f"stream {self._stream} is another program's", "name a new one in the store's URL"
            )

    async def append(self, entry: bytes) -> None:
        # Another request's violation must not end this one, which the server may have stored.
        async with self._permitted(f'"{self._subject}"'):
            with _refusals():
                await self._jetstream.publish(self._subject, entry)

    async def entries(self) -> AsyncIterator[tuple[int, bytes]]:
        async with self._permitted():
            subscription = self._subscription = await self._jetstream.subscribe(
                self._subject, stream=self._stream, ordered_consumer=True
            )
        while True:
            message = await subscription.next_msg(timeout=None)
            yield message.metadata.sequence.stream, message.data

    async def last(self) -> int:
        info = await self._jetstream.stream_info(self._stream)
        if info.cluster and info.cluster.replicas and not info.cluster.leader:
            raise StoreUnavailable("the stream has no leader")
        return info.state.last_seq

    async def trim(self, up_to: int) -> None:
        async with self._permitted():
            with _refusals():
                await self._jetstream.purge_stream(self._stream, seq=up_to + 1)

    async def write_pulse(self, lease: LeaseId, pulse: int) -> None:
        subject, data = f"{self._subject}.{lease}", b"%d" % pulse
        async with self._permitted():
            with _refusals():
                try:
                    await self._jetstream.publish(subject, data)
                except NoStreamResponseError:
                    await self._create_pulses()
                    await self._jetstream.publish(subject, data)

    async def read_pulse(self, lease: LeaseId) -> int:
        try:
            async with self._permitted():
                pulse = await self._jetstream.get_last_msg(self._pulses, f"{self._subject}.{lease}")
            return int(pulse.data or 0)
        except NotFoundError:
            return 0

    async def remove_pulse(self, lease: LeaseId) -> None:
        with suppress(NotFoundError):
            async with self._permitted():
                await self._jetstream.purge_stream(self._pulses, subject=f"{self._subject}.{lease}")

    async def problems(self) -> list[str]:
        info = await self._jetstream.stream_info(self._stream)
        found = [f"stream {self._stream} {problem}" for problem in _problems(info)]
        server = self._client.connected_server_version
        version = server.major, server.minor, server.patch
        if (info.config.num_replicas or 1) > 1 and version < OLDEST_REPLICATING:
            present, oldest = (".".join(map(str, each)) for each in (version, OLDEST_REPLICATING))
            found.append(f"version {present} may lose commits at a failover: upgrade to {oldest} or newer")
        return found

    async def close(self) -> None:
        # The client's `close` leaves the tasks of a subscription running until its next heartbeat is due.
        unsubscribing = [self._subscription.unsubscribe] if self._subscription else []
        for step in (*unsubscribing, self._client.close):
            with suppress(OSError, errors.Error):
                async with asyncio.timeout(_CLOSE_TIMEOUT_S):
                    await step()

    async def _create_pulses(self) -> None:
        config = api.StreamConfig(
            name=self._pulses,
            subjects=[f"{self._subject}.*"],
            num_replicas=(await self._jetstream.stream_info(self._stream)).config.num_replicas,
            max_msgs_per_subject=1,
        )
        try:
            await self._jetstream.add_stream(config)
        except BadRequestError as error:
            raise StoreError(f"stream {self._pulses} is refused: {error.description}") from None

    async def _log_in(self) -> None:
        url = self._url
        try:
            await self._client.connect(
                f"{'tls' if url.tls else 'nats'}://{self._address}",
                name="plait",
                tls=url.tls.context() if url.tls else None,
                user=url.user if url.user and url.password else None,
                password=url.password if url.user and url.password else None,
                token=url.password if url.password and not url.user else None,
                error_cb=self._on_error,
                allow_reconnect=False,
                # The library would repeat even the first attempt for minutes.
                max_reconnect_attempts=1,
                reconnect_time_wait=0,
            )
        except errors.Error as error:
            reason = reason_of(self._last_error or error)
            if "authorization" in reason.lower():
                raise StoreError(reason, WRONG_LOGIN) from None
            raise StoreUnavailable(reason) from None

    async def _on_error(self, error: Exception) -> None:
        self._last_error = error
        if "permissions violation" in str(error).lower():
            self._violation = reason_of(error).removeprefix("nats: ")
            for request, subject in self._requests.items():
                if subject.lower() in self._violation.lower() and not request.expired():
                    request.reschedule(0)

    @asynccontextmanager
    async def _permitted(self, subject: str = "") -> AsyncIterator[None]:
        """Raise StoreError when the server reports a missing right to `subject`, or to any subject.

        The server never answers such a request.
        """
        try:
            async with asyncio.timeout(None) as request:
                self._requests[request] = subject
                try:
                    yield
                finally:
                    del self._requests[request]
        except TimeoutError:
            if not request.expired():
                raise
            raise StoreError(
                self._violation,
                f"let the user publish to {self._subject}, {self._subject}.*, $JS.API.> "
                "and $JS.FC.>, and subscribe to _INBOX.>",
            ) from None


@contextmanager
def _refusals() -> Iterator[None]:
    try:
        yield
    except errors.MaxPayloadError:
        raise StoreError("a commit is too large for it", "set max_payload to 1MB or more") from None
    except APIError as error:
        if error.err_code in _FULL:
            raise StoreError(error.description, "it is full, raise its limits or free some space") from None
        raise


def _problems(info: api.StreamInfo) -> Iterator[str]:
    config = info.config
    is_limited = max(config.max_bytes or 0, config.max_msgs or 0) > 0
    discards = (is_limited and config.discard != api.DiscardPolicy.NEW) or config.max_msgs_per_subject > 0
    if discards or config.max_age or config.retention != api.RetentionPolicy.LIMITS:
        yield "drops old messages, which destroys the store: remove its limits"
    if config.storage == api.StorageType.MEMORY:
        yield "is kept in memory, so a restart loses it: move to a new stream by 'plait store copy'"
    if 0 < NEARLY_FULL * (config.max_bytes or 0) < info.state.bytes:
        yield f"has {info.state.bytes} of at most {config.max_bytes} bytes: raise max_bytes"
    if info.cluster and info.cluster.name and (config.num_replicas or 1) < 3:
        yield "does not survive the loss of a server: give it 3 replicas"
