"""Events as the output of `plait logs`.

Rule 1: one container's log is printed as by `docker logs`, each stream to its own. Several are printed as by
        `docker compose logs`: all to standard output, and each line after its container's name.
Rule 2: control characters are written out, also into a pipe, because most pipes end at a terminal.
"""

import re
from collections.abc import Callable, Iterable, Iterator

from plait.cli.output import printable
from plait.features.logs.events import Check, Stream, Text
from plait.features.logs.query import date_ns
from plait.operations.results import Row

_HARMLESS = re.compile(r"(\t|\r?\n)")
_BYTES = {0xDC00 + byte: f"\\x{byte:02x}" for byte in range(0x80, 0x100)}
_LINE = re.compile(r"[^\n]*\n|[^\n]+")


def as_text(text: str) -> str:
    r"""Return text with its tabs and ends of lines, and with other invisible characters like `\x1b`."""
    if text.replace("\n", "").isprintable():
        return text
    parts = _HARMLESS.split(text.translate(_BYTES))
    parts[::2] = map(printable, parts[::2])
    return "".join(parts)


def check_text(event: Check) -> str:
    """Return a failed health check as a heading, and its output in indented lines."""
    heading = f"the health check of {event['container']}@{event['host']} fails"
    lines = as_text(event["output"].strip() or "(no output)").splitlines()
    return "\n  ".join((f"{printable(heading)} (exit code {event['exit_code']}):", *lines))


def rows_of(event: Text, *, has_timestamps: bool) -> Iterator[Row]:
    """Yield an object for each line. Its `text` has the line's end, unless the line continues."""
    for line in _LINE.findall(event["text"]):
        stamp, _, rest = line.partition(" ") if has_timestamps else ("", "", "")
        is_stamped = date_ns(stamp) is not None
        yield {
            "host": event["host"],
            "container": event["container"],
            "stream": event["stream"],
            **({"time": stamp if is_stamped else None} if has_timestamps else {}),
            "text": rest if is_stamped else line,
        }


class LogPrinter:
    """Passes bytes to `write`, each with its stream. `is_raw`: control characters stay as they are.

    The prefixes are as wide as the longest of the `containers`, until one with a longer name is created.
    """

    def __init__(
        self,
        write: Callable[[Stream, bytes], None],
        containers: Iterable[str] = (),
        *,
        is_single: bool,
        has_prefix: bool,
        is_raw: bool,
    ) -> None:
        self._write = write
        self._is_single = is_single
        self._has_prefix = has_prefix
        self._is_raw = is_raw
        self._width = max((len(printable(name)) for name in containers), default=0)
        self._unfinished: tuple[str, Stream] | None = None
        """The container and the stream of the last line, if that has no end yet."""

    def print(self, event: Text) -> None:
        text = event["text"] if self._is_raw else as_text(event["text"])
        if self._is_single:
            self._write(event["stream"], text.encode(errors="surrogateescape"))
            return
        name = printable(f"{event['container']}@{event['host']}")
        if self._unfinished != (name, event["stream"]):
            self.end_line()
        self._width = max(self._width, len(name))
        prefix = f"{name:<{self._width}} | " if self._has_prefix else ""
        lines = prefix.join(_LINE.findall(text))
        self._write(
            "stdout", (lines if self._unfinished else prefix + lines).encode(errors="surrogateescape")
        )
        self._unfinished = None if text.endswith("\n") else (name, event["stream"])

    def end_line(self) -> None:
        """End an unfinished line of one of several containers."""
        if self._unfinished is not None:
            self._unfinished = None
            self._write("stdout", b"\n")
