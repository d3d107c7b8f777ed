"""Docker's bytes of one log as text, in whole lines. Pure.

A container with a terminal has one plain stream. Others have frames, each with one of Docker's messages:

    0 1 stream (1 output, 2 errors, 3 an error of Docker's own), 1 3 zeros, 4 4 length

A message is a line, or 16 KiB of a longer one. With timestamps each message begins with its time, and the
parts of a line have the same one. Source: Docker Engine API, ContainerAttach; moby, daemon/logger/copier.go.
"""

import re
import struct
from codecs import getincrementaldecoder
from itertools import groupby
from operator import itemgetter

from plait.features.logs.events import Stream
from plait.wire.errors import MalformedMessage

LONGEST_LINE_BYTES = 1 << 16
"""A longer line is passed on in parts."""
MAX_FRAME_BYTES = 1 << 20
_HEADER = struct.Struct("!B3xI")
_STREAMS: dict[int, Stream] = {1: "stdout", 2: "stderr"}
_DOCKERS_ERROR = 3
_STAMP = re.compile(rb"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{9}(?:Z|[+-]\d\d:\d\d) ")

Texts = list[tuple[Stream, str]]


class LogDecoder:
    """`has_stamps`: Docker sends timestamps. They stay in the text only with `keeps_stamps`."""

    def __init__(self, *, is_tty: bool, has_stamps: bool = False, keeps_stamps: bool = False) -> None:
        self.error = ""
        """Docker's reason for which it can't read on."""
        self._is_tty = is_tty
        self._has_stamps = has_stamps
        self._keeps_stamps = keeps_stamps
        self._unread = bytearray()
        self._latest = b""
        self._of_line: bytes | None = None
        """The timestamp of a terminal's unfinished line."""
        self._lines = {stream: bytearray() for stream in _STREAMS.values()}
        self._utf8 = {stream: getincrementaldecoder("utf-8")("surrogateescape") for stream in self._lines}
        self._finished: list[tuple[Stream, bytes]] = []

    @property
    def latest(self) -> str:
        """The latest of all timestamps; "" without one."""
        return self._latest.decode().strip()

    def receive(self, data: bytes) -> Texts:
        """Return the text that these bytes complete, in its order. Raises MalformedMessage."""
        self._unread += data
        if self._is_tty:
            self._read_terminal(is_last=False)
        else:
            self._read_frames()
        return self._take()

    def finish(self) -> Texts:
        """Return the unfinished lines at the end of the log."""
        if self._is_tty:
            self._read_terminal(is_last=True)
        elif self._unread:
            self.error = self.error or "the log ends within a line"
        self._finished += ((stream, bytes(line)) for stream, line in self._lines.items() if line)
        rests = self._take(), [(stream, utf8.decode(b"", True)) for stream, utf8 in self._utf8.items()]
        return [(stream, text) for texts in rests for stream, text in texts if text]

    def _read_frames(self) -> None:
        unread, at = self._unread, 0
        while len(unread) - at >= _HEADER.size:
            number, length = _HEADER.unpack_from(unread, at)
            if not 1 <= number <= _DOCKERS_ERROR or length > MAX_FRAME_BYTES:
                raise MalformedMessage("Docker's log", at, "a frame has an unknown stream, or is too long")
            if (end := at + _HEADER.size + length) > len(unread):
                break
            message, at = bytes(unread[end - length : end]), end
            if number == _DOCKERS_ERROR:
                self.error = message[:300].decode(errors="replace").strip()
            else:
                stamp = self._stamp_of(message)
                self._add(_STREAMS[number], message if self._keeps_stamps else message[len(stamp) :])
        del unread[:at]

    def _read_terminal(self, *, is_last: bool) -> None:
        *lines, self._unread = self._unread.split(b"\n")
        for line in lines:
            self._add("stdout", self._unstamped(line + b"\n"))
            self._of_line = None
        if is_last or len(self._unread) >= LONGEST_LINE_BYTES:
            text, stamp = self._unstamped(self._unread), b"" if is_last else self._of_line or b""
            # The line's timestamp comes again before each of its parts, and may have begun.
            held = next((size for size in range(len(stamp), 0, -1) if text.endswith(stamp[:size])), 0)
            self._add("stdout", text[: len(text) - held])
            self._unread = bytearray(text[len(text) - held :])

    def _unstamped(self, part: bytearray) -> bytes:
        text = bytes(part)
        if self._of_line is None:
            self._of_line = self._stamp_of(text)
        return text if self._keeps_stamps or not self._of_line else text.replace(self._of_line, b"")

    def _stamp_of(self, message: bytes) -> bytes:
        """Return the timestamp with which a message begins, and note it."""
        if not self._has_stamps or (found := _STAMP.match(message)) is None:
            return b""
        self._latest = max(self._latest, found[0])
        return found[0]

    def _add(self, stream: Stream, message: bytes) -> None:
        line = self._lines[stream]
        line += message
        if message.endswith(b"\n") or len(line) >= LONGEST_LINE_BYTES:
            self._finished.append((stream, bytes(line)))
            line.clear()

    def _take(self) -> Texts:
        finished, self._finished = self._finished, []
        return [
            (stream, self._utf8[stream].decode(b"".join(line for _, line in lines)))
            for stream, lines in groupby(finished, itemgetter(0))
        ]
