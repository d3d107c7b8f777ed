"""`plait-neutron sync --check` in a process that stays, because loading Neutron takes longer than a check."""

import asyncio
import gc
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import takewhile

_END = "end of check\n"


class Checker:
    def __init__(self, process: "subprocess.Popen[str]") -> None:
        self._process = process

    def differences(self) -> list[str]:
        """Return the lines that the command prints now."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        print(file=self._process.stdin, flush=True)
        lines = list(takewhile(_END.__ne__, self._process.stdout))
        assert self._process.poll() is None, "the checker has ended"
        return lines


@contextmanager
def running(config: Sequence[str]) -> Iterator[Checker]:
    """Yield a checker of the Neutron with these options. The process ends with its input."""
    command = [sys.executable, "-P", "-Wignore", __file__, "--check", *config]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, start_new_session=True
    ) as process:
        yield Checker(process)


def _serve() -> None:
    gc.set_threshold(100_000, 50, 100)
    from plait_neutron import cli

    with suppress(SystemExit):
        cli.sync_command.main(standalone_mode=False)
    for _ in sys.stdin:
        asyncio.run(cli._sync(check=True, strict=False))
        print(_END, end="", flush=True)


if __name__ == "__main__":
    _serve()
