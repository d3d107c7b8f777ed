"""Following a walk of CONTRIBUTING.md in a copy of the source."""

import re
import shutil
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

import plait

Steps = Mapping[str, Mapping[str, str]]
"""File -> the beginning of a line -> the text that is added below that line."""


def follow_walk(title: str, steps: Steps, folder: Path) -> Path:
    """Copy the source into a folder, make the steps of the walk with this title, and return the copy."""
    guide = (Path(__file__).parents[2] / "CONTRIBUTING.md").read_text()
    walk = guide.partition(f"## {title}\n")[2].partition("\n## ")[0]
    assert re.findall(r"In `(\S+\.py)`", walk) == list(steps)
    source = shutil.copytree(Path(plait.__file__).parent, folder / "plait")
    for file, additions in steps.items():
        text = (source / file).read_text()
        for line, addition in additions.items():
            start = text.index("\n", text.index(f"\n{line}") + 1) + 1
            indent = "    " if text[start - 2] in "([{:" else ""
            text = f"{text[:start]}{indent}{addition}\n{text[start:]}"
        (source / file).write_text(text)
    return source


def run_on_copy(program: str, folder: Path, environment: Mapping[str, str] | None = None) -> list[str]:
    """Run a program with the copy in a folder, and return its output, split at form feeds."""
    done = subprocess.run(
        [sys.executable, "-c", program], cwd=folder, env=environment, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.split("\f")
