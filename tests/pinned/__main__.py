"""Usage: python -m tests.pinned diff|record|print [PIN...]

diff     show how the texts differ from those of the commit that last recorded them
record   write the digests anew; only for an intended change, never for a refactoring
print    print the texts
"""

import os
import subprocess
import sys
from difflib import unified_diff
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.pinned.pins import DIGESTS, PINS, digests
from tests.pinned.world import World


def printed(world: World, pins: list[str]) -> str:
    return "".join(f"== {pin}: {name}\n{text}\n" for pin in pins for name, text in PINS[pin](world))


def recorded(pins: list[str]) -> str:
    """Return the texts as the commit that last changed the digests prints them."""
    commit = subprocess.check_output(["git", "log", "-1", "--format=%H", "--", DIGESTS], text=True).strip()
    with TemporaryDirectory() as folder:
        archive = subprocess.check_output(["git", "archive", commit, "src", "tests", "docgen"])
        subprocess.run(["tar", "-xC", folder], input=archive, check=True)
        command = [sys.executable, "-m", "tests.pinned", "print", *pins]
        environment = os.environ | {"PYTHONPATH": f"{folder}/src"}
        return subprocess.check_output(command, cwd=folder, env=environment, text=True)


def main(action: str = "", *chosen: str) -> None:
    pins = list(chosen or PINS)
    if action not in ("diff", "record", "print") or not set(pins) <= PINS.keys():
        sys.exit(f"{__doc__}\nPins: {' '.join(PINS)}")
    with TemporaryDirectory() as folder:
        world = World(Path(folder))
        if action == "record":
            for pin in pins:
                (DIGESTS / f"{pin}.txt").write_text(digests(PINS[pin](world)))
        elif action == "print":
            sys.stdout.write(printed(world, pins))
        else:
            before, now = recorded(pins).splitlines(True), printed(world, pins).splitlines(True)
            sys.stdout.writelines(unified_diff(before, now, "recorded", "now"))


if __name__ == "__main__":
    main(*sys.argv[1:])
