"""The sizes of all collections that can be reached from an object, so that tests also cover new ones.

The walk follows attributes, closures and the variables of waiting tasks. It leaves out the objects of tests,
and the caches that declare a limit by their type: `Recent`, `deque` with `maxlen`, `lru_cache` and `memo`.
"""

import asyncio
import types
from collections import Counter, deque
from collections.abc import Iterator, Mapping
from functools import partial
from weakref import WeakValueDictionary

from plait.model.recent import Recent
from plait.store import keys
from plait.store.api import Snapshot

_Place = tuple[str, object]
_FRAMES: dict[type, tuple[str, str]] = {
    types.CoroutineType: ("cr_frame", "cr_await"),
    types.AsyncGeneratorType: ("ag_frame", "ag_await"),
}


def sizes(root: object, *, without: tuple[type, ...] = ()) -> Counter[str]:
    """Return the number of entries by the attribute or variable that holds them."""
    found: Counter[str] = Counter()
    seen: dict[int, object] = {}
    queue: deque[_Place] = deque([("", root)])
    while queue:
        place, thing = queue.popleft()
        if id(thing) in seen or isinstance(thing, without) or _has_limit(thing):
            continue
        seen[id(thing)] = thing
        if isinstance(thing, dict | WeakValueDictionary):
            found[place] += len(thing)
            queue.extend((f"{place}[]", value) for value in thing.values())
        elif isinstance(thing, list | set | deque):
            found[place] += len(thing)
            queue.extend((f"{place}[]", value) for value in thing)
        elif isinstance(thing, tuple | frozenset):
            # Equal values may be one object or several, so only their holders count.
            queue.extend((f"{place}[]", value) for value in thing)
        elif isinstance(thing, asyncio.Queue):
            found[place] += thing.qsize()
        else:
            queue.extend(_parts(thing, place))
    assert found, f"no collection can be reached from {root!r}"
    return found


def differences(held: Counter[str], fresh: Counter[str], limits: Mapping[str, int] = {}) -> str:
    """Return a line for each place whose sizes differ, unless it is within its entry in `limits`."""
    return "".join(
        f"\n{place} has {held[place]} entries, and {fresh[place]} after a fresh start"
        for place in sorted({*held, *fresh})
        if held[place] != fresh[place] and held[place] > limits.get(place, -1)
    )


def former_reads(fresh: Counter[str]) -> dict[str, int]:
    """Return limits for the compiler's reads: by its rule 6, a living owner keeps some former ones."""
    places = ("Readers._readers", "Readers._readers[]", "Readers._shared")
    return {place: 2 * fresh[place] for place in places}


def kinds_of_keys(snapshot: Snapshot) -> Counter[str]:
    """Return the number of a store's keys by their first word, or two for claims: ids are random."""
    paths = (key.removeprefix(keys.ROOT).split("/") for key in snapshot.items)
    return Counter("/".join(path[: 2 if path[0] in ("alloc", "name") else 1]) for path in paths)


def _has_limit(thing: object) -> bool:
    return isinstance(thing, Recent) or (isinstance(thing, deque) and thing.maxlen is not None)


def _parts(thing: object, place: str) -> Iterator[_Place]:
    kind = type(thing)
    if isinstance(thing, types.MethodType):
        yield place, thing.__self__
    elif isinstance(thing, partial):
        yield place, (thing.func, thing.args)
    elif isinstance(thing, types.FunctionType) and thing.__module__.startswith("plait"):
        for name, cell in zip(thing.__code__.co_freevars, thing.__closure__ or (), strict=True):
            yield f"{thing.__qualname__}: {name}", cell.cell_contents
    elif isinstance(thing, asyncio.Task):
        yield place, thing.get_coro()
    elif isinstance(thing, asyncio.TaskGroup):
        yield place, thing._tasks
    elif kind in _FRAMES:
        frame, awaited = (getattr(thing, name) for name in _FRAMES[kind])
        yield place, awaited
        if frame is not None and frame.f_globals["__name__"].startswith("plait"):
            yield from (
                (f"{frame.f_code.co_qualname}: {name}", value) for name, value in frame.f_locals.items()
            )
    elif kind.__module__.startswith("plait") and not isinstance(thing, type):
        slots = (name for base in kind.__mro__ for name in base.__dict__.get("__slots__", ()))
        for name in (*getattr(thing, "__dict__", ()), *slots):
            yield f"{kind.__name__}.{name}", getattr(thing, name, None)
