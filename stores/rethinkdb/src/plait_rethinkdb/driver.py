"""RethinkDB: `rethinkdb[+tls]://[user:password@]host[,host…][/database][?replicas=N]`.

The table `log` has the head, a row for each older entry, keyed by position, and a row for each pulse.
The head holds the last position, the newest entries, and the floor, up to which entries are removed.

Rule 1: one atomic write of the head numbers an entry and stores it, so writers don't race and leave no gap.
Rule 2: an entry is copied to its row before it leaves the head, and readers read the head first. So they find
every entry, although RethinkDB reads and writes only one row atomically.
Rule 3: a change feed only wakes the reader, because it also shows writes that a failover will undo.
"""

import asyncio
import re
from collections.abc import AsyncIterator
from typing import Any

from rethinkdb import r

from plait.store.api import Driver, LeaseId, StoreError, StoreUnavailable
from plait.store.ordered.connection import ordered_store
from plait.store.remote.servers import Servers, opened
from plait.store.url import Address, ServerUrl, parse
from plait_rethinkdb.client import Client

PORT = 28015
TABLE = "log"
FAILOVER_REPLICAS = 3

MOVED_TOGETHER = 16
LARGE_BYTES = 4000
"""Each commit rewrites the head, so a larger entry moves to its row at once."""
ABANDONED_AFTER = 256
"""An entry that is this many positions old and still in the head has lost the writer that was to move it."""

_EMPTY_HEAD = {"id": "head", "floor": 0, "last": 0, "entries": []}
_READ_TOGETHER = 200


def open_store(text: str) -> Driver:
    """Raises StoreError for a wrong URL."""
    url = parse(text, port=PORT, options=("replicas",))
    if not re.fullmatch(r"[A-Za-z0-9_-]{0,127}", url.path) or url.path == "rethinkdb":
        raise StoreError(
            f"store URL names the database {url.path!r}", "choose one for Plait, of letters, digits, _ and -"
        )
    if not _replicas(url):
        raise StoreError("store URL has replicas=0", "use 1 or more")
    servers = Servers("rethinkdb", url.addresses, lambda address: opened(RethinkLog(url, address)))
    return ordered_store(servers.dial, url.addresses)


def _replicas(url: ServerUrl) -> int:
    return url.number("replicas", FAILOVER_REPLICAS if len(url.addresses) > 1 else 1)


def _appended(_: Any, head: Any, first: Any) -> Any:
    """Return `head` with the entry of `first`, the head that the writer inserts into an empty table."""
    row = first["entries"][0].merge({"id": head["last"] + 1})
    return head.merge({"last": head["last"] + 1, "entries": head["entries"].append(row)})


def _with_position(result: Any) -> Any:
    """Return the result of a write with the last position instead of the whole head."""
    return result.without("changes").merge({"position": result["changes"][0]["new_val"]["last"].default(0)})


