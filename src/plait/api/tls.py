"""TLS of the API's port: the operator's certificate, or else one that the server signs itself."""

import socket
import ssl
import time
from contextlib import suppress
from pathlib import Path

from plait.cluster import certificates
from plait.cluster.files import write
from plait.input_file import load_key_pair
from plait.model.checks import Invalid

LIFETIME_DAYS = 820
"""Apple's systems refuse a server's certificate that lasts longer than 825 days."""
RENEWAL_S = 30 * certificates.DAY_S


def context(certificate: Path, key: Path) -> ssl.SSLContext:
    """Return the server's side of TLS 1.2 or newer. Raises Invalid."""
    made = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    try:
        load_key_pair(made, certificate, key)
    except ssl.SSLError:
        raise Invalid(
            f"{certificate} and {key} are not a certificate and its key: name PEM files without a password"
        ) from None
    except OSError as error:
        raise Invalid(
            f"{error.filename} can't be read ({error.strerror}): correct --tls-cert or --tls-key"
        ) from None
    return made


def own_certificate(folder: Path, host: str) -> tuple[Path, Path]:
    """Return the files of a self-signed certificate and of its key, for `host` and this machine's names.

    Clients trust this very certificate, so it stays until it nears its end or lacks `host`. Raises Invalid.
    """
    certificate, key = folder / "api.crt", folder / "api.key"
    now = time.time()
    with suppress(OSError, ValueError):
        context(certificate, key)
        kept = certificate.read_bytes()
        if certificates.is_for(kept, host) and now + RENEWAL_S < certificates.expires_at(kept):
            return certificate, key
    hosts = dict.fromkeys((host, socket.gethostname(), socket.getfqdn(), "localhost", "127.0.0.1", "::1"))
    made = certificates.self_signed("plait api", list(hosts), now=now, days=LIFETIME_DAYS)
    try:
        write(key, made.key, mode=0o600)
        write(certificate, made.certificate)
    except OSError as error:
        raise Invalid(
            f"{certificate} can't be written ({error.strerror}): choose another --state-dir"
        ) from None
    return certificate, key
