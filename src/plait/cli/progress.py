"""A line on the terminal while a command takes long: what it does, and for how many seconds.

A thread draws the line, because the command may compute without a pause. All other output erases it first.
"""

import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout, suppress
from itertools import cycle
from typing import Any, TextIO, cast

from plait.cli.output import printable

PATIENCE_S = 1.0
"""The time without output after which the line appears."""
_FRAME_S = 0.1
_ERASE = "\r\033[K"


@contextmanager
def shown(activity: Callable[[], str]) -> Iterator[None]:
    """Show the line on standard error, a terminal, during the block. Of nested blocks the outer counts."""
    is_on_server = threading.current_thread() is not threading.main_thread()
    if is_on_server or isinstance(sys.stderr, _ErasingStream) or os.environ.get("TERM") == "dumb":
        yield
        return
    line, is_done = _ProgressLine(sys.stderr, activity), threading.Event()

    def draw() -> None:
        # The terminal may hang up while the command undoes its work.
        with suppress(OSError):
            while not is_done.wait(_FRAME_S):
                line.draw()
            line.erase()

    out, err = (cast(TextIO, _ErasingStream(stream, line)) for stream in (sys.stdout, sys.stderr))
    thread = threading.Thread(target=draw, daemon=True)
    thread.start()
    try:
        with redirect_stdout(out), redirect_stderr(err):
            yield
    finally:
        is_done.set()
        thread.join()


class _ProgressLine:
    def __init__(self, terminal: TextIO, activity: Callable[[], str]) -> None:
        self._terminal = terminal
        self._activity = activity
        self._lock = threading.RLock()
        self._frames = cycle("|/-\\")
        self._began = self._written = time.monotonic()
        self._is_drawn = False
        self._is_free = True
        """Whether the other output has ended its line."""

    def draw(self) -> None:
        with self._lock:
            now = time.monotonic()
            if now - self._written < PATIENCE_S or not self._is_free or self._is_in_background():
                return
            text = f"{next(self._frames)} {printable(self._activity())} ({now - self._began:.0f} s)"
            # A line that wraps can't be erased.
            room = (os.get_terminal_size(self._terminal.fileno()).columns or 80) - 1
            print(_ERASE + text[:room], end="", file=self._terminal, flush=True)
            self._is_drawn = True

    def erase(self) -> None:
        with self._lock:
            if self._is_drawn:
                print(_ERASE, end="", file=self._terminal, flush=True)
            self._is_drawn, self._written = False, time.monotonic()

    def write(self, stream: TextIO, text: str) -> int:
        """Write other output in place of the line."""
        with self._lock:
            self.erase()
            count = stream.write(text)
            stream.flush()
            self._is_free = text.endswith("\n") if text else self._is_free
            return count

    def _is_in_background(self) -> bool:
        with suppress(OSError):
            return os.tcgetpgrp(self._terminal.fileno()) != os.getpgrp()
        return False


class _ErasingStream:
    """A stream that erases the line before it writes."""

    def __init__(self, stream: TextIO, line: _ProgressLine) -> None:
        self._stream = stream
        self._line = line

    def write(self, text: str) -> int:
        return self._line.write(self._stream, text)

    def flush(self) -> None:
        self._line.write(self._stream, "")

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)
