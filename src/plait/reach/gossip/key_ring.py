"""The keys that encrypt gossip. The store distributes them, and each host keeps a copy on disk for outages.

The first agent that finds no ring creates one. A client that may read the store can read the keys, too: it
could write all that gossip carries as well.
"""

import secrets
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from pathlib import Path
from typing import ClassVar

import structlog

from plait.model import codec
from plait.model.checks import Invalid
from plait.model.entities import Entity
from plait.net.disk.files import read_secret, write_secret
from plait.store import keys
from plait.store.api import ABSENT, KeyAt, Put, Store, StoreError
from plait.store.follow import Changes, Full, follow
from plait.wire.gossip.encryption import KEY_BYTES, key_id

log = structlog.get_logger("plait.gossip")

MOST_KEYS = 4


class KeyRing(Entity, frozen=True, kw_only=True, gc=False):
    """Keys as hex digits: the first encrypts, and all of them decrypt."""

    kind: ClassVar[str] = "key ring"

    keys: tuple[str, ...]

    def __post_init__(self) -> None:
        if not 1 <= len(self.keys) <= MOST_KEYS:
            raise Invalid(f"a key ring has 1 to {MOST_KEYS} keys, not {len(self.keys)}")
        for key in self.keys:
            try:
                is_whole = len(bytes.fromhex(key)) == KEY_BYTES
            except ValueError:
                is_whole = False
            if not is_whole:
                # The key itself must not be seen in a log.
                raise Invalid(f"a key of the ring is not {KEY_BYTES} bytes in hex digits")

    @property
    def raw(self) -> tuple[bytes, ...]:
        return tuple(map(bytes.fromhex, self.keys))

    @property
    def ids(self) -> tuple[str, ...]:
        """The public ids of the keys."""
        return tuple(key_id(key).hex() for key in self.raw)


def new_key() -> str:
    return secrets.token_hex(KEY_BYTES)


async def rings(store: Store, path: Path | None) -> AsyncGenerator[KeyRing, None]:
    """Yield the ring that this host has on disk (`path`), then that of the store, and every change."""
    known = _read(path)
    if known is not None:
        yield known
    async with aclosing(follow(store, keys.GOSSIP_KEYS)) as events:
        async for event in events:
            match event:
                case Full(_, items):
                    value = items.get(keys.GOSSIP_KEYS)
                    if value is None:
                        await _begin(store, known)
                case Changes(_, changes):
                    value = changes[-1].value
                case _:
                    continue
            ring = None if value is None else _decoded(value)
            if ring is not None and ring != known:
                known = ring
                _write(path, ring)
                yield ring


async def _begin(store: Store, known: KeyRing | None) -> None:
    """Write the first ring; of two agents that find none, one succeeds.

    A store that has lost its data gets the ring that is in use.
    """
    ring = known or KeyRing(keys=(new_key(),))
    with suppress(StoreError):
        await store.commit([KeyAt(keys.GOSSIP_KEYS, ABSENT)], [Put(keys.GOSSIP_KEYS, codec.encode(ring))])


def _decoded(value: bytes) -> KeyRing | None:
    try:
        return codec.decode(KeyRing, value)
    except Invalid as error:
        log.warning("gossip's key ring is unreadable, going on with the last one", reason=str(error))
        return None


def _read(path: Path | None) -> KeyRing | None:
    kept = read_secret(path)
    return None if kept is None else _decoded(kept)


def _write(path: Path | None, ring: KeyRing) -> None:
    if path is None:
        return
    try:
        write_secret(path, codec.encode(ring))
    except OSError as error:
        log.warning(
            "gossip's keys can't be kept: after a restart without the store this host can't gossip",
            path=str(path),
            reason=str(error),
        )
