"""Small files that only this host's administrator may read."""

import os
from contextlib import suppress
from pathlib import Path


def read_secret(path: Path | None) -> bytes | None:
    """Return the file's content; None if there is no file, or it can't be read."""
    with suppress(OSError):
        return None if path is None else path.read_bytes()
    return None


def write_secret(path: Path, data: bytes) -> None:
    """Write the file atomically. Raises OSError."""
    fresh = path.with_name(path.name + ".new")
    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    file = os.open(fresh, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
    with os.fdopen(file, "wb") as writer:
        writer.write(data)
    fresh.replace(path)
