"""Requests to one of several etcd endpoints: connecting, failing over, logging in.

Rule 1: a read may go to any endpoint that can be connected to, again and again, until its time is up.
Rule 2: a write goes out once. It is repeated only if no server can have begun it: else a commit that was
done would come back as a conflict with itself.
Rule 3: every request requires a leader, so a member that is cut off from the others refuses it.

A connection is watched by HTTP/2 pings, so a server that disappears silently is noticed within 15 s.
"""

import asyncio
import random
import re
import ssl
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Generic, Protocol, TypeVar

import msgspec

from plait.runtime.input_file import load_authorities, load_key_pair, read_key_pair, read_pem
from plait.runtime.retry import Retry
from plait.store.api import StoreError, StoreUnavailable
from plait.store.etcd.errors import (
    WAY_OUT,
    explain,
    is_elsewhere_better,
    is_surely_not_done,
    short,
    unavailable,
    wants_new_login,
)
from plait.store.etcd.pb import etcd_pb2 as pb
from plait.store.etcd.quiet_grpc import grpc, settled

_RETRY_AFTER_S = 0.05
_CHANNEL_OPTIONS = (
    ("grpc.max_receive_message_length", -1),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.min_reconnect_backoff_ms", 1000),
    ("grpc.max_reconnect_backoff_ms", 1000),
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 5_000),
    ("grpc.http2.ping_timeout_ms", 5_000),
    # Else an idle watch gets a ping a minute from the third on.
    ("grpc.http2.max_pings_without_data", 0),
    # A small, fixed window (`watch.py`, rule 6). gRPC widens it for a larger message that is being read.
    ("grpc.http2.bdp_probe", 0),
    ("grpc.http2.lookahead_bytes", 64 << 10),
    ("grpc.enable_http_proxy", 0),
    ("grpc.use_local_subchannel_pool", 1),
)

_FOR_THE_CALLER = (grpc.StatusCode.NOT_FOUND, grpc.StatusCode.OUT_OF_RANGE)

Metadata = tuple[tuple[str, str], ...]


class Message(Protocol):
    """The methods of a protobuf message that this client uses."""

    def SerializeToString(self) -> bytes: ...  # noqa: N802


Q = TypeVar("Q", bound=Message)
A = TypeVar("A", bound=Message)


class Method(msgspec.Struct, Generic[Q, A], frozen=True):
    """A method of an etcd service, by its path on the wire."""

    path: str
    question: type[Q]
    answer: type[A]


