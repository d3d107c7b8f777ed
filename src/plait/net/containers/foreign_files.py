"""Files as another process sees them, below its `/proc/PID/root`. Functions block, and raise OSError.

The kernel would resolve an absolute link in this process's mounts. That finds the wrong file, and would let a
container point at the host's. So links are followed here, and always resolve within that root.
"""

import errno
import os
import stat
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

_MOST_LINKS = 40


@contextmanager
def regular_file(root: Path, path: Path | str) -> Iterator[Path]:
    """Lend a path at which this process finds the regular file `path` of another root."""
    with ExitStack() as stack:
        walked = [os.open(root, os.O_PATH)]
        stack.callback(os.close, walked[0])
        names, links = str(path).split("/"), 0
        while names:
            name = names.pop(0)
            if "\0" in name:
                raise OSError(errno.EINVAL, "its name has a null character")
            if name == ".." and len(walked) > 1:
                walked.pop()
            if name in ("", ".", ".."):
                continue
            step = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=walked[-1])
            stack.callback(os.close, step)
            if not stat.S_ISLNK(os.fstat(step).st_mode):
                walked.append(step)
                continue
            links += 1
            if links > _MOST_LINKS:
                raise OSError(errno.ELOOP, os.strerror(errno.ELOOP))
            target = os.readlink("", dir_fd=step)
            names[:0] = target.split("/")
            if target.startswith("/"):
                del walked[1:]
        if not stat.S_ISREG(os.fstat(walked[-1]).st_mode):
            raise OSError(errno.EINVAL, "it is no regular file")
        yield Path(f"/proc/self/fd/{walked[-1]}")


def changed_at(root: Path, path: Path | str) -> float | None:
    """Return when a file was last written or replaced (seconds since 1970); None if it can't be found."""
    try:
        with regular_file(root, path) as file:
            return file.stat().st_ctime
    except OSError:
        return None
