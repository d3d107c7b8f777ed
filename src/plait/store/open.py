"""From a store's URL to its driver.

Each driver is imported where its URL is met: gRPC takes a tenth of a second, an event loop half of that.
"""

import re
from collections.abc import Sequence
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, cast
from urllib.parse import SplitResult, parse_qsl, unquote, urlsplit

from plait.store.api import Driver, StoreError, StoreUnavailable

if TYPE_CHECKING:
    from plait.store.sqlite.file import SqliteReader, Synchronous

FORMS = "memory:, sqlite:///var/lib/plait/plait.db, etcd://host:2379,host:2379, etcds://host:2379?ca=ca.pem"
"""Forms of a store URL, for error texts and documentation."""

TLS_SUFFIX = "+tls"

ENTRY_POINTS = "plait.stores"
"""The group in which other packages register a function `(url: str) -> Driver` under their scheme."""

_DIRECT = ("memory", "sqlite", "etcd", "etcds")
_ROOMS = {
    **{name: name for name in ("redis", "postgresql", "ovsdb", "zookeeper", "nats")},
    **dict.fromkeys(("rediss", "valkey", "valkeys"), "redis"),
    "postgres": "postgresql",
}
"""Scheme -> the package below `plait.store`, and the extra that installs its client library."""

_SQLITE_OPTIONS = ("synchronous",)


def open_store(url: str) -> Driver:
    """The store at `url`; nothing is opened or connected before its first use.

    memory:                                    one process, for tests
    sqlite:///path[?synchronous=normal]        a file that the processes of one machine share
    etcd://[user[:password]@]h1:2379,h2:2379   a cluster without TLS
    etcds://…?ca=file&cert=file&key=file       a cluster with TLS, and with a client certificate
    redis://, postgresql://, …                 see the driver's package, and docs/reference/stores.md

    etcd also takes ?password-file=file; a password that is in neither comes from PLAIT_STORE_PASSWORD. Raises
    StoreError, without the password, if `url` is none of these or names a file that can't be read.
    """
    parts = _split(url)
    match parts.scheme:
        case "memory" if not (parts.netloc or parts.path or parts.query):
            from plait.store.memory import MemoryStore

            return MemoryStore()
        case "sqlite" if parts.path and not parts.netloc:
            from plait.store.sqlite.driver import SqliteStore

            # The driver would advise to create the folder.
            if not Path(unquote(parts.path)).parent.exists():
                _refuse_without_agent(url)
            return SqliteStore(unquote(parts.path), synchronous=_synchronous(parts))
        case "etcd" | "etcds" if parts.netloc and parts.path in ("", "/"):
            return cast(Driver, import_module("plait.store.etcd.driver").open_store(url))
        case scheme if scheme not in _DIRECT:
            return _open_by_name(scheme.removesuffix(TLS_SUFFIX), url)
    raise _wrong(url)


def open_file(url: str) -> "SqliteReader | None":
    """The store at `url` for reading without an event loop; None if it is no file. Raises StoreError."""
    parts = _split(url)
    if parts.scheme != "sqlite" or parts.netloc or not parts.path:
        return None
    from plait.store.sqlite.file import SqliteReader

    return SqliteReader(unquote(parts.path), synchronous=_synchronous(parts))


def _refuse_without_agent(url: str) -> None:
    from plait.runtime import agentless

    if agentless.lacks_store(url):
        raise StoreUnavailable(agentless.NO_STORE)


def refuse_missing(url: str) -> None:
    """Raise StoreUnavailable if `url` is that of a file that does not exist."""
    parts = _split(url)
    path = Path(unquote(parts.path))
    if parts.scheme == "sqlite" and not path.exists():
        _refuse_without_agent(url)
        raise StoreUnavailable(
            f"there is no store at {path}",
            "correct --store, PLAIT_STORE or option store, or create an "
            "object there, which creates the store",
        )


def without_password(url: str) -> str:
    """Return `url` as it may be shown and logged.

    Hides everything up to the last "@", so that a password with an unescaped "/" or "@" is hidden too.
    """
    return re.sub(r"^(?!sqlite:)([^:]*://[^:@]*):.*@", r"\1:***@", url, flags=re.DOTALL)


def options_of(parts: SplitResult, allowed: Sequence[str]) -> dict[str, str]:
    """Return the options of a URL. Raises StoreError for one that is not `allowed`."""
    if parts.netloc and "@" in parts.path:
        raise _unescaped(parts.geturl())
    options = dict(parse_qsl(parts.query, keep_blank_values=True))
    for name in options:
        if name in allowed:
            continue
        if "@" in parts.query:
            # An unescaped "?" in a password makes the rest of it look like options.
            raise _unescaped(parts.geturl())
        raise StoreError(f"store URL has the option {name!r}, {parts.scheme}", f"takes {', '.join(allowed)}")
    return options


def _unescaped(url: str) -> StoreError:
    return StoreError(f"store URL {without_password(url)!r} has / or ? in its password", "write %2F or %3F")


def split_url(url: str) -> SplitResult:
    """Split a store's URL. `urlsplit` refuses a list with IPv6 behind IPv4. Raises ValueError."""
    if (found := re.fullmatch(r"([^/?#]*//)([^/?#\s]*,[^/?#@\s]*)([/?#].*)?", url)) is None:
        return urlsplit(url)
    return urlsplit(f"{found[1]}servers{found[3] or ''}")._replace(netloc=found[2])


def _split(url: str) -> SplitResult:
    try:
        parts = split_url(url)
    except ValueError:
        # The error's text may contain the password.
        raise _wrong(url) from None
    if parts.fragment:
        # urlsplit drops a fragment silently: a path with "#" in it would name another file.
        raise _wrong(url)
    return parts


def _wrong(url: str) -> StoreError:
    from importlib.metadata import entry_points

    others = ", ".join(sorted({*_ROOMS.values(), *entry_points(group=ENTRY_POINTS).names}))
    return StoreError(f"store URL {without_password(url)!r} is none of: {FORMS}; other drivers: {others}")


def _open_by_name(scheme: str, url: str) -> Driver:
    """Open `url` by one of Plait's drivers, or else by another package's."""
    if room := _ROOMS.get(scheme):
        try:
            return cast(Driver, import_module(f"plait.store.{room}.driver").open_store(url))
        except ModuleNotFoundError as error:
            raise StoreError(
                f"a store {scheme}:// needs the library {error.name}", f"pip install 'plait[{room}]'"
            ) from None
    from importlib.metadata import entry_points

    for entry in entry_points(group=ENTRY_POINTS, name=scheme):
        try:
            opener = entry.load()
        except (ImportError, AttributeError) as error:
            raise StoreError(
                f"the driver for {scheme}:// ({entry.value}) can't be loaded, {error}", "install it again"
            ) from None
        return cast(Driver, opener(url))
    raise _wrong(url)


def _synchronous(parts: SplitResult) -> "Synchronous":
    match options_of(parts, _SQLITE_OPTIONS).get("synchronous", "full"):
        case ("full" | "normal") as synchronous:
            return synchronous
        case other:
            raise StoreError(f"store URL has synchronous={other!r}", "use full or normal")
