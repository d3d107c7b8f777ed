"""The certificates of a cluster: one CA signs them all, so trusting the CA authenticates every member.

    common name    identifies                                                            is on
    host:NAME      to etcd and to managers: the host NAME                            host NAME
    manager:NAME   to hosts: a manager's etcd and join service; a member             manager NAME
                   of etcd to the others
    root           to etcd: its administrator                                        managers

etcd takes a client's common name as its user name. The prefixes keep a host's name from colliding with
another kind of user. Only managers' certificates are valid for servers, so that no host can pose as a
manager. The module reads no clock: `now` is in seconds since 1970.

A certificate and its key are replaced through one symbolic link, so a crash leaves a matching pair. A host
with a mismatched pair could never request another one. etcd reads the two files without checking that they
belong together, so its key changes only with the CA, when it restarts anyway.
"""

import base64
import datetime
import hashlib
import ipaddress
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from plait.model.checks import Invalid

HOST = "host:"
MANAGER = "manager:"
ADMINISTRATOR = "root"
AUTHORITY = "plait cluster"

DAY_S = 86400.0
TOLERANCE_S = 300.0
"""How far a host's clock may be behind the signing manager's."""
AUTHORITY_DAYS = 3650
CERTIFICATE_DAYS = 90
LASTS_S = CERTIFICATE_DAYS * DAY_S - TOLERANCE_S

_PEM = serialization.Encoding.PEM
_SUBJECT = serialization.PublicFormat.SubjectPublicKeyInfo


@dataclass(frozen=True, slots=True)
class Identity:
    """A certificate with its private key, both PEM."""

    certificate: bytes
    key: bytes

    @property
    def expires_at(self) -> float:
        return expires_at(self.certificate)


