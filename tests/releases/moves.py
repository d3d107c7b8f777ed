"""The answers of `plait docker move`, while a running project is split over two hosts and moved back.

`record.py` plays these lines with a release's source, and `tests/lab/upgrade` with this version's.
"""

import json
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from tests.lab.conftest import lab_name
from tests.lab.reference.folders import NOTES, Folder
from tests.releases.answers import answer_of

from plait.lab.engine import start_engines
from plait.lab.host import plait_command
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until

LINES = (
    "h1: --dry-run -o json",
    "h1: nothing -o json",
    "h1: db -o json",
    "h2: -o json",
    "h2: app sidecar -o json",
    "h1: -q",
    "h2: --add debug -o json",
    "h2: --remove debug -o json",
    "h2: --undo -o json",
    "h1: --undo -o json",
)
"""The host and the arguments of each move."""

_TIMEOUT_S = 180
_WRONG_USAGE = 2


def play(lines: Iterable[str], scratch: Path) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield each line with its answer, and with the state in which it has left its host."""
    with Lab.up(lab_name(), hosts=2, provider=True, cluster=True) as lab:
        lab.start_agents(docker=True, timeout_s=_TIMEOUT_S)
        engines = start_engines(lab.hosts.values(), "--userland-proxy=true")
        folders = {name: Folder(engine, scratch / name / "notes") for name, engine in engines.items()}
        for folder in folders.values():
            folder.write(NOTES)
        folders["h1"].run(plait_command(), "host-uplink", "enable")
        folders["h1"].compose("up", "-d")
        engines["h1"].docker("exec", "notes-db-1", "sh", "-c", "echo kept >/data/note")

        def is_stored() -> bool:
            return not any(host.ask("status")["unstored"] for host in lab.hosts.values())

        for line in lines:
            # An answer has the other host's containers from the store.
            wait_until(is_stored, "the store has all containers", timeout_s=_TIMEOUT_S, every_s=0.5)
            host, arguments = line.split(": ")
            yield line, _move(folders[host], arguments)


def _move(folder: Folder, arguments: str) -> dict[str, Any]:
    printed, before = folder.path.parent / "printed", folder.running()
    with folder.start("sh", "-c", f"plait docker move {arguments} >../printed") as process:
        print(f"{folder.engine.host.name}# plait docker move {arguments}\n{process.communicate()[0]}")
    running = folder.running()
    return {
        "code": process.returncode,
        "answer": None if process.returncode else answer_of(arguments, printed.read_text()),
        "running": sorted(running),
        "untouched": sorted(name for name, _ in running.items() & before.items()),
        "drivers": sorted(folder.drivers()),
        "files": sorted(folder.files()),
        "note": folder.note() if "app" in running else None,
    }


def recorded(release: Path) -> dict[str, dict[str, Any]]:
    """Return all that `play` has yielded for a release."""
    return dict(map(json.loads, (release / "moves.jsonl").read_text().splitlines()))
