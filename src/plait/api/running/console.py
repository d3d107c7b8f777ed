"""Standard output and standard error for each thread, so that commands print to their callers."""

import io
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from typing import Any, TextIO, cast

from plait.cli.remote.protocol import Output

_of_thread = threading.local()


class _Switch:
    """A stream that delegates to the thread's own stream, if the thread has one."""

    def __init__(self, name: str, usual: TextIO) -> None:
        self._name = name
        self._usual = usual

    def __getattr__(self, attribute: str) -> Any:
        return getattr(getattr(_of_thread, self._name, self._usual), attribute)


class _Pipe(io.RawIOBase):
    def __init__(self, receive: Callable[[bytes], None]) -> None:
        self._receive = receive

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        if content := bytes(memoryview(data)):
            self._receive(content)
        return len(content)


def _text_stream(receive: Callable[[bytes], None]) -> TextIO:
    return io.TextIOWrapper(cast(Any, _Pipe(receive)), "utf-8", "backslashreplace", write_through=True)


@contextmanager
def by_thread() -> Iterator[None]:
    """Let threads `attach` streams of their own inside the block."""
    with (
        redirect_stdout(cast(TextIO, _Switch("stdout", sys.stdout))),
        redirect_stderr(cast(TextIO, _Switch("stderr", sys.stderr))),
    ):
        yield


def attach(receive: Callable[[Output], None]) -> None:
    """Pass all that this thread prints from now on to `receive`."""
    _of_thread.stdout = _text_stream(lambda data: receive(Output(data)))
    _of_thread.stderr = _text_stream(lambda data: receive(Output(data, is_error=True)))