def new_key() -> bytes:
    """Return a new private key (P-256)."""
    return ec.generate_private_key(ec.SECP256R1()).private_bytes(
        _PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def new_authority(now: float) -> Identity:
    """Return a new self-signed CA."""
    key = new_key()
    private = _load_key(key)
    certificate = (
        _new_builder(AUTHORITY, private.public_key(), now, AUTHORITY_DAYS)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(signs=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(private.public_key()), critical=False)
        .sign(private, hashes.SHA256())
    )
    return Identity(certificate.public_bytes(_PEM), key)


def self_signed(name: str, hosts: Sequence[str], *, now: float, days: int) -> Identity:
    """Return a server's certificate for DNS names and addresses, which clients trust without a CA."""
    key = new_key()
    private = _load_key(key)
    # The clocks of clients may be far behind.
    certificate = (
        _new_builder(name, private.public_key(), now - DAY_S + TOLERANCE_S, days + 1, issuer=name)
        .add_extension(x509.SubjectAlternativeName(map(_alternative_name, hosts)), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .sign(private, hashes.SHA256())
    )
    return Identity(certificate.public_bytes(_PEM), key)


def request(key: bytes) -> bytes:
    """Return a certificate signing request (CSR) for `key`, which proves possession of the private key.

    The request has no subject name, because the CA chooses it.
    """
    built = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    return built.sign(_load_key(key), hashes.SHA256()).public_bytes(_PEM)


def sign(
    authority: Identity,
    request: bytes,
    name: str,
    *,
    now: float,
    addresses: Sequence[str] = (),
    days: int = CERTIFICATE_DAYS,
) -> bytes:
    """Return a certificate for the key in `request`, ignoring all other fields of the request.

    With `addresses`, the certificate is valid for a server at these addresses. Raises Invalid if `request` is
    not signed by its key.
    """
    public = _requested_key(request)
    issuer = _load_key(authority.key)
    uses = [ExtendedKeyUsageOID.CLIENT_AUTH]
    if addresses:
        # etcd's members use their server certificate as the client certificate between each other.
        uses.append(ExtendedKeyUsageOID.SERVER_AUTH)
    certificate = (
        _new_builder(name, public, now, days)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(signs=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(uses), critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer.public_key()), critical=False
        )
    )
    if addresses:
        names = [x509.IPAddress(ipaddress.ip_address(address)) for address in addresses]
        certificate = certificate.add_extension(x509.SubjectAlternativeName(names), critical=False)
    return certificate.sign(issuer, hashes.SHA256()).public_bytes(_PEM)


def issue(
    authority: Identity,
    name: str,
    *,
    now: float,
    addresses: Sequence[str] = (),
    days: int = CERTIFICATE_DAYS,
    key: bytes | None = None,
) -> Identity:
    """Return a new certificate with its key [default: a new one], as a manager issues them for itself."""
    key = key or new_key()
    return Identity(sign(authority, request(key), name, now=now, addresses=addresses, days=days), key)


def fingerprint(certificate: bytes) -> str:
    """Return the SHA-256 of a certificate in lowercase base32, which is 52 characters of a token."""
    return base32(
        hashlib.sha256(_load_certificate(certificate).public_bytes(serialization.Encoding.DER)).digest()
    )


def common_name(certificate: bytes) -> str:
    names = _load_certificate(certificate).subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return str(names[0].value) if names else ""


def key_of(request: bytes) -> str:
    """Return a hash of the public key that a request is for. Raises Invalid."""
    return hashlib.sha256(_requested_key(request).public_bytes(_PEM, _SUBJECT)).hexdigest()


def key_in(der: bytes) -> str:
    """Return the same hash as `key_of`, for the certificate of a TLS peer."""
    public = x509.load_der_x509_certificate(der).public_key()
    return hashlib.sha256(public.public_bytes(_PEM, _SUBJECT)).hexdigest()


def is_valid(certificate: bytes, now: float) -> bool:
    """Whether a certificate's lifetime has begun, and has not ended."""
    return _load_certificate(certificate).not_valid_before_utc.timestamp() <= now < expires_at(certificate)


def expires_at(certificate: bytes) -> float:
    return _load_certificate(certificate).not_valid_after_utc.timestamp()


def addresses(certificate: bytes) -> list[str]:
    """Return the addresses that a server's certificate is for, in the order in which they were given."""
    return [str(address) for address in _alternative_names(certificate).get_values_for_type(x509.IPAddress)]


def is_for(certificate: bytes, host: str) -> bool:
    """Whether a certificate is for a server with this DNS name or address."""
    with suppress(x509.ExtensionNotFound):
        return _alternative_name(host) in _alternative_names(certificate)
    return False


def is_signed_by(certificate: bytes, authority: bytes) -> bool:
    """Whether a CA has signed a certificate."""
    try:
        _load_certificate(certificate).verify_directly_issued_by(_load_certificate(authority))
    except (InvalidSignature, ValueError):
        return False
    return True


def is_key_of(key: bytes, certificate: bytes) -> bool:
    """Whether a private key belongs to a certificate."""
    return _load_key(key).public_key() == _load_certificate(certificate).public_key()


def split_bundle(bundle: str) -> list[str]:
    """Split a PEM bundle into its certificates."""
    end = "-----END CERTIFICATE-----"
    return [part.strip() + f"\n{end}\n" for part in bundle.split(end) if part.strip()]


def needs_renewal(certificate: bytes, authority: bytes, now: float) -> bool:
    """Whether another CA signs now, or two thirds of the certificate's lifetime have passed.

    The last third is a reserve for when the managers are unavailable.
    """
    if not is_signed_by(certificate, authority):
        return True
    parsed = _load_certificate(certificate)
    begins, ends = parsed.not_valid_before_utc.timestamp(), parsed.not_valid_after_utc.timestamp()
    return now > begins + (ends - begins) * 2 / 3


def base32(data: bytes) -> str:
    return base64.b32encode(data).decode().rstrip("=").lower()


def _new_builder(
    name: str, key: ec.EllipticCurvePublicKey, now: float, days: int, *, issuer: str = AUTHORITY
) -> x509.CertificateBuilder:
    begins = datetime.datetime.fromtimestamp(now - TOLERANCE_S, datetime.UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)]))
        .issuer_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, issuer)]))
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(begins)
        .not_valid_after(begins + datetime.timedelta(days=days))
    )


def _alternative_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host.encode("idna").decode())


def _alternative_names(certificate: bytes) -> x509.SubjectAlternativeName:
    return (
        _load_certificate(certificate).extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    )


def _key_usage(*, signs: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs,
        crl_sign=signs,
        encipher_only=False,
        decipher_only=False,
    )


def _load_key(key: bytes) -> ec.EllipticCurvePrivateKey:
    loaded = serialization.load_pem_private_key(key, None)
    assert isinstance(loaded, ec.EllipticCurvePrivateKey), "the key was not created by `new_key`"
    return loaded


def _load_certificate(pem: bytes) -> x509.Certificate:
    return x509.load_pem_x509_certificate(pem)


def _requested_key(request: bytes) -> ec.EllipticCurvePublicKey:
    try:
        csr = x509.load_pem_x509_csr(request)
        is_proven = csr.is_signature_valid
        public = csr.public_key()
    except (ValueError, TypeError, UnsupportedAlgorithm, InvalidSignature):
        raise Invalid(
            "the certificate signing request can't be parsed", "join with 'plait cluster join'"
        ) from None
    if not is_proven or not isinstance(public, ec.EllipticCurvePublicKey):
        raise Invalid(
            "the certificate signing request is not signed by its own key", "join with 'plait cluster join'"
        )
    return public