TXN = Method("/etcdserverpb.KV/Txn", pb.TxnRequest, pb.TxnResponse)
COMPACT = Method("/etcdserverpb.KV/Compact", pb.CompactionRequest, pb.CompactionResponse)
GRANT = Method("/etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantRequest, pb.LeaseGrantResponse)
REVOKE = Method("/etcdserverpb.Lease/LeaseRevoke", pb.LeaseRevokeRequest, pb.LeaseRevokeResponse)
KEEP_ALIVE = Method("/etcdserverpb.Lease/LeaseKeepAlive", pb.LeaseKeepAliveRequest, pb.LeaseKeepAliveResponse)
WATCH = Method("/etcdserverpb.Watch/Watch", pb.WatchRequest, pb.WatchResponse)
AUTHENTICATE = Method("/etcdserverpb.Auth/Authenticate", pb.AuthenticateRequest, pb.AuthenticateResponse)
USERS = Method("/etcdserverpb.Auth/UserList", pb.AuthRequest, pb.AuthUserListResponse)
MEMBERS = Method("/etcdserverpb.Cluster/MemberList", pb.MemberListRequest, pb.MembersResponse)
ALARM = Method("/etcdserverpb.Maintenance/Alarm", pb.AlarmRequest, pb.AlarmResponse)
STATUS = Method("/etcdserverpb.Maintenance/Status", pb.StatusRequest, pb.StatusResponse)

OLDEST = (3, 4)
"""The oldest version of etcd that works: 3.3 chooses the numbers of watches itself and sends no fragments, so
that changes would be taken for another watch's, or be lost."""


class Tls(msgspec.Struct, frozen=True):
    """PEM files: the CA of the servers' certificates (default: known ones), and this client's own."""

    ca: Path | None = None
    cert: Path | None = None
    key: Path | None = None


class Login(msgspec.Struct, frozen=True):
    """A user of etcd; the password shows in no repr, and so in no log."""

    user: str
    password: str

    def __repr__(self) -> str:
        return f"Login(user={self.user!r})"


class Endpoint:
    """One etcd server and the connection to it, made at first use."""

    def __init__(self, address: str, tls: Tls | None) -> None:
        self.address = address
        self.is_new_enough = False
        self._tls = tls
        self._pems = _read_pems(tls)
        self._channel: grpc.aio.Channel | None = None
        self._users = 0

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """Keep the connection from being replaced inside the block."""
        self._users += 1
        try:
            yield
        finally:
            self._users -= 1

    def channel(self) -> grpc.aio.Channel:
        if self._channel is None:
            self._channel = (
                grpc.aio.insecure_channel(self.address, options=_CHANNEL_OPTIONS)
                if self._pems is None
                else grpc.aio.secure_channel(
                    self.address, grpc.ssl_channel_credentials(*self._pems), options=_CHANNEL_OPTIONS
                )
            )
        return self._channel

    async def why_not_connected(self, within_s: float) -> str | None:
        """Connects; the reason if that fails or takes longer than `within_s`, else None."""
        channel = self.channel()
        if channel.get_state() is grpc.ChannelConnectivity.READY:
            return None
        await self._drop_outdated_channel()
        channel = self.channel()
        try:
            async with asyncio.timeout(within_s):
                with self.in_use():
                    return await self._why_not_connected(channel)
        except TimeoutError:
            return f"no answer within {within_s:.1f} s"

    async def _why_not_connected(self, channel: grpc.aio.Channel) -> str | None:
        while (state := channel.get_state(try_to_connect=True)) is not grpc.ChannelConnectivity.READY:
            if state is grpc.ChannelConnectivity.TRANSIENT_FAILURE:
                return await self._failure()
            await channel.wait_for_state_change(state)
        return None

    async def _drop_outdated_channel(self) -> None:
        """Drop an unconnected channel that has failed, or whose certificates were renewed.

        gRPC repeats an old failure until it is time to try again; a new channel tries at once.
        """
        channel, pems = self._channel, self._pems
        if channel is None or self._users:
            return
        with suppress(OSError):
            self._pems = _read_pems(self._tls)
        if self._pems != pems or channel.get_state() is grpc.ChannelConnectivity.TRANSIENT_FAILURE:
            self._channel = None
            await channel.close()

    async def _failure(self) -> str | None:
        """Return why the connection fails: gRPC reports it only for a request, which it then doesn't send."""
        try:
            await unary(self, AUTHENTICATE, pb.AuthenticateRequest(), (), 1.0)
        except grpc.aio.AioRpcError as error:
            if error.code() is grpc.StatusCode.UNAVAILABLE:
                return short(error.details())
        return None

    async def close(self) -> None:
        if self._channel is not None:
            await self._channel.close()


async def unary(
    endpoint: Endpoint,
    method: Method[Q, A],
    question: Q,
    metadata: Metadata,
    timeout_s: float,
) -> A:
    """Send one request and return its answer. Raises AioRpcError."""
    call = endpoint.channel().unary_unary(
        method.path,
        request_serializer=method.question.SerializeToString,
        response_deserializer=method.answer.FromString,  # type: ignore[attr-defined]
    )
    with endpoint.in_use():
        answer: A | None = await call(question, metadata=metadata, timeout=timeout_s)
    if answer is None:
        raise StoreUnavailable(f"etcd {endpoint.address} ended the stream without an answer", WAY_OUT)
    return answer


def stream(endpoint: Endpoint, method: Method[Q, A], questions: Any, metadata: Metadata) -> Any:
    """Open a bidirectional stream; the caller keeps the endpoint in use."""
    call = endpoint.channel().stream_stream(
        method.path,
        request_serializer=method.question.SerializeToString,
        response_deserializer=method.answer.FromString,  # type: ignore[attr-defined]
    )
    return call(questions, metadata=metadata)


class EtcdClient:
    """A client that uses whichever of `endpoints` ("host:port") answers. Requests end within `timeout_s`."""

    def __init__(
        self,
        endpoints: Sequence[str],
        *,
        tls: Tls | None,
        login: Login | None,
        timeout_s: float,
    ) -> None:
        self._tls = tls
        self.tls_context()
        self._endpoints = [Endpoint(address, tls) for address in endpoints]
        # Spread the clients of a cluster over its members.
        self._at = random.randrange(len(self._endpoints))
        self._login = login
        self._timeout_s = timeout_s
        self._token: str | None = None
        self._logging_in = asyncio.Lock()

    @property
    def user(self) -> str | None:
        return None if self._login is None else self._login.user

    @property
    def addresses(self) -> tuple[str, ...]:
        return tuple(endpoint.address for endpoint in self._endpoints)

    def members(self, *, timeout_s: float) -> list["EtcdClient"]:
        """A client for each endpoint alone."""
        return [self.at(address, timeout_s=timeout_s) for address in self.addresses]

    def at(self, address: str, *, timeout_s: float) -> "EtcdClient":
        """A client with the same credentials for one endpoint."""
        return EtcdClient([address], tls=self._tls, login=self._login, timeout_s=timeout_s)

    async def ask(self, method: Method[Q, A], question: Q) -> A:
        """Return the answer to a request that may be repeated: a read, or an idempotent write.

        Raises StoreUnavailable when no endpoint answers in time, StoreError, and AioRpcError for what is not
        found or out of range: only the caller knows what that means.
        """
        return await self._request(method, question, lambda error: True)

    async def ask_once(self, method: Method[Q, A], question: Q) -> A:
        """As `ask`, for a write that must not be done twice.

        Raises StoreUnavailable also when the answer was lost: then the write may have been done, or not.
        """
        return await self._request(method, question, is_surely_not_done)

    async def ask_unless(self, refusal: str, method: Method[Q, A], question: Q) -> A | None:
        """As `ask`; None if etcd refuses with this text, as when another manager was faster."""
        try:
            return await self.ask(method, question)
        except StoreError as error:
            if isinstance(error, StoreUnavailable) or refusal not in str(error):
                raise
        return None

    async def connected(self) -> tuple[Endpoint, Metadata]:
        """Return an endpoint that is usable now, and the metadata for a request to it. Raises StoreError."""
        deadline = self._now() + self._timeout_s
        endpoint = await self._connect(deadline)
        try:
            return endpoint, await self._metadata(endpoint, deadline)
        except grpc.aio.AioRpcError as error:
            self.avoid(endpoint)
            raise explain(error, endpoint.address, self.user) from error

    def avoid(self, endpoint: Endpoint) -> None:
        """Begin with the next endpoint from now on."""
        if self._endpoints[self._at] is endpoint:
            self._at = (self._at + 1) % len(self._endpoints)

    def forget_login(self, metadata: Metadata) -> None:
        """Discard the token in `metadata`, which is no longer valid; do nothing if there is a newer one."""
        if (self._token or None) == dict(metadata).get("token"):
            self._token = None

    def tls_context(self) -> ssl.SSLContext | None:
        """Return a context with the present files, for a request without gRPC. Raises StoreError."""
        return None if self._tls is None else _tls_context(self._tls)

    async def close(self) -> None:
        for endpoint in self._endpoints:
            await endpoint.close()
        await settled()

    async def _request(
        self,
        method: Method[Q, A],
        question: Q,
        may_repeat: Callable[[grpc.aio.AioRpcError], bool],
    ) -> A:
        deadline = self._now() + self._timeout_s
        logged_in_again = False
        retry = Retry(first_s=_RETRY_AFTER_S, last_s=_RETRY_AFTER_S)
        while True:
            endpoint = await self._connect(deadline)
            metadata: Metadata = ()
            try:
                metadata = await self._metadata(endpoint, deadline)
                return await unary(endpoint, method, question, metadata, max(0.1, deadline - self._now()))
            except grpc.aio.AioRpcError as error:
                if self._login and not logged_in_again and wants_new_login(error.details()):
                    self.forget_login(metadata)
                    logged_in_again = True
                    continue
                if error.code() in _FOR_THE_CALLER:
                    raise
                if not is_elsewhere_better(error):
                    raise explain(error, endpoint.address, self.user) from error
                self.avoid(endpoint)
                if self._now() + _RETRY_AFTER_S >= deadline or not may_repeat(error):
                    raise explain(error, endpoint.address, self.user) from error
            await retry.pause()

    async def _connect(self, deadline: float) -> Endpoint:
        """The first endpoint that can be connected to, beginning with the one used last."""
        reasons = []
        for left in range(len(self._endpoints), 0, -1):
            endpoint = self._endpoints[self._at]
            within_s = max(0.1, (deadline - self._now()) / left)
            reason = await endpoint.why_not_connected(within_s)
            if reason is None:
                await self._check_version(endpoint, within_s)
                return endpoint
            reasons.append(f"{endpoint.address}: {reason}")
            self.avoid(endpoint)
        raise unavailable(f"etcd can't be reached ({', '.join(sorted(reasons))})")

    async def _check_version(self, endpoint: Endpoint, within_s: float) -> None:
        """Raises StoreError if the server is older than `OLDEST`; each is asked once."""
        if endpoint.is_new_enough:
            return
        try:
            version = (await unary(endpoint, STATUS, pb.StatusRequest(), (), within_s)).version
        except grpc.aio.AioRpcError as error:
            # Newer servers report it to administrators only. The next request raises any other error.
            endpoint.is_new_enough = not is_elsewhere_better(error)
            return
        if tuple(int(number) for number in re.findall(r"\d+", version)[:2]) < OLDEST:
            oldest = ".".join(map(str, OLDEST))
            raise StoreError(
                f"etcd {endpoint.address} is version {version}", f"upgrade it to {oldest} or newer"
            )
        endpoint.is_new_enough = True

    async def _metadata(self, endpoint: Endpoint, deadline: float) -> Metadata:
        needs_leader = (("hasleader", "true"),)
        if self._login is None:
            return needs_leader
        async with self._logging_in:
            if self._token is None:
                self._token = await self._log_in(endpoint, self._login, max(0.1, deadline - self._now()))
        return (*needs_leader, ("token", self._token)) if self._token else needs_leader

    async def _log_in(self, endpoint: Endpoint, login: Login, timeout_s: float) -> str:
        """A token; empty if the cluster has no users."""
        request = pb.AuthenticateRequest(name=login.user, password=login.password)
        try:
            return (await unary(endpoint, AUTHENTICATE, request, (), timeout_s)).token
        except grpc.aio.AioRpcError as error:
            if "authentication is not enabled" in (error.details() or ""):
                return ""
            if is_elsewhere_better(error):
                raise
            raise explain(error, endpoint.address, login.user) from error

    def _now(self) -> float:
        return asyncio.get_running_loop().time()


def _read_pems(tls: Tls | None) -> tuple[bytes | None, bytes | None, bytes | None] | None:
    """Return the CAs, the key and the certificate, in the order of gRPC's credentials. Raises OSError."""
    if tls is None:
        return None
    authorities = None if tls.ca is None else read_pem(tls.ca)
    if tls.cert is None or tls.key is None:
        return authorities, None, None
    certificate, key = read_key_pair(tls.cert, tls.key)
    return authorities, key, certificate


def _tls_context(tls: Tls) -> ssl.SSLContext:
    """Raises StoreError for files that can't be read or used: gRPC would only report a failed handshake."""
    if (tls.cert is None) != (tls.key is None):
        raise StoreError("etcd with TLS: cert and key belong together", "name both, or none")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    at = tls.ca
    try:
        if tls.ca is None:
            context.load_default_certs()
        else:
            load_authorities(context, tls.ca)
        at = tls.cert
        if tls.cert is not None and tls.key is not None:
            load_key_pair(context, tls.cert, tls.key)
    except ssl.SSLError as error:
        raise StoreError(
            f"etcd with TLS: {at} (or its key) is not a matching PEM file: {error.reason}"
        ) from error
    except OSError as error:
        raise StoreError(
            f"etcd with TLS: {at} (or its key): {error.strerror}", "name a readable file"
        ) from error
    return context
