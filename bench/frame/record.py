"""A benchmark's figures: printed as they come, and kept in `bench/results/` for `bench/run report`.

bench/run report               print the tables of all kept results
bench/run report port-up …     put the tables of these into bench/figures.md
"""

import ast
import json
import os
import platform
import re
import shutil
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any

from frame.figures import HEAD, Figure
from plait import __version__

RESULTS = Path(__file__).resolve().parent.parent / "results"
PAGE = RESULTS.parent / "figures.md"


class Record:
    """Figures of one run of the benchmark `name`. Those of a `part` don't replace those of the whole."""

    def __init__(self, name: str, *, part: str = "") -> None:
        self.name = f"{name}-{part}" if part else name
        self.figures: list[Figure] = []
        is_user_mode = _first("/proc/cpuinfo", "model name") == "UML"
        command = "scripts/kernel -- bench/run" if is_user_mode else "bench/run"
        self._facts: dict[str, Any] = {
            "version": __version__,
            "commit": _commit(),
            "command": " ".join([command, name, *sys.argv[1:]]),
            "machine": machine(),
            "load": os.getloadavg()[0],
        }
        print(f"{self._facts['machine']}; load {self._facts['load']:.2f}\n\n{HEAD}", flush=True)

    def add(
        self,
        what: str,
        values: Sequence[float],
        *,
        who: str = "Plait",
        at: str = "",
        unit: str = "ms",
    ) -> Figure:
        """Print a figure and keep it; what was measured so far is on disk at any time."""
        figure = Figure(what, at, who, unit, tuple(values))
        self.figures.append(figure)
        self._facts["load"] = max(self._facts["load"], os.getloadavg()[0])
        print(figure.row(), flush=True)
        RESULTS.mkdir(exist_ok=True)
        kept = {**self._facts, "figures": [asdict(each) for each in self.figures]}
        (RESULTS / f"{self.name}.json").write_text(json.dumps(kept, indent=1))
        return figure


def report() -> str:
    """Return all kept results as sections in Markdown."""
    return "\n".join(_section(path) for path in sorted(RESULTS.glob("*.json")))


def publish(names: Sequence[str]) -> None:
    """Replace the sections of these benchmarks in `PAGE`, and leave all others as they are."""
    head, *sections = re.split(r"^(?=## )", PAGE.read_text(), flags=re.MULTILINE)
    by_name = {section.split()[1]: section.rstrip() + "\n" for section in sections}
    by_name |= {name: _section(RESULTS / f"{name}.json") for name in names}
    PAGE.write_text(head + "\n".join(by_name[name] for name in sorted(by_name)))


def _section(path: Path) -> str:
    kept = json.loads(path.read_text())
    rows = [figure_of(each).row() for each in kept["figures"]]
    build = f"Plait {kept.get('version', __version__)} ({kept.get('commit', 'unknown')})"
    about = f"`{kept['command']}`, with {build}; {kept['machine']}; load up to {kept['load']:.0f}"
    return "\n".join([f"## {path.stem}", "", method(path.stem), "", about, "", HEAD, *rows, ""])


def method(name: str) -> str:
    """Return a benchmark's docstring in Markdown, without its usage. `name` may end in that of a part."""
    stem = name.replace("-", "_")
    scripts = (script for script in PAGE.parent.glob("*.py") if f"{stem}_".startswith(f"{script.stem}_"))
    script = max(scripts, key=lambda script: len(script.stem))
    paragraphs = (ast.get_docstring(ast.parse(script.read_text())) or "").split("\n\n")
    return "\n\n".join(
        f"```text\n{text}\n```" if "  " in text else text
        for text in paragraphs
        if not re.match(r" .*bench/run", text)
    )


def figure_of(kept: dict[str, Any]) -> Figure:
    """A figure as it was kept."""
    return Figure(kept["what"], kept["at"], kept["who"], kept["unit"], tuple(kept["values"]))


def machine() -> str:
    """Processor, cores, memory and the versions of what is measured, in one line."""
    model = _first("/proc/cpuinfo", "model name")
    memory = int(_first("/proc/meminfo", "MemTotal").split()[0]) / 1024**2
    versions = [f"Linux {platform.release()}", f"Python {platform.python_version()}"]
    for tool, name in (("ovs-vswitchd", "Open vSwitch"), ("etcd", "etcd")):
        if shutil.which(tool):
            first = subprocess.run([tool, "--version"], capture_output=True, text=True, check=False).stdout
            versions.append(f"{name} {first.splitlines()[0].split()[-1]}")
    return f"{model}, {os.cpu_count()} cores, {memory:.0f} GiB, {', '.join(versions)}"


def _commit() -> str:
    """Return the commit that is measured, and say if the product differs from it."""

    def git(*arguments: str) -> str:
        # In `scripts/kernel`, bench/ is a file system of its own, and git searches no further.
        return subprocess.run(["git", *arguments], cwd=PAGE.parents[1], capture_output=True, text=True).stdout

    changes = " with changes" if git("status", "--porcelain", "--", "src") else ""
    return (git("rev-parse", "HEAD")[:8] or "unknown") + changes


def _first(path: str, name: str) -> str:
    for line in Path(path).read_text().splitlines():
        if line.startswith(name):
            return line.partition(":")[2].strip()
    return "unknown"


if __name__ == "__main__":
    if sys.argv[1:]:
        publish(sys.argv[1:])
    else:
        print(report())
