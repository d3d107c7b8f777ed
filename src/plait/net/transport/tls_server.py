"""A server's TLS context that follows its files, so that a renewal needs no restart."""

import ssl
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from plait.model.messages import PlaitError


def following(files: Callable[[], Sequence[Path]], load: Callable[..., ssl.SSLContext]) -> ssl.SSLContext:
    """Return a context that serves each connection with `load(*files())`. The first load may raise.

    Files that can't be used leave the former ones in force, because their owner may be replacing them.
    """
    present = first = load(*files())
    loaded: list[bytes] = []

    def choose(connection: ssl.SSLObject, name: str | None, _: ssl.SSLContext) -> None:
        nonlocal present, loaded
        with suppress(OSError, PlaitError):
            paths = files()
            if (contents := [path.read_bytes() for path in paths]) != loaded:
                present, loaded = load(*paths), contents
        connection.context = present

    # OpenSSL also calls it for a client that sends no server name.
    first.sni_callback = choose
    return first
