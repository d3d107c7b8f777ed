"""Keys that wait to be sent, in an order that needs no sorting: by table."""

from collections.abc import Iterator

from plait.flows.pipeline import Table


class Backlog:
    """A set of flow keys, grouped by table. The cost of taking keys does not depend on how many wait."""

    def __init__(self) -> None:
        self._tables: dict[int, set[bytes]] = {}

    def __len__(self) -> int:
        return sum(map(len, self._tables.values()))

    def __contains__(self, key: object) -> bool:
        return isinstance(key, bytes) and key in self._tables.get(key[0], ())

    def __iter__(self) -> Iterator[bytes]:
        for keys in self._tables.values():
            yield from keys

    def add(self, key: bytes) -> None:
        if (keys := self._tables.get(key[0])) is None:
            keys = self._tables[key[0]] = set()
        keys.add(key)

    def discard(self, key: bytes) -> None:
        keys = self._tables.get(key[0])
        if keys is not None:
            keys.discard(key)
            if not keys:
                del self._tables[key[0]]

    def clear(self) -> None:
        self._tables.clear()

    def take(self, limit: int, *, last_table_first: bool) -> list[bytes]:
        """Remove and return at most `limit` keys, table by table; those of PEERS when there are no others."""
        taken: list[bytes] = []
        towards = -1 if last_table_first else 1
        for table in sorted(self._tables, key=lambda table: (table == Table.PEERS, towards * table)):
            keys = self._tables[table]
            while keys and len(taken) < limit:
                taken.append(keys.pop())
            if not keys:
                del self._tables[table]
            if len(taken) >= limit:
                break
        return taken
