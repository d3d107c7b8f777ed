"""Reading files that people write, with whatever editor, or name by mistake.

Rule 1: no more is read than such a file can reasonably hold.
Rule 2: nothing is waited for longer than `PATIENCE_S`. A pipe with a writer is as good as a file.
Rule 3: a byte-order mark determines the encoding; without one the text is UTF-8. Notepad and spreadsheets
write marks, PowerShell writes UTF-16.
"""

import codecs
import errno
import os
import select
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from io import BufferedReader, TextIOWrapper
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ssl import SSLContext

MAX_CONFIGURATION_BYTES = 1 << 20
PATIENCE_S = 5.0
_PORTION_BYTES = 1 << 16
_MARKS = (
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
"""The first that fits counts: UTF-32's mark begins like UTF-16's."""


def read_text(path: Path) -> str:
    """Return the text of a file. Raises OSError, with the remedy in `strerror`, and UnicodeDecodeError."""
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC)
    try:
        content = _read(descriptor)
    finally:
        os.close(descriptor)
    return decoded(content)


def decoded(content: bytes) -> str:
    """Return the text of a file's content. Raises UnicodeDecodeError."""
    return content.decode(_encoding(content))


def as_utf8(content: bytes) -> bytes:
    """Return a file's content for a reader of UTF-8. Content without a mark stays as it is."""
    encoding = _encoding(content)
    return content if encoding == "utf-8" else content.decode(encoding, errors="replace").encode()


def encoded_like(text: str, former: bytes) -> bytes:
    """Return a file's new text with the mark and the encoding of its `former` content."""
    orders = ("utf-32-le", "utf-32-be", "utf-8", "utf-16-le", "utf-16-be")
    marked = next((encoding for encoding in orders if former.startswith("\ufeff".encode(encoding))), None)
    return text.encode() if marked is None else f"\ufeff{text}".encode(marked)


def text_of(file: BufferedReader) -> TextIOWrapper:
    """Return the text of an open file, to be read bit by bit. Reading raises UnicodeDecodeError."""
    return TextIOWrapper(file, encoding=_encoding(file.peek(4)))


def read_pem(path: str | Path) -> bytes:
    """Return a certificate or key as OpenSSL reads it, without a mark. Raises OSError."""
    return as_utf8(Path(path).read_bytes())


def pem_file(path: str | Path) -> AbstractContextManager[str]:
    """Provide an in-memory path at which OpenSSL finds the result of `read_pem`. Raises OSError."""
    return _in_memory(read_pem(path))


def read_key_pair(certificate: str | Path, key: str | Path) -> tuple[bytes, bytes]:
    """Return a certificate and its key, as they were at one moment. Raises OSError.

    A renewal may replace both between the two reads. Then the path leads to another certificate than the open
    one, and both are read again.
    """
    while True:
        with open(certificate, "rb") as opened:
            pair = as_utf8(opened.read()), read_pem(key)
            if os.path.samestat(os.fstat(opened.fileno()), os.stat(certificate)):
                return pair


def load_key_pair(context: "SSLContext", certificate: str | Path, key: str | Path) -> None:
    """Load the result of `read_key_pair` into `context`. Raises OSError, which includes `ssl.SSLError`."""
    public, private = read_key_pair(certificate, key)
    with _in_memory(public) as chain, _in_memory(private) as secret:
        try:
            # Without a password OpenSSL would ask the terminal for that of an encrypted key.
            context.load_cert_chain(chain, secret, password="")
        except OSError as error:
            error.strerror = _pair_problem(public, private, error) or error.strerror
            raise


def _pair_problem(certificate: bytes, key: bytes, error: OSError) -> str:
    """Return why OpenSSL has refused a pair, for most of which it says "PEM lib"; "" if it says more."""
    if b"CERTIFICATE-----" not in certificate:
        return "the key is named first" if b"CERTIFICATE-----" in key else "the certificate is not in PEM"
    if b"PRIVATE KEY-----" not in key:
        return "the key is not in PEM"
    if b"ENCRYPTED" in key:
        return "the key has a password"
    if "MISMATCH" in str(error):
        return "the key is not that of the chain's first certificate"
    return "a block is damaged, indented, or lacks a line break" if "PEM lib" in str(error) else ""


@contextmanager
def _in_memory(content: bytes) -> Iterator[str]:
    copy = os.memfd_create("pem")
    try:
        with os.fdopen(os.dup(copy), "wb") as writer:
            writer.write(content)
        yield f"/proc/self/fd/{copy}"
    finally:
        os.close(copy)


def _encoding(beginning: bytes) -> str:
    return next((encoding for mark, encoding in _MARKS if beginning.startswith(mark)), "utf-8")


def _read(descriptor: int) -> bytes:
    content = bytearray()
    waiting = select.poll()
    waiting.register(descriptor, select.POLLIN)
    while True:
        if not waiting.poll(PATIENCE_S * 1000):
            raise OSError(errno.ETIMEDOUT, f"it gave nothing for {PATIENCE_S:g} s: name a regular file")
        portion = os.read(descriptor, _PORTION_BYTES)
        if not portion:
            return bytes(content)
        content += portion
        if len(content) > MAX_CONFIGURATION_BYTES:
            most = f"{MAX_CONFIGURATION_BYTES:,} bytes"
            raise OSError(errno.EFBIG, f"it has more than {most}: shorten it, or name another file")
