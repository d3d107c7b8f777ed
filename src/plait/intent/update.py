"""Changing plain fields of a named object, which networks, routers and both kinds of groups do alike."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any

import msgspec
from msgspec import UNSET

from plait.intent.commit.transactions import Failed, Plan, carry_out, updated
from plait.intent.lookup import names
from plait.intent.lookup.names import Named
from plait.store.api import Compare, Store


async def update(
    store: Store,
    kind: type[Named],
    project: str,
    ref: str,
    wanted: Mapping[str, Any],
    *,
    check: Callable[[Named], Awaitable[Sequence[Compare] | None]] | None = None,
) -> Named:
    """Change the fields of an object; UNSET leaves one as it is. Raises NotFound, Taken, Invalid, Stale.

    `check` may refuse the result. It may rely on records that can't change without the object's own record,
    and on those that its returned compares guard.
    """
    changes = {field: value for field, value in wanted.items() if value is not UNSET}

    async def make(failed: Failed) -> Plan[Named]:
        before, revision = await names.resolve(store, kind, project, ref)
        after = msgspec.structs.replace(before, **changes)
        conditions: Sequence[Compare] = (await check(after) or ()) if check is not None else ()
        if before.name != after.name:
            await names.refuse_taken(store, kind, project, after.name, failed)
        compares, writes = updated(before, after, revision)
        return Plan(after, (*compares, *conditions), tuple(writes))

    return await carry_out(store, make, f"{kind.kind} {ref!r}")
