"""Up to 0.4.0, the API served a self-signed certificate: `api.crt`, with the key `api.key`.

It can't sign a successor, so it is served until it ends or until `api.key` is removed. Meanwhile `api.crt`
also has the CA, so clients that get that file trust both.
"""

import ssl
from contextlib import suppress
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from plait.cluster.files import Paths
from plait.cluster.pki import certificates
from plait.runtime.input_file import load_key_pair


class SelfSignedCertificate:
    """The pair in `folder`, if it is there and is valid for `host`."""

    def __init__(self, folder: Path, host: str) -> None:
        self.pair = Paths(folder / "api.crt", folder / "api.key")
        self._is_usable = False
        with suppress(OSError, ValueError):
            load_key_pair(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), self.pair.certificate, self.pair.key)
            self._is_usable = certificates.is_for(self.pair.certificate.read_bytes(), host)

    def is_served(self, now: float) -> bool:
        with suppress(OSError, ValueError):
            if self._is_usable and self.pair.key.exists():
                return now < certificates.expires_at(self.pair.certificate.read_bytes())
        return False

    def chain(self, *, without: str) -> bytes:
        """Return the certificates in PEM, without those of one common name; nothing if it is unusable."""
        chain = x509.load_pem_x509_certificates(self.pair.certificate.read_bytes()) if self._is_usable else ()
        pems = (certificate.public_bytes(Encoding.PEM) for certificate in chain)
        return b"".join(pem for pem in pems if certificates.common_name(pem) != without)