class RethinkLog:
    """A connection to one server, which passes each query on to the table's primary."""

    def __init__(self, url: ServerUrl, address: Address) -> None:
        self.name = f"rethinkdb {address}"
        self._url = url
        self._address = address
        self._client = Client()
        self._appending = asyncio.Lock()
        self._database = url.path or "plait"
        self._table = r.db(self._database).table(TABLE)
        self._head = self._table.get(_EMPTY_HEAD["id"])

    async def open(self) -> None:
        await self._client.open(self._url, self._address)
        # Two servers that create one name at the same time both succeed, so only the first one may.
        if self._address == self._url.addresses[0]:
            await self._create()
        await self.last()

    async def append(self, entry: bytes) -> None:
        first = _EMPTY_HEAD | {"last": 1, "entries": [{"id": 1, "entry": r.binary(entry)}]}
        insert = self._table.insert(first, conflict=_appended, return_changes=True)
        async with self._appending:  # A burst of one client must not fill the head.
            position = (await self._write(insert.do(_with_position)))["position"]
            if position % MOVED_TOGETHER == 0:
                await self._move(position - MOVED_TOGETHER + 1, position)
            elif len(entry) > LARGE_BYTES:
                await self._move(position, position)

    async def entries(self) -> AsyncIterator[tuple[int, bytes]]:
        position = await self._client.run(self._head["floor"].default(0)) + 1
        changes = self._head.changes(squash=True, include_initial=True)
        async for lasts in self._client.batches(
            changes.map(lambda change: change["new_val"]["last"].default(0))
        ):
            while position <= max(lasts, default=0) and (entries := await self._read(position)):
                for entry in entries:
                    yield position, entry
                    position += 1

    async def last(self) -> int:
        return int(await self._client.run(self._head["last"].default(0)))

    async def trim(self, up_to: int) -> None:
        def trimmed(head: Any) -> Any:
            kept = head["entries"].filter(lambda row: row["id"] > up_to)
            return {"floor": r.max([head["floor"], up_to]), "entries": kept}

        await self._write(self._head.update(trimmed))
        await self._write(self._table.between(1, up_to + 1).delete())

    async def write_pulse(self, lease: LeaseId, pulse: int) -> None:
        # Both are text, because RethinkDB's numbers have 53 bits.
        await self._write(
            self._table.insert({"id": f"pulse/{lease}", "pulse": str(pulse)}, conflict="replace")
        )

    async def read_pulse(self, lease: LeaseId) -> int:
        return int(await self._client.run(self._table.get(f"pulse/{lease}")["pulse"].default(0)))

    async def remove_pulse(self, lease: LeaseId) -> None:
        await self._write(self._table.get(f"pulse/{lease}").delete())

    async def problems(self) -> list[str]:
        config, status = await self._client.run(r.expr([self._table.config(), self._table.status()]))
        table, found = f"table {self._database}.{TABLE}", []
        if config["write_acks"] != "majority":
            found.append(f"{table} can lose commits at a failover: set its write_acks to majority")
        if len(config["shards"]) > 1:
            found.append(f"{table} has several shards, each of which can stop it: reconfigure it to one")
        voters = min(len(shard["replicas"]) - len(shard["nonvoting_replicas"]) for shard in config["shards"])
        if voters < FAILOVER_REPLICAS and max(voters, len(self._url.addresses)) > 1:
            found.append(
                f"{table} can't fail over: raise its voting replicas from {voters} to {FAILOVER_REPLICAS}"
            )
        replicas = (replica for shard in status["shards"] or () for replica in shard["replicas"])
        down = sorted({replica["server"] for replica in replicas if replica["state"] == "disconnected"})
        return found + [f"{table} lacks its replica on {name}: start that server" for name in down]

    async def close(self) -> None:
        self._client.close()

    async def _create(self) -> None:
        """Create what is missing. If another client is faster, this fails, and the next attempt finds it."""
        name, database = self._database, r.db(self._database)
        await self._client.run(r.db_list().contains(name).or_(r.db_create(name)))
        create = database.table_create(TABLE, replicas=_replicas(self._url))
        await self._client.run(database.table_list().contains(TABLE).or_(create))

    async def _read(self, first: int) -> list[bytes]:
        """Return some entries from a position on."""

        def unread(head: Any) -> Any:
            return head.merge({"entries": head["entries"].filter(lambda row: row["id"] >= first)})

        head = await self._client.run(self._head.default(_EMPTY_HEAD).do(unread))
        positions = range(first, head["last"] + 1)[:_READ_TOGETHER]
        rows = {row["id"]: row for row in head["entries"]}
        if moved := set(positions) - rows.keys():
            found = await self._client.run(self._table.get_all(*moved).coerce_to("array"))
            rows |= {row["id"]: row for row in found}
        if first <= head["floor"] or not rows.keys() >= moved:
            raise StoreUnavailable(f"entry {first} was removed before it was read")
        return [bytes(rows[position]["entry"]) for position in positions]

    async def _move(self, first: int, last: int) -> None:
        """Move these entries, and abandoned ones, from the head to rows. A repeated move changes nothing."""

        def is_due(row: Any) -> Any:
            return r.le(first, row["id"], last) | (row["id"] <= last - ABANDONED_AFTER)

        def without_them(head: Any) -> Any:
            return {"entries": head["entries"].filter(lambda row: ~is_due(row))}

        await self._write(self._table.insert(self._head["entries"].filter(is_due), conflict="replace"))
        await self._write(self._head.update(without_them))

    async def _write(self, term: Any) -> Any:
        result = await self._client.run(term)
        if result["errors"]:
            raise StoreUnavailable(result["first_error"].partition("\n")[0])
        return result
