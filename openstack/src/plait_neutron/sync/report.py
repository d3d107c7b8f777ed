"""Differences between Neutron and Plait, and errors, in words."""

from collections.abc import AsyncIterator, Iterable
from typing import Any

import msgspec

from plait.intent import IntentError
from plait.model.checks import Invalid
from plait.store.api import StoreError
from plait_neutron.sync.kind import Ref
from plait_neutron.sync.settler import Difference, Settler


async def differences(settler: Settler, refs: Iterable[Ref]) -> AsyncIterator[str]:
    """Yield a line for each of the objects that differs now. Raises as `Settler.settle`."""
    ids: dict[str, list[str]] = {}
    for ref in refs:
        ids.setdefault(ref.kind, []).append(ref.id)
    for kind in settler.kinds:
        if kind.name not in ids:
            continue
        now = await settler.compare(kind, ids[kind.name])
        for id, error in now.impossible.items():
            yield f"{kind.name} {id}: {reason(error)}"
        for id, difference in now.differences.items():
            yield f"{kind.name} {id}: {in_words(difference)}"


def reason(error: BaseException) -> str:
    """Return one line: of a group the first error, and the type of an unexpected one."""
    if isinstance(error, BaseExceptionGroup):
        return reason(error.exceptions[0])
    line = str(error).partition("\n")[0]
    is_foreseen = isinstance(error, IntentError | Invalid | StoreError)
    return line if is_foreseen else f"{type(error).__name__}: {line}"


def in_words(difference: Difference) -> str:
    """Return what has to change in Plait, like `host is 'h1', should be 'h2'`."""
    have, want = difference.have, difference.want
    if have is None:
        return "missing in Plait"
    if want is None:
        return "should not be in Plait"
    return "; ".join(
        f"{name} is {_text(getattr(have, name))}, should be {_text(getattr(want, name))}"
        for name in getattr(want, "_fields", None) or want.__struct_fields__
        if getattr(have, name) != getattr(want, name)
    )


def _text(value: Any) -> str:
    return msgspec.json.encode(value, enc_hook=sorted).decode()
