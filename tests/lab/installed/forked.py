"""A program that runs hundreds of `plait` commands, each in a fork, because a start takes ten times as long.

Standard input is a JSON object:

    files      name -> text, for the folder in which the commands run
    stages     lists of commands; each list adds to the folder and the store of the one before it
    commands   [arguments, seconds, stages]: each runs on a copy of so many stages, the last first, until it
               is not refused; after the seconds it is killed, unless they are 0

Standard output has, for each command, the exit code and the standard error of each of its runs.
"""

import gc
import json
import os
import pkgutil
import shutil
import signal
import sys
import traceback
from importlib import import_module
from importlib.metadata import entry_points
from pathlib import Path

import plait

WORK, ERRORS = Path("/run/work"), Path("/run/errors")
(_ENTRY,) = entry_points(group="console_scripts", name="plait")


def run(arguments: list[str], limit_s: float = 0) -> tuple[int, str]:
    """Return the exit code and the standard error of a command."""
    if pid := os.fork():
        return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), ERRORS.read_text()
    os.chdir(WORK)
    os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
    os.dup2(os.open(ERRORS, os.O_WRONLY | os.O_CREAT | os.O_TRUNC), 2)
    sys.argv, code = ["plait", *arguments], 1
    signal.setitimer(signal.ITIMER_REAL, limit_s)
    try:
        _ENTRY.load()()
    except SystemExit as end:
        code = int(end.code or 0)
    except BaseException:
        traceback.print_exc()
    sys.stderr.flush()
    os._exit(code)


def tries(arguments: list[str], limit_s: float, stages: list[Path]) -> list[tuple[int, str]]:
    """Run a command on one stage after the other, while it is refused."""
    ends = []
    for stage in stages:
        shutil.rmtree(WORK)
        shutil.copytree(stage, WORK)
        ends.append(run(arguments, limit_s))
        code, errors = ends[-1]
        # `why` ends with 1 and no error if a connection would not pass.
        if code != 1 or not errors:
            break
    return ends


def main() -> None:
    order = json.load(sys.stdin)
    for module in pkgutil.walk_packages(plait.__path__, "plait."):
        if not module.name.startswith("plait.store.contract"):
            import_module(module.name)
    gc.freeze()
    os.environ.update(PLAIT_STORE=f"sqlite://{WORK}/plait.db", HOME=str(WORK))
    for name, text in order["files"].items():
        (WORK / name).parent.mkdir(parents=True, exist_ok=True)
        (WORK / name).write_text(text)
    stages: list[Path] = []
    for stage in order["stages"]:
        for arguments in stage:
            code, errors = run(arguments)
            if code:
                sys.exit(f"plait {' '.join(arguments)}: {errors}")
        stages.insert(0, shutil.copytree(WORK, Path(f"/run/stage-{len(stages)}")))
    print(json.dumps([tries(words, limit_s, stages[:count]) for words, limit_s, count in order["commands"]]))


if __name__ == "__main__":
    main()
