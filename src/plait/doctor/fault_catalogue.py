"""All kinds of faults, wherever they are declared."""

from importlib import import_module
from pathlib import Path

from plait.model.health import components
from plait.model.health.faults import FaultKind


def declared() -> list[FaultKind]:
    """Return the kinds of all modules, by code."""
    package, kinds = Path(__file__).parents[1], set(components.KINDS)
    for file in package.rglob("*.py"):
        if "= FaultKind(" in file.read_text():
            module = import_module(".".join(file.relative_to(package.parent).with_suffix("").parts))
            kinds.update(value for value in vars(module).values() if isinstance(value, FaultKind))
    return sorted(kinds, key=lambda kind: kind.code)
