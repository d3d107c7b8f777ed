"""The verdict on a replay: each difference from a release needs an excuse in `breaks.py`."""

from collections.abc import Iterable, Mapping
from pathlib import Path

from tests.releases.breaks import BREAKS

LAST_RELEASE = Path(__file__).parent / "1aa4a6bc"
REPLAYS = (
    *("surface", "commands", "requests", "moves", "labels", "options", "plugin"),
    *("answers", "host answers", "maintenance answers", "relay answers"),
)
"""Each has one test, and its name begins the differences that this test finds."""


def faults(
    replay: str, differences: Iterable[str], release: Path, breaks: Mapping[str, Iterable[str]] = BREAKS
) -> list[str]:
    """Return the differences without an excuse, and for the last release also the needless excuses."""
    assert replay in REPLAYS
    lines = [f"{replay}: {difference}" for difference in differences]
    excuses = tuple(excuse for own in breaks.values() for excuse in own if excuse.startswith(f"{replay}: "))
    unexcused = [line for line in lines if not line.startswith(excuses)]
    if release != LAST_RELEASE:
        return unexcused
    needless = (excuse for excuse in excuses if not any(line.startswith(excuse) for line in lines))
    return [*unexcused, *(f"the excuse {excuse!r} matches no difference" for excuse in needless)]


def check(replay: str, differences: Iterable[str], release: Path = LAST_RELEASE) -> None:
    """Fail with all faults, one a line."""
    found = faults(replay, differences, release)
    assert not found, "\n".join(("see tests/releases/breaks.py:", *found))
