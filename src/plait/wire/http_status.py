"""The part of HTTP that a health check needs: a request, and the answer's first line.

A client of HTTP/1.0 gets no interim answers (RFC 9110, 15.2), so the first line decides. Source: RFC 9112,
sections 3 and 4; RFC 1945.
"""

from plait.wire.errors import MalformedMessage

MAX_STATUS_LINE_BYTES = 512
"""Longer lines are refused, so that a server can't keep the check reading for ever."""

_VERSION = b"HTTP/1."
_CODE_AT = 9  # HTTP/1.x SP


def encode_request(host: str, port: int, path: str) -> bytes:
    """GET of a path: printable ASCII that begins with '/'. `host` is an address."""
    authority = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    lines = (f"GET {path.replace(' ', '%20')} HTTP/1.0", f"Host: {authority}", "User-Agent: plait", "", "")
    return "\r\n".join(lines).encode("ascii")


def decode_status(data: bytes) -> int | None:
    """The status code, 100 to 599; None while the line is not whole. Raises MalformedMessage.

    The rest after the line is ignored.
    """
    _check_version(data)
    end = data.find(b"\r\n", 0, MAX_STATUS_LINE_BYTES)
    if end < 0:
        if len(data) >= MAX_STATUS_LINE_BYTES:
            raise MalformedMessage("status line", 0, f"no end within {MAX_STATUS_LINE_BYTES} bytes")
        return None
    if data[8:_CODE_AT] != b" ":
        raise MalformedMessage("version", 8, "no space behind it")
    code = data[_CODE_AT : _CODE_AT + 3]
    if end < _CODE_AT + 3 or not code.isdigit() or not b"100" <= code <= b"599":
        raise MalformedMessage("status code", _CODE_AT, f"{code!r} is no number from 100 to 599")
    if end != _CODE_AT + 3 and data[_CODE_AT + 3 : _CODE_AT + 4] != b" ":
        raise MalformedMessage("status code", _CODE_AT + 3, "no space behind it")
    return int(code)


def _check_version(data: bytes) -> None:
    """Refuse another protocol at its first wrong byte, so that the check does not wait for the rest."""
    version = data[: len(_VERSION)]
    if not _VERSION.startswith(version):
        raise MalformedMessage("version", 0, f"{version!r} is not {_VERSION!r}: does the port speak HTTP?")
    if len(data) > len(_VERSION) and data[len(_VERSION)] not in b"01":
        raise MalformedMessage("version", len(_VERSION), "neither HTTP/1.0 nor HTTP/1.1")
