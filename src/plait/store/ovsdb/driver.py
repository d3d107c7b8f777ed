"""OVSDB: `ovsdb[+tls]://host[,host…]`. Clients use the leader, because a follower's reads may be stale.

A transaction can raise a counter, but can't copy it into a new row. Appending by compare-and-swap would let
fast writers starve a slow one until its lease ends. So a new entry has no `position`, and each later append
raises its `age`: its position is `last` minus its age. Writers store that for some entries at a time.

Source: RFC 7047; ovsdb-server(7) for `monitor_cond` and chosen UUIDs; ovsdb-server(5) for `_Server`.
"""

import asyncio
from base64 import b64decode, b64encode
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from uuid import uuid4

from plait.store.api import Driver, LeaseId, StoreError, StoreUnavailable
from plait.store.ordered.connection import ordered_store
from plait.store.ovsdb.client import Client
from plait.store.remote.servers import Servers, opened
from plait.store.url import Address, ServerUrl, parse
from plait.wire.ovsdb.session import Notified

PORT = 6649
DATABASE = "Plait"
SCHEMA = Path(__file__).with_name("plait.ovsschema")

_NUMBER_EVERY = 8
_UNNUMBERED = [["position", "==", 0]]
_READ_HEAD = {"op": "select", "table": "Head", "where": [], "columns": ["last"]}
_OLD_SCHEMA = (
    "its schema is older, so all hosts receive each renewal of a lease: "
    "give the output of 'plait store schema' to 'ovsdb-client convert'"
)


def open_store(text: str) -> Driver:
    """Raises StoreError for a wrong URL."""
    url = parse(text, port=PORT)
    if url.user or url.password:
        raise StoreError(
            "store URL has a login, and OVSDB knows only certificates", "use ovsdb+tls:// with them"
        )
    if url.path not in ("", DATABASE):
        raise StoreError(
            f"store URL names the database {url.path!r}", f"leave it out, it is always {DATABASE}"
        )
    servers = Servers("ovsdb", url.addresses, lambda address: opened(OvsdbLog(url, address)))
    return ordered_store(servers.dial, url.addresses)


