"""A project's things in pages by name, at a cost that does not grow with their number.

A store reads the first keys under a prefix, and has no read that begins at a key. So the claims of names are
walked like a trie: down along the last name of the page before, then through the branches that follow it.
"""

import string

from plait.intent.lookup import listing, names
from plait.intent.lookup.names import Named
from plait.store.api import Reader

_CHARACTERS = sorted(f"{string.ascii_letters}{string.digits}_.-")
"""The characters of names (`checks.name`), in the order of keys."""


async def things_after(
    store: Reader, kind: type[Named], project: str, *, after: str, count: int, within: str = ""
) -> tuple[list[Named], str | None]:
    """Return the things with the next `count` names, and the last of these names; None after the last page.

    Only the records of things whose ids begin with `within` are read and returned.
    """
    prefix = names.name_key(kind, project, "")
    claims = await _claims_after(store, prefix, prefix + after, count)
    wanted = [key for _, id in claims if id.startswith(within) and (key := names.record_key(kind, id))]
    last = claims[-1][0].removeprefix(prefix) if len(claims) == count else None
    return await listing.records(store, kind, wanted), last


async def _claims_after(store: Reader, stem: str, after: str, count: int) -> list[tuple[str, str]]:
    """Return up to `count` keys under `stem` that follow the key `after`, which begins with `stem`."""
    first = await _first(store, stem, count + 1)
    found = [(key, id) for key, id in first if key > after]
    if len(first) <= count or len(found) >= count:
        return found[:count]
    branch = after[len(stem)]
    found = await _claims_after(store, stem + branch, after, count)
    for character in (each for each in _CHARACTERS if each > branch):
        if len(found) == count:
            break
        found += await _first(store, stem + character, count - len(found))
    return found


async def _first(store: Reader, prefix: str, count: int) -> list[tuple[str, str]]:
    items = (await store.first(prefix, count)).items
    return sorted((key, item.value.decode(errors="replace")) for key, item in items.items())
