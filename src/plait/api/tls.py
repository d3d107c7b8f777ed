"""The certificate of the API's port: a supplied one, or one below a CA of its own in the state folder.

    api.crt                 what clients trust: the CA (see also `migrations/api_certificate.py`)
    api-ca.crt, .key        the CA, which has no end, and is valid only for this machine's names
    api-server.crt, .key    the certificate that the server shows, and renews

Rule 1: the CA is not the cluster's, and the server asks clients for no certificate. So neither admits the
other's clients.
Rule 2: only a start replaces the CA, if it is damaged or lacks the address to listen on.
Rule 3: all names begin with `api`, because the folder may have other certificates.
"""

import socket
import ssl
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from plait.cluster.files import Paths, RenewablePaths, write
from plait.cluster.pki import certificates, inventory
from plait.cluster.pki.inventory import Row
from plait.migrations.api_certificate import SelfSignedCertificate
from plait.model.checks import Invalid
from plait.net.transport import tls_server
from plait.runtime.input_file import load_key_pair

LIFETIME_DAYS = 820
"""Apple's systems refuse a server's certificate that lasts longer than 825 days."""
_CA_NAME = "plait api CA"


@dataclass(frozen=True, slots=True)
class SuppliedCertificate:
    """The files of `--tls-cert` and `--tls-key`, which their owner renews."""

    pair: Paths

    @property
    def for_clients(self) -> Path:
        return self.pair.certificate

    def served(self, now: float) -> Paths:
        return self.pair

    def rows(self, now: float) -> list[Row]:
        return [inventory.supplied(self.pair.certificate, self.pair.key)]


class OwnCertificate:
    """The files in `folder` for a server at `host`, which are created if necessary. Raises Invalid."""

    def __init__(self, folder: Path, host: str, now: float) -> None:
        self.for_clients = folder / "api.crt"
        self._former = SelfSignedCertificate(folder, host)
        self._authority = Paths(folder / "api-ca.crt", folder / "api-ca.key")
        self._server = RenewablePaths(folder / "api-server.crt", folder / "api-server.key")
        try:
            self._prepare(host, now)
        except OSError as error:
            if not self._former.is_served(now):  # That certificate needs no write. `rows` shows the lack.
                raise Invalid(
                    f"{self.for_clients} can't be written ({error.strerror})", "choose another --state-dir"
                ) from None

    def served(self, now: float) -> Paths:
        """Return the files to serve, after a renewal if one is due. `rows` shows a failed renewal."""
        if self._former.is_served(now):
            return self._former.pair
        with suppress(OSError, ValueError):
            self._renew(now)
        return self._server

    def rows(self, now: float) -> list[Row]:
        authority, pair = self._authority, self.served(now)
        return [
            Row(inventory.API, pair.certificate, pair.key, authority.certificate)
            if pair is self._server
            else Row(inventory.FORMER_API, pair.certificate, pair.key),
            Row(inventory.API_CA, authority.certificate, authority.key, self.for_clients),
        ]

    def _prepare(self, host: str, now: float) -> None:
        former = self._former.chain(without=_CA_NAME)
        authority = _certificate_of(self._authority)
        if authority is None or not certificates.is_for(authority, host):
            names = (host, socket.gethostname(), socket.getfqdn(), "localhost", "127.0.0.1", "::1")
            kept = (name for name in (certificates.hosts(former) if former else ()) if "*" not in name)
            self._authority.write(certificates.new_server_authority(_CA_NAME, [*names, *kept]))
        trusted = former + self._authority.certificate.read_bytes()
        if not self.for_clients.exists() or self.for_clients.read_bytes() != trusted:
            write(self.for_clients, trusted)
        try:
            self._renew(now)
        except OSError:
            if _certificate_of(self._server) is None:  # A full disk must not stop a server that has one.
                raise

    def _renew(self, now: float) -> None:
        authority, present = self._authority.read(), _certificate_of(self._server)
        is_due = (
            present is None
            or not certificates.is_valid(present, now)
            or certificates.needs_renewal(present, authority.certificate, now)
        )
        if is_due and _certificate_of(self._authority):
            self._server.write(certificates.issue_server(authority, "plait api", now=now, days=LIFETIME_DAYS))


Certificate = SuppliedCertificate | OwnCertificate


def following(certificate: Certificate) -> ssl.SSLContext:
    """Return a context that serves each connection with the present files. Raises Invalid."""

    def files() -> Sequence[Path]:
        pair = certificate.served(time.time())
        return pair.certificate, pair.key

    return tls_server.following(files, tls_context)


def _certificate_of(pair: Paths) -> bytes | None:
    """Return the certificate of a pair; None if a file is missing or damaged, or the key is another's."""
    with suppress(OSError, ValueError, TypeError):
        identity = pair.read()
        return identity.certificate if certificates.is_key_of(identity.key, identity.certificate) else None
    return None


def tls_context(certificate: Path, key: Path) -> ssl.SSLContext:
    """Return the server's side of TLS 1.2 or newer. Raises Invalid."""
    made = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    try:
        load_key_pair(made, certificate, key)
    except ssl.SSLError as error:
        raise Invalid(
            f"{certificate} and {key} are not a certificate and its key, because {error}",
            "name PEM files without a password",
        ) from None
    except OSError as error:
        raise Invalid(
            f"{error.filename} can't be read ({error.strerror})", "correct --tls-cert or --tls-key"
        ) from None
    return made
