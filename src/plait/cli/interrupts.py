"""SIGTERM and SIGHUP end a command as Ctrl-C does: it undoes unfinished work, and prints one line.

A shell starts background work with SIGINT ignored, and nohup(1) with SIGHUP ignored; both stay so.
"""

import signal
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Any, TypeVar

import click

R = TypeVar("R")

_ENDS = (signal.SIGTERM, signal.SIGHUP)


class Interrupted(click.ClickException):
    exit_code = 130


def listen() -> None:
    """Let these signals raise KeyboardInterrupt from now on."""
    for number in _ENDS:
        if signal.getsignal(number) is signal.SIG_DFL:
            signal.signal(number, signal.default_int_handler)


def leave() -> None:
    """Let these signals end the process at once from now on, as by default."""
    for number in _ENDS:
        if signal.getsignal(number) is signal.default_int_handler:
            signal.signal(number, signal.SIG_DFL)


@contextmanager
def deferred() -> Iterator[Callable[[], bool]]:
    """Raise the first KeyboardInterrupt only after the block. Yields a test of whether one waits."""
    taken, is_interrupted = _raising(), False

    def restore() -> None:
        for number in taken:
            signal.signal(number, signal.default_int_handler)

    def note(*_: object) -> None:
        nonlocal is_interrupted
        is_interrupted = True
        restore()

    for number in taken:
        signal.signal(number, note)
    try:
        yield lambda: is_interrupted
    finally:
        restore()
        if is_interrupted:
            raise KeyboardInterrupt


def _raising() -> list[signal.Signals]:
    """Return the signals that raise KeyboardInterrupt."""
    return [each for each in (signal.SIGINT, *_ENDS) if signal.getsignal(each) is signal.default_int_handler]


def run(work: Coroutine[Any, Any, R]) -> R:
    """`asyncio.run` that cancels `work` by any of these signals, and by SIGINT between two steps of the loop.

    The handler that `asyncio.run` has for SIGINT may cancel amid one, whose traceback would then be printed.
    Raises KeyboardInterrupt once `work` has ended; a second Ctrl-C ends it at once.
    """
    import asyncio

    taken = _raising()

    async def until_interrupted() -> R:
        task, loop = asyncio.current_task(), asyncio.get_running_loop()
        assert task is not None

        def interrupt(number: signal.Signals) -> None:
            task.cancel()
            if number == signal.SIGINT:
                # From now on SIGINT raises KeyboardInterrupt wherever the work is.
                loop.remove_signal_handler(number)

        for number in taken:
            loop.add_signal_handler(number, interrupt, number)
        return await work

    try:
        return asyncio.run(until_interrupted())
    except asyncio.CancelledError:
        raise KeyboardInterrupt from None
    finally:
        # The loop leaves the system's default behind.
        for number in taken:
            signal.signal(number, signal.default_int_handler)
