"""The certificates of a cluster: one CA signs them all, so trusting the CA authenticates every member.

    common name    identifies                                                            is on
    NAME@KEY       to etcd and to managers: the host NAME that joined with that key  host NAME
    host:NAME      the same for the first manager, and for hosts without a key tag   host NAME
    manager:NAME   to hosts: a manager's etcd and join service; a member             manager NAME
                   of etcd to the others
    root           to etcd: its administrator                                        managers

etcd takes a client's common name as its user name. The prefixes keep a host's name from colliding with
another kind of user. Only managers' certificates are valid for servers, so that no host can pose as a
manager. The module reads no clock: `now` is in seconds since 1970.

A certificate and its key are replaced through one symbolic link, so a crash leaves a matching pair. A host
with a mismatched pair could never request another one. etcd reads the two files without checking that they
belong together, so its key changes only with the CA, when it restarts anyway.

A CA has no end. One that has an end is renewed once, with the same key and name, so either copy
verifies the same certificates. The renewed copy carries the original and has its fingerprint, so tokens and
records that name the CA stay right.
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
from cryptography.x509.oid import AuthorityInformationAccessOID, ExtendedKeyUsageOID, NameOID

from plait.model.checks import Invalid

HOST = "host:"
MANAGER = "manager:"
ADMINISTRATOR = "root"
AUTHORITY = "plait cluster"

DAY_S = 86400.0
TOLERANCE_S = 300.0
"""How far a host's clock may be behind the signing manager's."""
CERTIFICATE_DAYS = 90
LASTS_S = CERTIFICATE_DAYS * DAY_S - TOLERANCE_S

_NO_END = datetime.datetime(9999, 12, 31, 23, 59, 59, tzinfo=datetime.UTC)
"""Source: RFC 5280, section 4.1.2.5."""
_LONG_AGO = datetime.datetime(2000, 1, 1, tzinfo=datetime.UTC).timestamp()
_ORIGINAL = "data:application/pkix-cert;base64,"
"""A renewed CA names its original by this URL (RFC 2397), as a `caIssuers` (RFC 5280, section 4.2.2.1)."""
_MALFORMED = (
    ValueError,
    TypeError,
    UnsupportedAlgorithm,
    x509.DuplicateExtension,
    x509.InvalidVersion,
    x509.UnsupportedGeneralNameType,
)
_DER = serialization.Encoding.DER
_PEM = serialization.Encoding.PEM
_SUBJECT = serialization.PublicFormat.SubjectPublicKeyInfo


@dataclass(frozen=True, slots=True)
class Identity:
    """A certificate with its private key, both PEM."""

    certificate: bytes
    key: bytes


def new_key() -> bytes:
    """Return a new private key (P-256)."""
    return ec.generate_private_key(ec.SECP256R1()).private_bytes(
        _PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def new_authority(now: float, *, days: int | None = None) -> Identity:
    """Return a new self-signed CA, by default without an end."""
    key = new_key()
    return Identity(_signed(_authority_builder(AUTHORITY, key, now, days), key), key)


def without_end(authority: Identity) -> Identity:
    """Return a CA with the same key, name, start and fingerprint that has no end."""
    present = _load_certificate(authority.certificate)
    if present.not_valid_after_utc == _NO_END:
        return authority
    url = x509.UniformResourceIdentifier(_ORIGINAL + base64.b64encode(present.public_bytes(_DER)).decode())
    access = x509.AccessDescription(AuthorityInformationAccessOID.CA_ISSUERS, url)
    made_at = begins_at(authority.certificate) + TOLERANCE_S
    renewed = _authority_builder(common_name(authority.certificate), authority.key, made_at, None)
    renewed = renewed.add_extension(x509.AuthorityInformationAccess([access]), critical=False)
    return Identity(_signed(renewed, authority.key), authority.key)


def original(certificate: bytes) -> bytes:
    """Return the CA that a certificate of `without_end` renews, and any other certificate itself.

    Only the owner of the original's key can renew it, so the certificate may come from anywhere.
    """
    with suppress(x509.ExtensionNotFound, InvalidSignature, *_MALFORMED):
        renewed = _load_certificate(certificate)
        (access,) = renewed.extensions.get_extension_for_class(x509.AuthorityInformationAccess).value
        encoded = str(access.access_location.value).removeprefix(_ORIGINAL)
        first = x509.load_der_x509_certificate(base64.b64decode(encoded, validate=True))
        renewed.verify_directly_issued_by(first)
        if renewed.public_key() == first.public_key():
            return first.public_bytes(_PEM)
    return certificate


def with_renewals(bundle: str, others: str) -> str:
    """Return the CAs of `bundle`, each replaced by its copy in `others` unless that one ends sooner.

    No CA is added. Raises ValueError if a bundle is damaged.
    """
    copies = {fingerprint(copy.encode()): copy for copy in split_bundle(others)}
    return "".join(
        max(copies.get(fingerprint(own.encode()), own), own, key=lambda pem: expires_at(pem.encode()))
        for own in split_bundle(bundle)
    )


def new_server_authority(name: str, hosts: Sequence[str]) -> Identity:
    """Return a CA that is valid at all times, but only for servers with these DNS names and addresses.

    A client that trusts it therefore trusts its owner for no other site. `hosts` must have both kinds.
    """
    key, names = new_key(), list(dict.fromkeys(map(_alternative_name, hosts)))
    permitted = [
        x509.IPAddress(ipaddress.ip_network(name.value)) if isinstance(name, x509.IPAddress) else name
        for name in names
    ]
    # A permitted name includes its subdomains, and a machine may be named like a top-level domain, as "dev".
    domains = [name.value.lower() for name in names if isinstance(name, x509.DNSName)]
    excluded = [
        x509.DNSName(f".{domain}")
        for domain in domains
        if not any(other.endswith(f".{domain}") for other in domains)
    ]
    certificate = (
        _authority_builder(name, key, _LONG_AGO, None)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .add_extension(x509.NameConstraints(permitted, excluded or None), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
    )
    return Identity(_signed(certificate, key), key)


def issue_server(authority: Identity, name: str, *, now: float, days: int) -> Identity:
    """Return a server's certificate for all the names of a CA of `new_server_authority`."""
    key, issuer = new_key(), common_name(authority.certificate)
    signer = x509.AuthorityKeyIdentifier.from_issuer_public_key(_load_key(authority.key).public_key())
    # The clocks of clients may be far behind.
    certificate = (
        _new_builder(name, _load_key(key).public_key(), now - DAY_S + TOLERANCE_S, days + 1, issuer=issuer)
        .add_extension(_alternative_names(authority.certificate), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(signs=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(signer, critical=False)
    )
    return Identity(_signed(certificate, authority.key), key)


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
    days: int | None = CERTIFICATE_DAYS,
) -> bytes:
    """Return a certificate for the key in `request`, ignoring all other fields of the request.

    With `addresses`, the certificate is valid for a server at these addresses. With `days` None it has no
    end. Raises Invalid if `request` is not signed by its key.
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
    days: int | None = CERTIFICATE_DAYS,
    key: bytes | None = None,
) -> Identity:
    """Return a new certificate with its key [default: a new one], as a manager issues them for itself."""
    key = key or new_key()
    return Identity(sign(authority, request(key), name, now=now, addresses=addresses, days=days), key)


def fingerprint(certificate: bytes) -> str:
    """Return the SHA-256 of a certificate's `original` in lowercase base32: 52 characters of a token."""
    return base32(hashlib.sha256(_load_certificate(original(certificate)).public_bytes(_DER)).digest())


def fingerprints(bundle: str) -> tuple[str, ...]:
    """Return the `fingerprint` of each certificate. Raises ValueError if the bundle is damaged."""
    return tuple(fingerprint(certificate.encode()) for certificate in split_bundle(bundle))


def common_name(certificate: bytes) -> str:
    names = _load_certificate(certificate).subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return str(names[0].value) if names else ""


def key_of(request: bytes) -> str:
    """Return a hash of the public key that a request is for. Raises Invalid."""
    return hashlib.sha256(_requested_key(request).public_bytes(_PEM, _SUBJECT)).hexdigest()


def key_in(certificate: bytes) -> str:
    """Return the same hash as `key_of`, for a certificate."""
    public = _load_certificate(certificate).public_key()
    return hashlib.sha256(public.public_bytes(_PEM, _SUBJECT)).hexdigest()


def is_valid(certificate: bytes, now: float) -> bool:
    """Whether a certificate's lifetime has begun, and has not ended."""
    return begins_at(certificate) <= now < expires_at(certificate)


def begins_at(certificate: bytes) -> float:
    return _load_certificate(certificate).not_valid_before_utc.timestamp()


def expires_at(certificate: bytes) -> float:
    return _load_certificate(certificate).not_valid_after_utc.timestamp()


def addresses(certificate: bytes) -> list[str]:
    """Return the addresses that a server's certificate is for, in the order in which they were given."""
    return [str(address) for address in _alternative_names(certificate).get_values_for_type(x509.IPAddress)]


def hosts(certificate: bytes) -> list[str]:
    """Return the DNS names and addresses that a server's certificate is for."""
    return [str(name.value) for name in _alternative_names(certificate)]


def is_for(certificate: bytes, host: str) -> bool:
    """Whether a certificate is for a server with this DNS name or address."""
    with suppress(x509.ExtensionNotFound):
        return _alternative_name(host) in map(_alternative_name, hosts(certificate))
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
    """Split a PEM bundle into its certificates, without any other text. A damaged part stays as it is."""
    end = "-----END CERTIFICATE-----"
    return [_one_certificate(part.strip() + f"\n{end}\n") for part in bundle.split(end) if part.strip()]


def _one_certificate(text: str) -> str:
    """OpenSSL would also trust further blocks with other labels, which no fingerprint covers."""
    with suppress(ValueError):
        return _load_certificate(text.encode()).public_bytes(_PEM).decode()
    return text


def needs_renewal(certificate: bytes, authority: bytes, now: float) -> bool:
    """Whether another CA signs now, or two thirds of the certificate's lifetime have passed.

    The last third is a reserve for when the managers are unavailable.
    """
    if not is_signed_by(certificate, authority):
        return True
    begins, ends = begins_at(certificate), expires_at(certificate)
    return now > begins + (ends - begins) * 2 / 3


def base32(data: bytes) -> str:
    return base64.b32encode(data).decode().rstrip("=").lower()


def _authority_builder(name: str, key: bytes, now: float, days: int | None) -> x509.CertificateBuilder:
    public = _load_key(key).public_key()
    return (
        _new_builder(name, public, now, days, issuer=name)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(signs=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
    )


def _signed(certificate: x509.CertificateBuilder, key: bytes) -> bytes:
    return certificate.sign(_load_key(key), hashes.SHA256()).public_bytes(_PEM)


def _new_builder(
    name: str, key: ec.EllipticCurvePublicKey, now: float, days: int | None, *, issuer: str = AUTHORITY
) -> x509.CertificateBuilder:
    begins = datetime.datetime.fromtimestamp(now - TOLERANCE_S, datetime.UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)]))
        .issuer_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, issuer)]))
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(begins)
        .not_valid_after(_NO_END if days is None else begins + datetime.timedelta(days=days))
    )


def _alternative_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        # RFC 5280, 4.2.1.6 allows no dot at the end, and Go refuses a whole CA for one.
        return x509.DNSName(host.encode("idna").decode().removesuffix("."))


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
    if not isinstance(loaded, ec.EllipticCurvePrivateKey):
        raise ValueError("the key was not created by Plait")
    return loaded


def _load_certificate(pem: bytes) -> x509.Certificate:
    """Raises ValueError."""
    try:
        return x509.load_pem_x509_certificate(pem)
    except x509.InvalidVersion as error:
        raise ValueError(str(error)) from None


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
