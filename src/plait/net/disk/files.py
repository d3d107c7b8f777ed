"""Files that are replaced in one step, so that neither a reader nor a power cut finds half of one."""

import os
import tempfile
from contextlib import suppress
from pathlib import Path


def replace_file(path: Path, content: bytes, *, mode: int) -> None:
    """Write a file with exactly this mode, regardless of the umask. Raises OSError."""
    descriptor, draft = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name[:100]}.")
    try:
        with open(descriptor, "wb") as file:
            os.fchmod(descriptor, mode)
            file.write(content)
            file.flush()
            os.fsync(file)
        os.replace(draft, path)
    finally:
        Path(draft).unlink(missing_ok=True)


def read_secret(path: Path | None) -> bytes | None:
    """Return the file's content; None if there is no file, or it can't be read."""
    with suppress(OSError):
        return None if path is None else path.read_bytes()
    return None


def write_secret(path: Path, content: bytes) -> None:
    """Write a file that only this host's administrator may read. Raises OSError."""
    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    replace_file(path, content, mode=0o600)
