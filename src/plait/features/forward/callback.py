"""A channel to the agent of a target. The agent connects back, so that no host has a port open for this.

    listen --> write the request --> accept the agent --> remove the request, stop listening --> READY

The address is the one from which this machine reaches the host's tunnels: in an encrypted cluster, that of
the mesh. The agent proves itself by its source address and the request's id. The caller proves itself by a
secret, because another program may have the port by the time that a stalled agent connects.
"""

import asyncio
import secrets
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from functools import partial

from plait.features.forward.records import (
    CALLBACK_TIMEOUT_S,
    CallbackRequest,
    ForwardRequest,
    digest_of,
    request_key,
)
from plait.features.forward.relay import DATA, READY, Broken, Channel, StreamChannel, text_of
from plait.features.forward.spec import ForwardSpec
from plait.features.forward.target import Target, resolve
from plait.intent.errors import IntentError
from plait.model.codec import encode
from plait.model.entities import LiveHost
from plait.model.underlay.mesh import CALLBACK_PORTS
from plait.net.ip.source_address import source_towards
from plait.net.transport import sockets
from plait.store import screened
from plait.store.api import Put, Store
from plait.store.keys import KeyPattern
from plait.store.lease import LeaseKeeper

_LEASE_S = 2 * CALLBACK_TIMEOUT_S
_RANDOM_BYTES = 16


class NoCallback(IntentError):
    """A host's agent has not connected in time."""


async def connect(store: Store, target: Target, *, caller: str, is_check: bool = False) -> StreamChannel:
    """Return a channel whose agent has connected to the target. Raises IntentError, StoreError.

    With `is_check`, the agent only confirms that it would try.
    """
    request = partial(
        ForwardRequest, port=target.port.id, number=target.number, caller=caller, is_check=is_check
    )
    channel, _ = await call(store, target.host, request_key, request)
    return channel


async def call(
    store: Store, host: LiveHost, key: KeyPattern[str, str], request: Callable[..., CallbackRequest]
) -> tuple[StreamChannel, bytes]:
    """Return a channel to a host's agent, and the payload of its READY. Raises IntentError, StoreError.

    `request` gets the fields of the callback.
    """
    id, secret = secrets.token_hex(_RANDOM_BYTES), secrets.token_bytes(_RANDOM_BYTES)
    with ExitStack() as on_failure:
        with _listen(host) as listener:
            address, number = listener.getsockname()[:2]
            record = encode(request(callback_address=address, callback_port=number, digest=digest_of(secret)))
            async with LeaseKeeper(store, _LEASE_S) as lease:
                await store.commit([], [Put(key(host.name, id), record, lease.id)])
                if (channel := await _accept(listener, host, id)) is None:
                    raise await _silence_of(store, host, address)
                on_failure.enter_context(closing(channel))
        try:
            await channel.send(DATA, secret)
            kind, payload = await channel.receive()
        except Broken as error:
            raise IntentError(str(error), "see 'plait status'") from None
        if kind != READY:
            raise IntentError(text_of(payload) or "the agent has closed the connection", "")
        on_failure.pop_all()
    return channel, payload


def _listen(host: LiveHost) -> socket.socket:
    """Raises IntentError."""
    try:
        # An address of loopback has no source, and is its own.
        address = source_towards(host.vtep) or host.vtep
        for number in CALLBACK_PORTS if host.encryption else ():
            with suppress(OSError):
                return sockets.bound("tcp", address, number)
        return sockets.bound("tcp", address, 0)
    except OSError as error:
        raise IntentError(
            f"host {host.name!r} can't be reached from this machine ({error.strerror})",
            "run 'plait api' on a host of the cluster",
        ) from None


async def _accept(listener: socket.socket, host: LiveHost, id: str) -> StreamChannel | None:
    """Return the agent's connection if it comes in time, and close those of strangers."""
    loop = asyncio.get_running_loop()
    with suppress(TimeoutError):
        async with asyncio.timeout(CALLBACK_TIMEOUT_S):
            while True:
                connection, (source, *_) = await loop.sock_accept(listener)
                if source != host.vtep:
                    connection.close()
                    continue
                streams = await asyncio.open_connection(sock=connection)
                # asyncio sets this itself only for a socket that was opened with the protocol's number.
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                with ExitStack() as on_failure, suppress(Broken):
                    channel = StreamChannel(f"the agent on host {host.name!r}", *streams)
                    on_failure.callback(channel.close)
                    if secrets.compare_digest((await channel.receive())[1], id.encode()):
                        on_failure.pop_all()
                        return channel
    return None


async def _silence_of(store: Store, host: LiveHost, address: str) -> NoCallback:
    """Return the error for an agent that has not connected to this machine's `address`. Raises StoreError."""
    remedy = "see 'plait status', and let the firewall of this machine, or of the API's, accept TCP from it"
    if host.encryption:
        is_in_mesh = any(other.vtep == address for other in await screened.live_hosts(store))
        step = (
            "restart that agent if it hangs"
            if is_in_mesh
            else "run this, or 'plait api', on a host in the mesh"
        )
        remedy = f"see 'plait status', and {step}"
    return NoCallback(
        f"the agent on host {host.name!r} did not connect within {CALLBACK_TIMEOUT_S:g} s", remedy
    )


class StoreConnector:
    """Channels for a command that uses the store itself, as the user `caller`."""

    def __init__(self, store: Store, project: str, caller: str) -> None:
        self._store = store
        self._project = project
        self._caller = caller

    async def check(self, spec: ForwardSpec) -> str:
        target = await self._resolve(spec)
        (await connect(self._store, target, caller=self._caller, is_check=True)).close()
        return str(target)

    @asynccontextmanager
    async def connect(self, spec: ForwardSpec) -> AsyncIterator[Channel]:
        with closing(await connect(self._store, await self._resolve(spec), caller=self._caller)) as channel:
            yield channel

    async def _resolve(self, spec: ForwardSpec) -> Target:
        return await resolve(self._store, self._project, spec.target, spec.number, caller=self._caller)
