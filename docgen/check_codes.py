"""Generates the list of fault codes in docs/reference/doctor.md.

The list comes from the checks' source. `FaultKind.check` is not enough, because only kinds that the agent
finds by other means declare it.
"""

import inspect
import re
from collections.abc import Callable, Iterator

from plait.doctor.examination import CHECKS
from plait.doctor.fault_catalogue import declared
from plait.model.health.faults import FaultKind

_MARK = "<!-- make docs generates the rest of this page. -->\n"
_CALL_OR_CONSTANT = re.compile(r"(?<![\w.])(?:(\w+)\.)?(\w+(?=\()|[A-Z]\w+)")


def with_codes(page: str) -> str:
    """Return `page` with a current list of each check's codes at its end."""
    kinds, lines = declared(), []
    for name, check in CHECKS.items():
        codes = {*_codes_in(check, set()), *(kind.code for kind in kinds if kind.check == name)}
        lines.append(f"- **{name}:** " + ", ".join(f"[`{code}`](faults.md#{code})" for code in sorted(codes)))
    return "\n".join((page.partition(_MARK)[0] + _MARK, *lines, ""))


def _codes_in(function: Callable[..., object], seen: set[object]) -> Iterator[str]:
    """Yield the codes that a function refers to, and those of the doctor's functions that it calls."""
    seen.add(function)
    module = inspect.getmodule(function)
    for owner, name in _CALL_OR_CONSTANT.findall(inspect.getsource(function)):
        value = getattr(getattr(module, owner, None) if owner else module, name, None)
        if isinstance(value, FaultKind):
            yield value.code
        elif inspect.isfunction(value) and value.__module__.startswith("plait.doctor.") and value not in seen:
            yield from _codes_in(value, seen)
