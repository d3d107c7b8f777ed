"""Reading files that people write, or name by mistake.

Rule 1: no more is read than such a file can reasonably hold.
Rule 2: text is UTF-8, with or without a byte-order mark. Only YAML and JSON define further encodings.
Rule 3: a refusal is an OSError, whose `strerror` has the cause and the remedy.
"""

import codecs
import errno
import json
import os
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

if TYPE_CHECKING:
    from ssl import SSLContext

MAX_CONFIGURATION_BYTES = 1 << 20
_MAX_PEM_BYTES = 16 << 20


def read_bytes(path: str | Path, most_bytes: int = MAX_CONFIGURATION_BYTES) -> bytes:
    with open(path, "rb") as file:
        return read_stream(file, str(path), most_bytes)


def read_stream(file: BinaryIO, name: str, most_bytes: int) -> bytes:
    content = file.read(most_bytes + 1)
    if len(content) > most_bytes:
        reason = f"it has more than {most_bytes:,} bytes: shorten it, or name another file"
        raise OSError(errno.EFBIG, reason, name)
    return content


def read_text(path: str | Path) -> str:
    return decoded(read_bytes(path), str(path))


def decoded(content: bytes, name: str) -> str:
    """Return the text of the file `name`."""
    if b"\0" in content:  # Without a mark, UTF-16 may be valid UTF-8.
        raise OSError(errno.EILSEQ, "it is UTF-16 or binary: save it as UTF-8 text", name)
    try:
        return content.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise OSError(errno.EILSEQ, f"line {line} is not UTF-8: save it as UTF-8 text", name) from None


def document_text(content: bytes, errors: str = "strict") -> str:
    """Decode JSON or YAML as `json.loads` does, which YAML 1.2 adopts (5.2). Raises UnicodeDecodeError."""
    return content.decode(json.detect_encoding(content), errors)


def read_pem(path: str | Path) -> bytes:
    """Return a certificate or key without a mark, which OpenSSL skips and gRPC does not.

    It is not decoded, because the comments around its blocks may have any encoding.
    """
    content = read_bytes(path, _MAX_PEM_BYTES)
    if b"-\0-\0-\0-\0-" in content:
        raise OSError(errno.EILSEQ, "it is UTF-16: save it as UTF-8 text", str(path))
    return content.removeprefix(codecs.BOM_UTF8)


def read_key_pair(certificate: str | Path, key: str | Path) -> tuple[bytes, bytes]:
    """Return a certificate and its key, as they were at one moment.

    A renewal may replace both between the two reads. Then the path leads to another certificate than the open
    one, and both are read again.
    """
    while True:
        with open(certificate, "rb") as opened:
            pair = read_pem(certificate), read_pem(key)
            if os.path.samestat(os.fstat(opened.fileno()), os.stat(certificate)):
                return pair


def load_authorities(context: "SSLContext", file: str | Path) -> None:
    """Make `context` trust the CAs in a file. Raises OSError, which includes `ssl.SSLError`."""
    try:
        context.load_verify_locations(file)
    except OSError:
        read_pem(file)  # Its refusal names the cause.
        raise


def load_key_pair(context: "SSLContext", certificate: str | Path, key: str | Path) -> None:
    """Load a certificate and its key into `context`. Raises OSError, which includes `ssl.SSLError`."""
    pair = None
    while True:
        try:
            # Without a password OpenSSL would ask the terminal for that of an encrypted key.
            return context.load_cert_chain(certificate, key, password="")
        except OSError as error:
            former, pair = pair, read_key_pair(certificate, key)
            if pair == former:  # Otherwise a renewal may have come between OpenSSL's reads.
                error.strerror = _pair_problem(*pair, error) or error.strerror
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
