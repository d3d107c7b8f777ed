"""The parts of a store's URL that all drivers share: servers, login, TLS files.

    scheme[+tls]://[user[:password]@]host[:port][,host[:port]…][/path][?option=value&…]

No error of this module shows a password.
"""

import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import parse_qsl, unquote

import msgspec

from plait.model.messages import socket_text
from plait.runtime.input_file import load_authorities, load_key_pair, read_text
from plait.store.api import StoreError
from plait.store.open import TLS_SUFFIX, options_of, split_url

if TYPE_CHECKING:
    import ssl

PASSWORD_VARIABLE = "PLAIT_STORE_PASSWORD"
"""The environment variable that holds the password, for a URL that names a user and no password."""

LIBPQ_NAMES = {"ca": "sslrootcert", "cert": "sslcert", "key": "sslkey"}
"""The options that name TLS files, with the names that a PostgreSQL URL may use instead."""
_TLS_OPTIONS = (*LIBPQ_NAMES, "verify")


class Address(NamedTuple):
    """A server. An IPv6 `host` has no brackets."""

    host: str
    port: int

    def __str__(self) -> str:
        return socket_text(self.host, self.port)


class Tls(msgspec.Struct, frozen=True):
    """PEM files; without `ca` the system's CAs are trusted. `verify`: "full", or "ca" for any host name."""

    ca: str | None = None
    cert: str | None = None
    key: str | None = None
    verify: str = "full"

    def context(self) -> "ssl.SSLContext":
        """Read the files, for each connection anew: certificates are renewed. Raises StoreError."""
        import ssl

        if self.verify not in ("full", "ca"):
            raise StoreError(f"store URL has verify={self.verify!r}", "use full or ca")
        if bool(self.cert) != bool(self.key):
            raise StoreError("store URL has one of the options cert and key", "give both, or none")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = self.verify == "full"
        try:
            if self.ca:
                load_authorities(context, self.ca)
            else:
                context.load_default_certs()
            if self.cert and self.key:
                load_key_pair(context, self.cert, self.key)
        except (OSError, ValueError) as error:
            files = ", ".join(filter(None, (self.ca, self.cert, self.key)))
            raise StoreError(f"store URL: TLS files {files}: {error}", "name readable PEM files") from None
        return context


class ServerUrl(msgspec.Struct, frozen=True, kw_only=True):
    """A parsed URL. `path` has no outer slashes; a missing `user` or `password` is empty."""

    addresses: tuple[Address, ...]
    path: str
    user: str
    password: str
    tls: Tls | None
    options: Mapping[str, str]

    def __repr__(self) -> str:
        return ",".join(map(str, self.addresses))

    def number(self, option: str, default: int) -> int:
        """Return an option that counts servers. Raises StoreError."""
        text = self.options.get(option, str(default))
        if not re.fullmatch("[0-9]{1,2}", text):
            raise StoreError(f"store URL has {option}={text!r}", "use a number from 0 to 99")
        return int(text)


def parse(url: str, *, port: int, options: Sequence[str] = ()) -> ServerUrl:
    """Parse the URL of servers whose default port is `port`; `options` are the driver's own.

    Raises StoreError, also for a file that can't be read.
    """
    parts = split_url(url)
    found = options_of(parts, (*options, *_TLS_OPTIONS, "password-file"))
    of_tls = {name: found[name] for name in _TLS_OPTIONS if name in found}
    tls = Tls(**of_tls) if parts.scheme.endswith(TLS_SUFFIX) else None
    if tls is not None:
        tls.context()
    elif of_tls:
        raise StoreError("store URL names TLS files, and no TLS", f"use {parts.scheme}{TLS_SUFFIX}://")
    login, _, addresses = parts.netloc.rpartition("@")
    user, _, password = map(unquote, login.partition(":"))
    # A certificate may be a user's only proof.
    needs_password = password or "password-file" in found or (user and "cert" not in found)
    optional = os.environ.get(PASSWORD_VARIABLE, "") if user else ""
    return ServerUrl(
        addresses=tuple(
            address_of(address, parts.scheme.removesuffix(TLS_SUFFIX), port)
            for address in addresses.split(",")
        ),
        path=unquote(parts.path).strip("/"),
        user=user,
        password=password_of(password, found, user) if needs_password else optional,
        tls=tls,
        options=found,
    )


def tls_files(url: str) -> dict[str, str]:
    """Return the files that a URL names as `ca`, `cert` and `key`, without reading them."""
    given = dict(parse_qsl(split_url(url).query))
    return {name: file for name, alias in LIBPQ_NAMES.items() if (file := given.get(name, given.get(alias)))}


def is_same_store(one: str, other: str) -> bool:
    """Whether two URLs name one store, by a common server. Logins and TLS files may differ."""
    try:
        urls = split_url(one), split_url(other)
    except ValueError:
        return False
    servers = [set(each.netloc.rpartition("@")[2].lower().split(",")) for each in urls]
    places = {
        (each.scheme, each.path.strip("/"), dict(parse_qsl(each.query)).get("sentinel")) for each in urls
    }
    return len(places) == 1 and not servers[0].isdisjoint(servers[1])


def address_of(text: str, scheme: str, default_port: int) -> Address:
    """Parse an address that may have no port, and be an IPv6 address in brackets. Raises StoreError."""
    match = re.fullmatch(r"(\[[0-9A-Fa-f:.]+\]|[A-Za-z0-9._-]+)(?::(\d{1,5}))?", text)
    if match is None or not 0 < int(match[2] or default_port) < 1 << 16:
        raise StoreError(
            f"store URL names {text!r}",
            f"a server is host:port, as {scheme}1:{default_port} or [::1]:{default_port}",
        )
    return Address(match[1].strip("[]"), int(match[2] or default_port))


def password_of(in_url: str, options: Mapping[str, str], user: str) -> str:
    """Return the password from the URL, else from its file, else from the environment. Raises StoreError."""
    if in_url:
        return in_url
    if path := options.get("password-file"):
        try:
            return read_text(Path(path)).strip()
        except (OSError, ValueError) as error:
            raise StoreError(f"store URL: password file {path}: {error}", "name a readable file") from error
    if password := os.environ.get(PASSWORD_VARIABLE):
        return password
    raise StoreError(
        f"store URL names user {user!r} and no password", f"give ?password-file= or {PASSWORD_VARIABLE}"
    )
