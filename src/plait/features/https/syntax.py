"""The texts of a route: host names, paths, clients and users. Each parser raises Invalid.

Their results enter Caddy's configuration, so none may have a placeholder in braces or a wildcard.
"""

import re
from ipaddress import ip_interface

from plait.model import checks
from plait.model.checks import Invalid
from plait.model.security.domains import punycode

MAX_NAME = 239
"""Characters of a host name. The DNS allows 253, but Caddy's file issue_cert_NAME.lock must fit in 255."""
_MAX_LABEL = 63

_LABEL = r"[a-z0-9]([a-z0-9-]*[a-z0-9])?"
_HOST_NAME = re.compile(rf"({_LABEL}\.)+(?=[a-z]){_LABEL}")
"""RFC 1123, section 2.1: the last label begins with a letter, so no address is a host name."""
_PATH = re.compile(r"(/(?!\.+(/|$))[a-z0-9._~@+-]+)+")
_MAX_PATH = 100
_USER_NAME = re.compile(r"[A-Za-z0-9._@+-]{1,64}")
_HASH = re.compile(r"\$2[aby]\$(0[4-9]|1[0-4])\$[./A-Za-z0-9]{53}")
"""A cost of 14 is Caddy's own, and takes a second. A higher one would let one site exhaust the proxy."""

ALL, DEVICES = "all", "devices"


def host_name(text: str) -> str:
    """Return the one spelling of a host name: lower-case ASCII without a final dot. Raises Invalid."""
    name = re.sub(r"^https?://", "", text.strip().lower()).removesuffix("/").removesuffix(".")
    shown = f"host name {text[:80]!r}"
    if "/" in name or ":" in name:
        raise Invalid(
            f"{shown} is more than a name", "write it like shop.example.com, without a port or a path"
        )
    if name.startswith("*."):
        raise Invalid(f"{shown} is a wildcard, which no HTTP challenge can prove", "list each name")
    if not name.isascii():
        name = punycode(name)
    if len(name) > MAX_NAME:
        raise Invalid(f"{shown} has {len(name)} characters", f"{MAX_NAME} is the most")
    if (longest := max(map(len, name.split(".")))) > _MAX_LABEL:
        raise Invalid(f"{shown} has a part of {longest} characters", f"{_MAX_LABEL} is the most between dots")
    if not _HOST_NAME.fullmatch(name):
        raise Invalid(f"{shown} can't have a certificate", "write a DNS name like shop.example.com")
    return name


def route_name(text: str) -> str:
    """Return the one spelling of NAME or NAME/PATH. It is in lower case, because Caddy ignores the case."""
    host, _, path = re.sub(r"(?i)^https?://", "", text.strip()).partition("/")
    path = f"/{path}".lower().removesuffix("/*").rstrip("/")
    if path and (len(path) > _MAX_PATH or not _PATH.fullmatch(path)):
        raise Invalid(
            f"path {path[:80]!r} can't be routed", f"write it like /api/v1, of up to {_MAX_PATH} characters"
        )
    return host_name(host) + path


def split_name(name: str) -> tuple[str, str]:
    """Return the host name and the path of a route; the path of a whole site is ""."""
    host, slash, path = name.partition("/")
    return host, slash + path


def client(text: str) -> str:
    """Return `ALL`, `DEVICES`, or an address or prefix as a prefix."""
    if (text := text.strip().lower()) in (ALL, DEVICES):
        return text
    try:
        if "%" not in text:
            return str(checks.prefix(text if "/" in text else f"{text}/{128 if ':' in text else 32}"))
    except Invalid:
        pass
    remedy = meant_prefix(text) or f"write 192.0.2.7, 192.0.2.0/24, {DEVICES} or {ALL}"
    raise Invalid(f"clients {text[:80]!r} can't be read", remedy)


def meant_prefix(text: str) -> str:
    """Return the remedy for a prefix with host bits; "" for any other text."""
    try:
        meant = ip_interface(text)
    except ValueError:
        return ""
    return "" if "%" in text else f"did you mean {meant.network}, or only {meant.ip}?"


def user(text: str) -> str:
    """Return NAME:HASH. The error does not quote the text, which may be a password."""
    name, _, hashed = text.strip().partition(":")
    if not _HASH.fullmatch(hashed):
        if _HASH.fullmatch(hashed.replace("$$", "$")):
            raise Invalid("a user's hash has $$ for $", "double it only in a Compose file")
        raise Invalid(
            "a user is not NAME:HASH with a bcrypt hash of cost 4 to 14",
            "'caddy hash-password' prints one; a shell needs single quotes, and a Compose file $$ for each $",
        )
    if not _USER_NAME.fullmatch(name):
        raise Invalid(f"user name {name[:80]!r} can't be used", "write 1 to 64 of A-Z, a-z, 0-9 and ._@+-")
    return f"{name}:{hashed}"
