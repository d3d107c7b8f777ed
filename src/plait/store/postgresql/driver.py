"""PostgreSQL: `postgresql[+tls]://user[:password]@host[,host…][/database]`.

Each operation is one statement, so a client that hangs holds no lock. A client has one connection, for
statements and notifications, because each costs the server a process.
"""

import asyncio
import hashlib
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import asyncpg

from plait.store.api import (
    Batch,
    Change,
    Committed,
    Compare,
    Conflict,
    Driver,
    Item,
    LeaseId,
    Revision,
    Snapshot,
    StoreError,
    StoreUnavailable,
    Write,
)
from plait.store.interest import History
from plait.store.remote.arguments import flat_compare, flat_write
from plait.store.remote.connection import ANSWER_TIMEOUT_S, HISTORY_BYTES, Connection, reason_of
from plait.store.remote.servers import WRONG_LOGIN, Servers
from plait.store.remote.store import RemoteStore
from plait.store.url import LIBPQ_NAMES, Address, ServerUrl, parse

PORT = 5432
SCHEMA_VERSION = 1

_HERE = Path(__file__).parent
_SETTINGS = {
    "application_name": "plait",
    # A writer that has waited for the lock must see the commit before its own.
    "default_transaction_isolation": "read committed",
    "standard_conforming_strings": "on",
    # Plans are kept, and one that was made for an empty table must also suit a full one.
    "plan_cache_mode": "force_generic_plan",
    "enable_seqscan": "off",
    "jit": "off",
    # The server frees the connections of clients that have given up or died.
    "lock_timeout": f"{ANSWER_TIMEOUT_S / 2:.0f}s",
    "idle_in_transaction_session_timeout": f"{ANSWER_TIMEOUT_S:.0f}s",
    "tcp_keepalives_idle": "30",
    "tcp_user_timeout": "60000",
}
_WAYS_OUT = {
    "28": WRONG_LOGIN,
    "3D000": "create the database, or correct the store's URL",
    "42501": "make the user the owner of the database, or of its schema plait",
    "53100": "it is full, free space on its disk",
    "53300": "raise max_connections",
    "54": "use a shorter name",
    "55P03": "another commit hangs, check its disk and its synchronous standby",
}
"""Remedies by the beginning of their SQLSTATE (the manual's appendix A). Other errors end the connection."""

_READ = r"""
    SELECT revision, stamp, ARRAY(
        SELECT (number, found.key, found.value, found.revision)
        FROM unnest($1::bytea[]) WITH ORDINALITY prefixes(prefix, number), LATERAL (
            SELECT * FROM plait.items WHERE key >= prefix AND key < prefix || '\xff'::bytea
            ORDER BY key LIMIT $2
        ) found ORDER BY number, found.key
    ) FROM plait.state"""
_GET = """
    SELECT revision, stamp, ARRAY(SELECT (key, value, revision) FROM plait.items WHERE key = ANY($1))
    FROM plait.state"""
_HISTORY = r"""
    SELECT revision, stamp, CASE WHEN compacted < $2 THEN ARRAY(
        SELECT (key, value) FROM plait.changes
        WHERE revision BETWEEN $2 AND $3 AND key >= $1 AND key < $1 || '\xff'::bytea ORDER BY revision, key
    ) END FROM plait.state"""
_STAMP = "SELECT revision, stamp, (SELECT stamp FROM plait.commits WHERE revision = $1) FROM plait.state"
_WITHOUT_STANDBY = "RETURNING set_config('synchronous_commit', 'local', true)"
"""Hosts stay alive while commits wait for a standby. A lease that a failover loses is granted again."""
_GRANT = f"""
    INSERT INTO plait.leases SELECT $1, ttl, now() + ttl FROM make_interval(secs => $2) ttl
    ON CONFLICT DO NOTHING {_WITHOUT_STANDBY}"""
_KEEP_ALIVE = f"UPDATE plait.leases SET deadline = clock_timestamp() + ttl WHERE id = $1 {_WITHOUT_STANDBY}"
_HAS_TABLES = "SELECT EXISTS (SELECT FROM pg_tables WHERE (schemaname, tablename) = ('plait', 'state'))"
_BATCH_COMMITS = 500


def open_store(text: str) -> Driver:
    """Raises StoreError for a wrong URL."""
    url = parse(_from_libpq(text), port=PORT, options=("sslmode",))
    if (mode := url.options.get("sslmode", "disable")) != "disable":
        raise StoreError(f"store URL has sslmode={mode!r}", "use verify-full, verify-ca, require or disable")
    return RemoteStore(Servers("postgresql", url.addresses, partial(_connect, url)).dial, url.addresses)


def _from_libpq(text: str) -> str:
    """Translate libpq's options for TLS. Unlike there, `require` verifies the server."""
    for ours, theirs in LIBPQ_NAMES.items():
        text = re.sub(f"(?<=[?&]){theirs}=", f"{ours}=", text)
    mode = "(?<=[?&])sslmode=(?:require|verify-(ca|full))"
    text, is_tls = re.subn(mode, lambda found: f"verify={found[1] or 'full'}", text)
    return "postgresql+tls:" + text.partition(":")[2] if is_tls else text


async def _connect(url: ServerUrl, address: Address) -> Connection:
    with _refusals():
        client = await asyncpg.connect(
            host=address.host,
            port=address.port,
            user=url.user or "plait",
            password=url.password,
            database=url.path or "plait",
            ssl=url.tls.context() if url.tls else False,
            server_settings=_SETTINGS,
        )
        try:
            await _prepare(client)
        except BaseException:
            client.terminate()
            raise
    return PostgresqlConnection(client, address)


