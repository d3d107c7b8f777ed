"""The list of all certificates that Plait uses, and their faults, for renewals, doctor and status.

    kind             lasts       renewed by                                  reported by
    HOST             90 days     the host's timer, which asks a manager      the host's agent
    OF_MANAGER       90 days     the manager's timer                         the host's agent
    CA               no end      the managers' timers, once, if it has one   the host's agent
    COPY_OF_CA       no end      the host's timer, which asks a manager      the host's agent
    API              820 days    the API                                     the API
    API_CA           no end                                                  the API
    FORMER_API       820 days    a person, who gives clients the API's CA    the API
    POOL_CA          no end      each controller, in memory                  each controller
    POOL_HOST        no end      a person, once, if it has one               the controllers
    SUPPLIED         any time    its owner                                   the program that uses it
    SUPPLIED_CA      any time    its owner                                   the program that uses it

The certificates of HTTPS sites are Caddy's or their owners', and each proxy checks those that it serves.

Rule 1: a certificate is reported only in the last quarter of its life, because Plait, ACME clients and
cert-manager renew with a third left.
"""

import ssl
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path

from cryptography.hazmat.primitives.serialization import Encoding

from plait.cluster.files import Files, Paths, of_store
from plait.cluster.pki import ca_bundles, certificates
from plait.model.cluster.pool import HOST_FOLDER
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault
from plait.runtime.input_file import load_key_pair, read_pem
from plait.store.url import tls_files

_RENEW = "'plait cluster renew', and check that plait-renew.timer runs"
_JOIN_AGAIN = "'plait cluster join TOKEN', with a token from 'plait cluster token' on a manager"
_NEW_CA = "'plait cluster replace-authority' while the store answers, or else 'plait cluster recover --force'"
_ISSUE = "have a new certificate issued"
_WRITABLE = "let the API write to {folder}, for example by freeing disk space"
_NEW_API_CA = "let the API write to {folder}, restart it, and give its clients the new {folder}/api.crt"
_COPY_POOL = "copy {folder} from another controller"
_ADD_AGAIN = "repeat 'plait host add {owner}' with its options and --replace, and run the script on {owner}"


@dataclass(frozen=True, slots=True)
class Kind:
    """The remedies for a certificate that ends (`renew`), and for a damaged one (`replace`).

    Both may name the `{folder}` and the `{owner}` of a row. An end is reported `warn_days` before.
    """

    renew: str
    replace: str
    warn_days: int = 21


HOST = Kind(_RENEW, _JOIN_AGAIN)
OF_MANAGER = Kind(_RENEW, _RENEW)
CA = Kind(
    "'plait cluster renew' on a manager and then on the file's host, and check that plait-renew.timer runs",
    _NEW_CA,
    90,
)
COPY_OF_CA = replace(CA, replace=_JOIN_AGAIN)
API = Kind(_WRITABLE, _WRITABLE, 60)
API_CA = Kind(_NEW_API_CA, _NEW_API_CA)
FORMER_API = Kind(
    "give this file to all clients again, because it now also has a CA without an end; "
    "then remove {folder}/api.key",
    "remove {folder}/api.key",
    60,
)
POOL_CA = Kind(_COPY_POOL, _COPY_POOL)
POOL_HOST = Kind(_ADD_AGAIN, _ADD_AGAIN, 90)
SUPPLIED = Kind(_ISSUE, _ISSUE)
SUPPLIED_CA = Kind(
    "add the successor of the CA {owner!r} to the file, and replace the certificates that the CA has signed",
    "name a file with the CA's certificate in PEM",
)


@dataclass(frozen=True, slots=True)
class Row:
    """A certificate in `file`, with its `key` if this machine has it.

    `issuers`: the file of the CAs of which one must have signed it. `owner`: its common name, or the host
    that has the file. `in_force`: the certificate, if it is not the first one in this machine's `file`.
    """

    kind: Kind
    file: Path
    key: Path | None = None
    issuers: Path | None = None
    owner: str = ""
    in_force: bytes = b""


def of_member(files: Files, host: str) -> list[Row]:
    """Return the certificates of a cluster's member. The CA is the last one."""
    if not files.is_manager:
        return [
            _signed(files, HOST, files.host, certificates.HOST + host),
            Row(COPY_OF_CA, files.authorities),
        ]
    rows = (_signed(files, OF_MANAGER, pair, name) for pair, name in signed_by_manager(files, host).items())
    return [*rows, Row(CA, files.authorities, files.authority.key)]


