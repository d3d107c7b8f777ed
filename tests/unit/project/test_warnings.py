"""Every warning and error in a log is either shown by the verdict of health, or harmless."""

import ast
import tomllib
from pathlib import Path

import pytest

SOURCE = Path(__file__).parents[3] / "src" / "plait"
TABLE = Path(__file__).with_name("warnings.toml")
_CALLS = ("log.warning(", "log.error(", "log.exception(", "log.critical(", "log.log(")


def logged() -> set[str]:
    """Return the events that may be logged as warnings or errors; `log.log` has the level first."""
    found = set()
    for path in SOURCE.rglob("*.py"):
        text = path.read_text()
        for node in ast.walk(ast.parse(text)) if any(each in text for each in _CALLS) else ():
            if isinstance(node, ast.Call) and f"{ast.unparse(node.func)}(" in _CALLS:
                event = node.args[ast.unparse(node.func) == "log.log"]
                found.add(event.value if isinstance(event, ast.Constant) else ast.unparse(event))
    return found


@pytest.mark.ci
def test_each_logged_warning_is_shown_in_the_verdict_or_is_harmless() -> None:
    judged = {event for reasons in tomllib.loads(TABLE.read_text()).values() for event in reasons}
    way_out = f"report it by a component or by engine.faults, or show that it is harmless; note it in {TABLE}"
    assert sorted(logged() - judged) == [], way_out