async def _prepare(client: asyncpg.Connection) -> None:
    """Require a primary, and create the tables at their first use."""
    if await client.fetchval("SHOW transaction_read_only") == "on":
        raise StoreUnavailable("it is a standby, or read-only")
    if not await client.fetchval(_HAS_TABLES):
        await client.execute("BEGIN; SELECT pg_advisory_xact_lock(hashtext('plait'))")
        if not await client.fetchval(_HAS_TABLES):
            # "IF NOT EXISTS" would need the right to create schemas even if this one exists.
            if await client.fetchval("SELECT to_regnamespace('plait') IS NULL"):
                await client.execute("CREATE SCHEMA plait")
            await client.execute((_HERE / "schema.sql").read_text())
            first_row = "INSERT INTO plait.state (version, history_bytes) VALUES ($1, $2)"
            await client.execute(first_row, SCHEMA_VERSION, HISTORY_BYTES)
        await client.execute("COMMIT")
    if (version := await client.fetchval("SELECT version FROM plait.state")) != SCHEMA_VERSION:
        raise StoreError(
            f"its schema plait has version {version}, not {SCHEMA_VERSION}", "upgrade Plait here"
        )


@contextmanager
def _refusals() -> Iterator[None]:
    try:
        yield
    except asyncpg.PostgresError as error:
        for code, way_out in _WAYS_OUT.items():
            # After a PANIC, as for a full write-ahead log, nothing is known about the commit.
            if error.sqlstate.startswith(code) and error.severity_en != "PANIC":
                raise StoreError(reason_of(error), way_out) from None
        raise


class PostgresqlConnection(Connection):
    """A session on the primary; statements take turns."""

    def __init__(self, client: asyncpg.Connection, address: Address) -> None:
        super().__init__(f"postgresql {address}")
        self._client = client
        self._turn = asyncio.Lock()
        self._directories: dict[str, str] = {}
        client.add_termination_listener(lambda _: self.fail("it has closed the connection"))

    async def read(self, prefixes: Sequence[str], most: int | None) -> list[Snapshot]:
        revision, rows = await self._at_head(_READ, [prefix.encode() for prefix in prefixes], most)
        found: list[dict[str, Item]] = [{} for _ in prefixes]
        for number, key, value, written in rows:
            found[number - 1][key.decode()] = Item(value, written)
        return [Snapshot(revision, items) for items in found]

    async def get(self, keys: Sequence[str]) -> Snapshot:
        revision, rows = await self._at_head(_GET, [key.encode() for key in keys])
        return Snapshot(revision, {key.decode(): Item(value, written) for key, value, written in rows})

    async def commit(
        self, compares: Sequence[Compare], writes: Sequence[Write]
    ) -> Committed | Conflict | None:
        compared = [(kind, text.encode(), at) for kind, text, at in map(flat_compare, compares)]
        written = [(key.encode(), value, lease) for key, value, lease in map(flat_write, writes)]
        columns = [[row[column] for row in rows] for rows in (compared, written) for column in range(3)]
        revision, failed = await self._at_head("SELECT * FROM plait.commit($1, $2, $3, $4, $5, $6)", *columns)
        if failed is None:
            return None
        return Conflict(tuple(compares[index] for index in failed)) if failed else Committed(revision)

    async def history(self, prefix: str, first: Revision) -> History | None:
        last = Revision(first + _BATCH_COMMITS)
        revision, rows = await self._at_head(_HISTORY, prefix.encode(), first, last)
        if rows is None:
            return None
        changes = tuple(Change(key.decode(), value) for key, value in rows)
        return History(Batch(min(last, revision), changes), more=last < revision)

    async def stamp(self, revision: Revision) -> int | None:
        _, stamp = await self._at_head(_STAMP, revision)
        return None if stamp is None else int(stamp)

    async def subscribe(self, directory: str) -> None:
        self._directories[_channel(directory)] = directory
        async with self._turn:
            await self._client.add_listener(_channel(directory), self._on_notification)

    async def unsubscribe(self, directory: str) -> None:
        del self._directories[_channel(directory)]
        async with self._turn:
            await self._client.remove_listener(_channel(directory), self._on_notification)

    async def grant(self, lease: LeaseId, ttl_s: float) -> None:
        await self._rows(_GRANT, lease, ttl_s)

    async def keep_alive(self, lease: LeaseId) -> bool:
        return bool(await self._rows(_KEEP_ALIVE, lease))

    async def revoke(self, lease: LeaseId) -> None:
        await self._rows("SELECT plait.revoke($1, 'infinity')", lease)

    async def expire(self) -> float | None:
        _, due_s = await self._at_head("SELECT revision, stamp, plait.expire() FROM plait.state")
        return None if due_s is None else float(due_s)

    async def compact(self, revision: Revision) -> None:
        await self._rows("SELECT plait.compact($1)", revision)

    async def problems(self) -> list[str]:
        return [problem for (problem,) in await self._rows((_HERE / "problems.sql").read_text())]

    async def disconnect(self) -> None:
        self._client.terminate()

    async def _rows(self, statement: str, *arguments: object) -> Any:
        async with self._turn:
            with _refusals():
                return await self._client.fetch(statement, *arguments)

    async def _at_head(self, statement: str, *arguments: object) -> tuple[Revision, Any]:
        """Run a statement whose one row has revision, stamp and a result."""
        ((revision, stamp, result),) = await self._rows(statement, *arguments)
        return self.advance(revision, stamp), result

    def _on_notification(self, _client: object, _pid: int, channel: str, revision: str) -> None:
        if channel in self._directories:
            self.interest.touch(int(revision), [self._directories[channel]])


def _channel(directory: str) -> str:
    """As in `plait.announce`."""
    return "plait_" + hashlib.sha256(directory.encode()).hexdigest()[:32]
