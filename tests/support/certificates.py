"""Certificates of the API, and as Plait 0.4.0 made them."""

import ipaddress
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID

from plait.api.tls import OwnCertificate
from plait.cluster.files import Paths
from plait.cluster.pki import certificates
from plait.cluster.pki.certificates import Identity


def own_certificate(folder: Path, host: str) -> tuple[Path, Path]:
    """Return the files of a server's certificate and its key, which `api.crt` in `folder` verifies."""
    pair = OwnCertificate(folder, host, time.time()).served(time.time())
    return pair.certificate, pair.key


def ending_authority(now: float) -> Identity:
    return certificates.new_authority(now, days=3650)


def write_former_api_certificate(folder: Path, now: float, name: str = "former.example") -> bytes:
    """Write the self-signed `api.crt` and its key, for 127.0.0.1 and `name`; return the first."""
    key = certificates.new_key()
    private = serialization.load_pem_private_key(key, None)
    assert isinstance(private, ec.EllipticCurvePrivateKey)
    subject = x509.Name.from_rfc4514_string("CN=plait api")
    begins = datetime.fromtimestamp(now, UTC) - timedelta(days=1)
    hosts = x509.IPAddress(ipaddress.ip_address("127.0.0.1")), x509.DNSName(name)
    certificate = (
        x509.CertificateBuilder(subject, subject, private.public_key(), x509.random_serial_number())
        .not_valid_before(begins)
        .not_valid_after(begins + timedelta(days=821))
        .add_extension(x509.SubjectAlternativeName(hosts), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .sign(private, hashes.SHA256())
    ).public_bytes(serialization.Encoding.PEM)
    Paths(folder / "api.crt", folder / "api.key").write(Identity(certificate, key))
    return certificate