class OvsdbLog:
    """The table `Entry` on one server, while that server is the leader."""

    def __init__(self, url: ServerUrl, address: Address) -> None:
        self.name = f"ovsdb {address}"
        self._url = url
        self._address = address
        self._client = Client(self._on_event)
        self._updates: asyncio.Queue[Any] = asyncio.Queue()
        self._model = ""
        self._has_pulses = False

    async def open(self) -> None:
        context = self._url.tls.context() if self._url.tls else None
        await asyncio.get_running_loop().create_connection(lambda: self._client, *self._address, ssl=context)
        wanted = {"columns": ["model", "leader", "connected"], "where": [["name", "==", DATABASE]]}
        found = await self._client.call("monitor_cond", "_Server", "role", {"Database": [wanted]})
        if not found:
            raise StoreError(f"it has no database {DATABASE}", "create it from 'plait store schema'")
        (role,) = _rows(found, "Database")
        self._model = role["model"]
        if self._model != "clustered" and len(self._url.addresses) > 1:
            raise StoreError(
                "it is not a member of a cluster", "name it alone, or use 'ovsdb-tool create-cluster'"
            )
        if self._model == "relay" or not (role.get("leader") and role.get("connected")):
            raise StoreUnavailable("it is not the leader")
        self._has_pulses = "Pulse" in (await self._client.call("get_schema", DATABASE))["tables"]
        if not (await self._transact(_READ_HEAD))[0]["rows"]:
            # One of two first clients is refused, because the table takes one row.
            await self._client.call("transact", DATABASE, {"op": "insert", "table": "Head", "row": {}})

    async def append(self, entry: bytes) -> None:
        *_, head, recent, _ = await self._transact(
            {"op": "mutate", "table": "Head", "where": [], "mutations": [["last", "+=", 1]]},
            {"op": "mutate", "table": "Entry", "where": _UNNUMBERED, "mutations": [["age", "+=", 1]]},
            # With its UUID the row is inserted once, even if a deposed leader repeats the transaction.
            {
                "op": "insert",
                "table": "Entry",
                "uuid": str(uuid4()),
                "row": {"data": b64encode(entry).decode()},
            },
            _READ_HEAD,
            {"op": "select", "table": "Entry", "where": _UNNUMBERED, "columns": ["_uuid", "age"]},
            {"op": "commit", "durable": True},
        )
        last = head["rows"][0]["last"]
        if last % _NUMBER_EVERY == 0:
            await self._number(recent["rows"], last)

    async def entries(self) -> AsyncIterator[tuple[int, bytes]]:
        new_rows = {"columns": ["position", "age", "data"], "select": {"modify": False, "delete": False}}
        tables = {"Head": [{"columns": ["last"]}], "Entry": [new_rows]}
        update = await self._client.call("monitor_cond", DATABASE, "entries", tables)
        while update is not None:
            # An update has whole transactions, so new entries come with the `last` that their ages refer to.
            for head in _rows(update, "Head"):
                rows = _rows(update, "Entry")
                found = {row.get("position") or head["last"] - row.get("age", 0): row["data"] for row in rows}
                for position in sorted(found):
                    yield position, b64decode(found[position])
            update = await self._updates.get()
        raise StoreUnavailable(self._client.lost_reason)

    async def last(self) -> int:
        (head,) = await self._transact(_READ_HEAD)
        return int(head["rows"][0]["last"])

    async def trim(self, up_to: int) -> None:
        where = [["position", ">", 0], ["position", "<=", up_to]]
        await self._transact({"op": "delete", "table": "Entry", "where": where})

    async def write_pulse(self, lease: LeaseId, pulse: int) -> None:
        if not self._has_pulses:
            raise StoreError(_OLD_SCHEMA)
        insert = {"op": "insert", "table": "Pulse", "row": {"lease": lease, "pulse": pulse}}
        await self._transact(_on_pulse("delete", lease), insert)

    async def read_pulse(self, lease: LeaseId) -> int:
        if not self._has_pulses:
            return 0
        (found,) = await self._transact({**_on_pulse("select", lease), "columns": ["pulse"]})
        return max((int(row["pulse"]) for row in found["rows"]), default=0)

    async def remove_pulse(self, lease: LeaseId) -> None:
        if self._has_pulses:
            await self._transact(_on_pulse("delete", lease))

    async def problems(self) -> list[str]:
        found = [] if self._has_pulses else [_OLD_SCHEMA]
        if self._model == "clustered" and len(self._url.addresses) == 1:
            found.append(
                "the store is unavailable when another member is the leader: name all members in the "
                "store's URL"
            )
        return found

    async def close(self) -> None:
        self._client.end("the connection was closed")

    async def _number(self, rows: list[Any], last: int) -> None:
        """Store the positions of `rows`. If the server refuses, the next writer does."""
        updates = (
            {
                "op": "update",
                "table": "Entry",
                "where": [["_uuid", "==", row["_uuid"]]],
                "row": {"position": last - row["age"]},
            }
            for row in rows
        )
        await self._client.call("transact", DATABASE, *updates)

    async def _transact(self, *operations: object) -> Any:
        results = await self._client.call("transact", DATABASE, *operations)
        for failed in (result for result in results if result and "error" in result):
            reason = f"{failed['error']}, {failed.get('details', '')}"
            if failed["error"] == "I/O error":
                raise StoreError(reason, "it may be full, free space on its disk")
            raise StoreUnavailable(reason)
        return results

    def _on_event(self, event: Notified | None) -> None:
        if event is None:
            self._updates.put_nowait(None)
        elif (event.method, event.params[0]) == ("update2", "entries"):
            self._updates.put_nowait(event.params[1])
        else:
            self._client.end("it is not the leader any more")


def _on_pulse(operation: str, lease: LeaseId) -> dict[str, object]:
    return {"op": operation, "table": "Pulse", "where": [["lease", "==", lease]]}


def _rows(update: Any, table: str) -> list[Any]:
    """Return the rows of a table in a monitor's update; they lack the columns that are 0 or false."""
    return [row for change in update.get(table, {}).values() for row in change.values()]
