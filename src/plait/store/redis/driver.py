"""Redis and Valkey: `redis[s]://[user:password@]host[,host…][/number][?sentinel=name&replicas=1]`.

A commit publishes its revision to a channel for each directory of its keys. So the server wakes only the
clients that follow one of them, and these read the history.
"""

import asyncio
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from plait.store.api import (
    Batch,
    Change,
    Committed,
    Compare,
    Conflict,
    Driver,
    Item,
    LeaseId,
    Put,
    Revision,
    Snapshot,
    StoreError,
    StoreUnavailable,
    Write,
)
from plait.store.interest import History
from plait.store.redis import condition
from plait.store.redis.pipeline import Pipeline
from plait.store.remote.arguments import flat_compare, flat_write
from plait.store.remote.connection import HISTORY_BYTES, Connection
from plait.store.remote.servers import Servers, opened
from plait.store.remote.store import RemoteStore
from plait.store.url import Address, ServerUrl, parse

PORT, SENTINEL_PORT = 6379, 26379
REPLICAS_TIMEOUT_MS = 3000
SENTINELS_EVERY_S = 5.0

_SCRIPT = Path(__file__).with_name("store.lua").read_text()
_NAMES = ("state", "items", "names", "history", "directories", "deadlines", "ttls", "leased")
_KEYS = tuple(f"plait:{name}" for name in _NAMES)
_READS, _GROWS, _MAINTAINS = " flags=no-writes", "", " flags=allow-oom"
"""The script's flags. By them a full or demoted server refuses a call before its first write."""


def open_store(text: str) -> Driver:
    """Raises StoreError for a wrong URL."""
    text = re.sub(r"^(redis|valkey)s:", r"\1+tls:", text, flags=re.IGNORECASE)
    port = SENTINEL_PORT if re.search("[?&]sentinel=", text) else PORT
    url = parse(text, port=port, options=("sentinel", "replicas"))
    if not re.fullmatch("[0-9]{0,9}", url.path):
        raise StoreError(f"store URL names the database {url.path!r}", "Redis has numbers, as /0")
    replicas = url.number("replicas", 0)

    async def connect(address: Address) -> Connection:
        master = await _master(url, address) if "sentinel" in url.options else address
        connection = await opened(RedisConnection(url, master, replicas=replicas))
        if "sentinel" in url.options:
            connection.spawn(partial(_follow_sentinels, url, master))
        return connection

    return RemoteStore(Servers("redis", url.addresses, connect).dial, url.addresses)


async def _follow_sentinels(url: ServerUrl, master: Address) -> None:
    """Raise StoreUnavailable once a Sentinel names another master.

    A master that is cut off from the Sentinels does not learn that it was replaced, and keeps its clients.
    """
    sentinels = Servers("redis", url.addresses, partial(_master, url))
    named = master
    while named == master:
        await asyncio.sleep(SENTINELS_EVERY_S)
        with suppress(StoreError):
            named = await sentinels.dial()
    raise StoreUnavailable(f"{named} has replaced it as master")


async def _master(url: ServerUrl, sentinel: Address) -> Address:
    """Ask a Sentinel for the master, with the master's login if it requires one."""
    name = url.options["sentinel"]

    async def ask(pipeline: Pipeline) -> Any:
        try:
            await pipeline.connect()
            return await pipeline.ask_alone("SENTINEL", "GET-MASTER-ADDR-BY-NAME", name)
        finally:
            await pipeline.close()

    try:
        found = await ask(Pipeline(sentinel, url.tls))
    except StoreError:
        found = await ask(Pipeline(sentinel, url.tls, user=url.user, password=url.password))
    if found is None:
        raise StoreError(f"this Sentinel knows no master {name!r}", "correct ?sentinel= in the store's URL")
    return Address(found[0].decode(), int(found[1]))


