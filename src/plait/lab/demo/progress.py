"""Dots that show that a demo still runs while it has nothing to print."""

import io
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stdout
from typing import TextIO

_TICK_S = 3.0
_SILENT_TICKS = 2
"""The first dot follows so many ticks without output."""
_ERASE_LINE = "\r\033[K"


class DottedOutput(io.TextIOBase):
    """Passes text on. Dots continue an open line, or else have their own, which a terminal erases."""

    def __init__(self, output: TextIO) -> None:
        self._output = output
        self._lock = threading.Lock()
        self._ticks = 0
        self._is_line_open = False

    def write(self, text: str) -> int:
        if not text:
            return 0
        with self._lock:
            if self._ticks > _SILENT_TICKS:
                line_end = _ERASE_LINE if self.isatty() else "\n"
                self._output.write(" " if self._is_line_open else line_end)
            self._ticks, self._is_line_open = 0, not text.endswith("\n")
            return self._output.write(text)

    def tick(self) -> None:
        with self._lock:
            if self._ticks == _SILENT_TICKS and not self._is_line_open:
                self._output.write("  waiting ")
            self._ticks += 1
            if self._ticks > _SILENT_TICKS:
                self._output.write(".")
                self._output.flush()

    def end_line(self) -> None:
        """Let an error begin in a new line."""
        if self._is_line_open or self._ticks > _SILENT_TICKS:
            print(file=self._output, flush=True)

    def flush(self) -> None:
        self._output.flush()

    def isatty(self) -> bool:
        return self._output.isatty()


@contextmanager
def showing_progress() -> Iterator[threading.Event]:
    """Add dots to the standard output, until the block ends or sets the event."""
    output, is_over = DottedOutput(sys.stdout), threading.Event()

    def tick() -> None:
        while not is_over.wait(_TICK_S):
            output.tick()

    ticker = threading.Thread(target=tick, name="progress", daemon=True)
    ticker.start()
    try:
        with redirect_stdout(output):
            yield is_over
    finally:
        is_over.set()
        ticker.join()
        output.end_line()
