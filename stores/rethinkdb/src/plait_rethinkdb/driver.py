"""RethinkDB: `rethinkdb[+tls]://[user:password@]host[,host…][/database][?replicas=N]`.

The table `log` has a row for each entry, with its position as the key, a row for each pulse, and the floor.

Rule 1: a writer takes the first free position. The server searches for it, so distance decides no race.
Rule 2: a change feed only wakes the reader, because it also shows writes that a failover will undo.
Rule 3: `trim` raises the floor before it deletes, and readers check the floor after they have read. So they
ignore the row of a stalled writer that has found a deleted position free.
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

_FLOOR = 1 << 52
"""The floor's key: above all positions, so one read ends with it, and below all keys that are text."""
_READ_TOGETHER = 200
_TRIED_TOGETHER = 6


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
        self._floor = self._table.get(_FLOOR)["position"].default(0)
        newest = self._table.between(1, _FLOOR).order_by(index=r.desc("id")).limit(1)
        self._last = newest["id"].nth(0).default(self._floor)
        self._insert = r.expr(lambda last, entry: self._insert_after(last, entry))

    async def open(self) -> None:
        await self._client.open(self._url, self._address)
        # Two servers that create one name at the same time both succeed, so only the first one may.
        if self._address == self._url.addresses[0]:
            await self._create()
        await self.last()

    async def append(self, entry: bytes) -> None:
        async with self._appending:
            while not (await self._write(r.do(self._last, r.binary(entry), self._insert)))["inserted"]:
                pass

    async def entries(self) -> AsyncIterator[tuple[int, bytes]]:
        position = await self._client.run(self._floor) + 1
        feed = self._table.between(position, _FLOOR).pluck("id").changes(squash=True, include_states=True)
        async for _ in self._client.batches(feed):
            while True:
                unread = self._table.between(position, _FLOOR + 1).order_by(index="id").limit(_READ_TOGETHER)
                rows = {row["id"]: row for row in await self._client.run(unread.coerce_to("array"))}
                has_more = len(rows) == _READ_TOGETHER
                floor = rows.pop(_FLOOR, {"position": 0})["position"]
                if has_more:
                    floor = await self._client.run(self._floor)
                if floor >= position:
                    raise StoreUnavailable(f"entry {position} was removed before it was read")
                for id, row in rows.items():
                    yield id, bytes(row["entry"])
                    position = id + 1
                if not has_more:
                    break

    async def last(self) -> int:
        return int(await self._client.run(self._last))

    async def trim(self, up_to: int) -> None:
        def higher(_: Any, old: Any, new: Any) -> Any:
            return r.branch(new["position"] > old["position"], new, old)

        await self._write(self._table.insert({"id": _FLOOR, "position": up_to}, conflict=higher))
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
            found.append(f"{table} has several shards, which are read out of order: reconfigure it to one")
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

    def _insert_after(self, last: Any, entry: Any, step: int = 1) -> Any:
        """Return a query that tries the next positions in turn. ReQL has no loop that can write and stop."""
        attempt = self._table.insert({"id": last + step, "entry": entry}, conflict=lambda _, old, __: old)
        if step == _TRIED_TOGETHER:
            return attempt
        further = self._insert_after(last, entry, step + 1)
        return attempt.do(lambda result: r.branch(result["unchanged"].eq(1), further, result))

    async def _write(self, term: Any) -> Any:
        result = await self._client.run(term)
        if result["errors"]:
            raise StoreUnavailable(result["first_error"].partition("\n")[0])
        return result