class RedisConnection(Connection):
    """Two sockets to a master, for commands and for messages. Commits wait for this many `replicas`."""

    def __init__(self, url: ServerUrl, address: Address, *, replicas: int) -> None:
        super().__init__(f"redis {address}")
        self._commands, self._messages = (
            Pipeline(address, url.tls, user=url.user, password=url.password) for _ in range(2)
        )
        self._replicas = replicas
        self._database = int(url.path or 0)
        # All databases of a server share its channels.
        self._channels = f"plait:{self._database}:"
        self._scripts: dict[str, bytes] = {}

    async def open(self) -> None:
        ask = self._commands.ask_alone
        await self._commands.connect()
        condition.require_master(condition.fields(await ask("INFO")))
        await ask("SELECT", self._database)
        constants = f"local CHANNELS, HISTORY_BYTES = '{self._channels}', {HISTORY_BYTES}"
        for flags in (_READS, _GROWS, _MAINTAINS):
            self._scripts[flags] = await ask("SCRIPT", "LOAD", f"#!lua{flags}\n{constants}\n{_SCRIPT}")
        await self._messages.connect()
        # Redis has no rollback, so a user without the right to channels must fail here and not in a commit.
        await self._messages.ask_alone("SUBSCRIBE", self._channels + "-")
        for pipeline in (self._commands, self._messages):
            self.spawn(partial(pipeline.receive, self._on_message))

    async def read(self, prefixes: Sequence[str], most: int | None) -> list[Snapshot]:
        revision, found = await self._run(_READS, "read", list(prefixes), -1 if most is None else most)
        return [Snapshot(revision, dict(map(_item, rows))) for rows in found]

    async def get(self, keys: Sequence[str]) -> Snapshot:
        revision, rows = await self._run(_READS, "get", list(keys))
        return Snapshot(revision, dict(map(_item, rows)))

    async def commit(
        self, compares: Sequence[Compare], writes: Sequence[Write]
    ) -> Committed | Conflict | None:
        flat = [flat_write(write) for write in writes]
        # A full server still takes deletions, and the records by which hosts stay alive.
        grows = any(isinstance(write, Put) and write.lease is None for write in writes)
        revision, failed = await self._run(
            _GROWS if grows else _MAINTAINS,
            "commit",
            [flat_compare(compare) for compare in compares],
            [(key, value is not None, str(lease or 0)) for key, value, lease in flat],
            # Redis' MessagePack has no type for bytes.
            values=[value or b"" for _, value, _ in flat],
        )
        if failed is None:
            return None
        if failed:
            return Conflict(tuple(compares[index] for index in failed))
        if self._replicas:
            reached = await self._commands.ask("WAIT", self._replicas, REPLICAS_TIMEOUT_MS)
            if reached < self._replicas:
                raise StoreUnavailable(f"a commit has reached only {reached} of {self._replicas} replicas")
        return Committed(revision)

    async def history(self, prefix: str, first: Revision) -> History | None:
        revision, found = await self._run(_READS, "history", prefix, first)
        if found is None:
            return None
        up_to, rows = found
        return History(Batch(up_to, tuple(map(_change, rows))), more=up_to < revision)

    async def stamp(self, revision: Revision) -> int | None:
        _, stamp = await self._run(_READS, "stamp", revision)
        return None if stamp is None else int(stamp)

    async def subscribe(self, directory: str) -> None:
        await self._messages.ask("SUBSCRIBE", self._channels + directory)

    async def unsubscribe(self, directory: str) -> None:
        await self._messages.ask("UNSUBSCRIBE", self._channels + directory)

    async def grant(self, lease: LeaseId, ttl_s: float) -> None:
        await self._run(_MAINTAINS, "grant", str(lease), round(ttl_s * 1000))

    async def keep_alive(self, lease: LeaseId) -> bool:
        _, ttl_ms = await self._run(_MAINTAINS, "keep_alive", str(lease))
        return ttl_ms is not None

    async def revoke(self, lease: LeaseId) -> None:
        await self._run(_MAINTAINS, "revoke", str(lease))

    async def expire(self) -> float | None:
        await self._messages.ask("PING")
        _, due_ms = await self._run(_MAINTAINS, "expire")
        return None if due_ms is None else due_ms / 1000

    async def compact(self, revision: Revision) -> None:
        await self._run(_MAINTAINS, "compact", revision)

    async def problems(self) -> list[str]:
        info = condition.fields(await self._commands.ask("INFO"))
        # Hosted servers refuse CONFIG, or hide the setting.
        with suppress(StoreError, IndexError):
            info["appendfsync"] = (await self._commands.ask("CONFIG", "GET", "appendfsync"))[1].decode()
        return list(condition.problems(info, awaited_replicas=self._replicas))

    async def disconnect(self) -> None:
        await self._commands.close()
        await self._messages.close()

    async def _run(
        self, flags: str, operation: str, *arguments: object, values: Iterable[bytes] = ()
    ) -> tuple[Revision, Any]:
        packed = msgspec.msgpack.encode(arguments)
        revision, stamp, result = await self._commands.ask(
            "EVALSHA", self._scripts[flags], len(_KEYS), *_KEYS, operation, packed, *values
        )
        return self.advance(revision, int(stamp)), result

    def _on_message(self, channel: bytes, revision: bytes) -> None:
        self.interest.touch(int(revision), [channel.decode().removeprefix(self._channels)])


def _item(row: bytes) -> tuple[str, Item]:
    key, _, rest = row.partition(b"\0")
    revision, _, value = rest.split(b" ", 2)
    return key.decode(), Item(value, Revision(int(revision)))


def _change(row: bytes) -> Change:
    key, _, change = row.partition(b"\0")
    return Change(key.decode(), None if change == b"-" else change[1:])