def signed_by_manager(files: Files, host: str) -> dict[Paths, str]:
    """Return a manager's certificates with their common names. An interrupted promotion has left no etcd."""
    names: dict[Paths, str] = {files.host: certificates.HOST + host}
    if files.etcd_authorities.exists():
        names |= {files.server: certificates.MANAGER + host, files.administrator: certificates.ADMINISTRATOR}
    return names


def of_pool_host(host: str, authority: bytes) -> Row:
    """Return a host's copy of the pool's CA if that has an end. The host's own certificate ends later."""
    return Row(POOL_HOST, Path(HOST_FOLDER, "ca.crt"), owner=host, in_force=certificates.original(authority))


def supplied(certificate: str | Path, key: str | Path) -> Row:
    return Row(SUPPLIED, Path(certificate), Path(key))


def supplied_ca(file: str | Path, now: float, *, own: str | Path | None = None) -> Row:
    """Return the CA of a file whose end matters (`ca_bundles.py`). `own`: the client's certificate."""
    authority = ca_bundles.decisive(_content(file), _content(own) if own else b"", now)
    if authority is None:
        return Row(SUPPLIED_CA, Path(file))
    name, pem = authority.subject.rfc4514_string(), authority.public_bytes(Encoding.PEM)
    return Row(SUPPLIED_CA, Path(file), owner=name, in_force=pem)


def of_client(
    now: float, *, ca: str | Path | None = None, cert: str | Path | None = None, key: str | Path | None = None
) -> list[Row]:
    """Return the files that an operator has supplied for connections to a server."""
    pair = [supplied(cert, key)] if cert and key else []
    return [*pair, supplied_ca(ca, now, own=cert)] if ca else pair


def of_store_url(url: str, now: float) -> list[Row]:
    """Return the supplied files of a store's URL. A member's URL has none, see `of_member`."""
    return [] if of_store(url) else of_client(now, **tls_files(url))


def faults(rows: Iterable[Row], now: float) -> Iterator[Fault]:
    """Yield the faults of certificates and their keys."""
    for row in rows:
        yield from _faults_of(row, now)


def invalid_now(rows: Iterable[Row], now: float) -> list[Fault]:
    """Return the faults of certificates that have expired or are not valid yet. It needs no right to keys."""
    outside = fault_kinds.TLS_EXPIRED, fault_kinds.TLS_NOT_YET_VALID
    return [fault for fault in faults((replace(row, key=None) for row in rows), now) if fault.kind in outside]


def _content(file: str | Path) -> bytes:
    """Return nothing for an unreadable file, which `faults` reports."""
    with suppress(OSError):
        return read_pem(file)
    return b""


def _signed(files: Files, kind: Kind, pair: Paths, name: str) -> Row:
    return Row(kind, pair.certificate, pair.key, files.authorities, name)


def _faults_of(row: Row, now: float) -> Iterator[Fault]:
    renew, replace_it = (
        remedy.format(folder=row.file.parent, owner=row.owner)
        for remedy in (row.kind.renew, row.kind.replace)
    )
    try:
        if row.key is not None:
            load_key_pair(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), row.file, row.key)
        pem = row.in_force or read_pem(row.file)
        begins, ends = certificates.begins_at(pem), certificates.expires_at(pem)
        issuers = certificates.split_bundle(row.issuers.read_text()) if row.issuers else []
    except ssl.SSLError:
        yield fault_kinds.TLS_KEY_MISMATCH(file=row.file, key=row.key, replace_it=replace_it)
        return
    except (OSError, ValueError) as failure:
        yield fault_kinds.TLS_UNREADABLE(file=row.file, error=failure, replace_it=replace_it)
        return
    if now > ends:
        yield fault_kinds.TLS_EXPIRED(file=row.file, time=_text(ends), renew_it=renew)
    elif now < begins:
        yield fault_kinds.TLS_NOT_YET_VALID(file=row.file, time=_text(begins), renew_it=renew)
    elif ends - now < min(row.kind.warn_days * certificates.DAY_S, (ends - begins) / 4):
        yield fault_kinds.TLS_EXPIRING(file=row.file, time=_text(ends), renew_it=renew)
    if row.issuers and not any(certificates.is_signed_by(pem, issuer.encode()) for issuer in issuers):
        yield fault_kinds.TLS_UNKNOWN_CA(ca_file=row.issuers, file=row.file, replace_it=replace_it)


def _text(moment: float) -> str:
    return f"{datetime.fromtimestamp(moment, UTC):%Y-%m-%d %H:%M} UTC"
