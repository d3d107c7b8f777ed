"""Modules of Plait as machine code (mypyc), for benchmarks whose simulations take hours.

The product is not compiled: what is compiled here is a copy of the same source, which does the same.
"""

import hashlib
import os
import shutil
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

import plait
from frame.record import RESULTS

SOURCE = Path(__file__).resolve().parents[2] / "src"
_MEMORY = {"PYTHONMALLOC": "malloc", "GLIBC_TUNABLES": "glibc.malloc.hugetlb=1"}
"""Large pages, because the memory of a thousand hosts exceeds the processor's TLB."""


def restart_compiled(modules: Iterable[str]) -> None:
    """Restart this program with these modules compiled, unless they are; takes a minute the first time.

    `modules`: files below `src`.
    """
    if RESULTS in Path(plait.__file__).parents:
        return
    folder = _compiled(sorted(modules))
    environment = {**os.environ, **_MEMORY, "PYTHONPATH": f"{folder}:{os.getenv('PYTHONPATH', '')}"}
    os.execve(sys.executable, [sys.executable, *sys.argv], environment)


def _compiled(modules: list[str]) -> Path:
    words = b"".join((SOURCE / module).read_bytes() for module in modules)
    folder = RESULTS / f"compiled-{hashlib.sha256(words).hexdigest()[:12]}"
    if folder.exists():
        return folder
    fresh = folder.with_suffix(".new")
    shutil.rmtree(fresh, ignore_errors=True)
    shutil.copytree(SOURCE, fresh, ignore=shutil.ignore_patterns("__pycache__"))
    print(f"compiling {len(modules)} modules into {folder}", flush=True)
    flags = ["--ignore-missing-imports", "--follow-imports=silent"]
    subprocess.run(
        [sys.executable, "-m", "mypyc", *flags, *modules], cwd=fresh, check=True, capture_output=True
    )
    shutil.rmtree(fresh / "build")
    fresh.rename(folder)
    return folder
