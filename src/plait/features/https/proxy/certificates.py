"""An admin's own certificates. The agent passes them to Caddy, which can't read root's files.

Caddy gets only what was parsed and encoded again here, so both programs read the same certificates.
"""

import os
import re
import stat
from base64 import b64decode
from collections.abc import Iterable
from dataclasses import replace
from functools import lru_cache

from cryptography import x509
from cryptography.exceptions import InternalError, UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes

from plait.cluster.pki import inventory
from plait.features.https.faults import OWN_UNUSABLE
from plait.features.https.proxy.caddy_config import OwnCertificate
from plait.model.health.faults import Fault
from plait.runtime.input_file import read_pem

_MAX_BYTES = 1 << 20
_BLOCK = re.compile(rb"-----BEGIN ([A-Z0-9 ]+)-----([^-]*(?:-[^-]+)*)(-----END \1-----)?")
"""Source: RFC 7468, section 3, whose lax grammar allows white space anywhere."""
_CURVES = "secp256r1", "secp384r1", "secp521r1"
"""Those with which Go's crypto/tls signs."""
_MIN_RSA_BITS = 2048
_SET_UP = "run 'plait proxy setup --ca-file FILE' with the present certificate of the CA"
_DAMAGE = (
    *(ValueError, TypeError, KeyError, UnsupportedAlgorithm, InternalError),
    *(x509.InvalidVersion, x509.DuplicateExtension, x509.UnsupportedGeneralNameType),
)
_PEM = serialization.Encoding.PEM


class UnusableCertificate(Exception):
    """Its text is the reason."""


def ca_file_faults(file: str | None, now: float) -> list[Fault]:
    """Return the faults of the copy of `--ca-file`, without which Caddy renews no certificate."""
    rows = [replace(inventory.supplied_ca(file, now), kind=inventory.Kind(_SET_UP, _SET_UP))] if file else []
    return list(inventory.faults(rows, now))


def read_certificates(pairs: Iterable[tuple[str, str]]) -> tuple[list[OwnCertificate], list[Fault]]:
    """Read the files of chains and their keys. Blocks."""
    usable, faults = [], []
    for chain, key in pairs:
        try:
            usable.append(parse(chain, _content(chain), _content(key)))
        except (OSError, UnusableCertificate) as error:
            faults.append(OWN_UNUSABLE(file=chain, reason=error))
    return usable, faults


@lru_cache(maxsize=256)
def parse(file: str, chain: bytes, key: bytes) -> OwnCertificate:
    """Return the chain with the key's own certificate first. Raises UnusableCertificate."""
    if not (blocks := _blocks(chain, b"CERTIFICATE")):
        is_swapped = bool(_blocks(key, b"CERTIFICATE"))
        raise UnusableCertificate("the key is named before the chain" if is_swapped else _lack(chain))
    private = _private_key(key)
    try:
        certificates = [x509.load_der_x509_certificate(b64decode(block)) for block in blocks]
        leaf = next((each for each in certificates if each.public_key() == private.public_key()), None)
        if leaf is None:
            raise UnusableCertificate("it has no matching key, because the key is another certificate's")
        names, lacks_issuer = _names(leaf), len(certificates) == 1 and leaf.issuer != leaf.subject
    except _DAMAGE:
        raise UnusableCertificate("one of its certificates is damaged") from None
    if not names:
        raise UnusableCertificate("it has no host name as a subject alternative name")
    ordered = reversed(certificates) if leaf is certificates[-1] else (leaf, *certificates)
    return OwnCertificate(
        file,
        names,
        b"".join(each.public_bytes(_PEM) for each in dict.fromkeys(ordered)).decode(),
        private.private_bytes(_PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()).decode(),
        lacks_issuer,
    )


def _content(file: str) -> bytes:
    status = os.stat(file)
    if not stat.S_ISREG(status.st_mode) or status.st_size > _MAX_BYTES:
        raise UnusableCertificate(f"{file} is no file of at most 1 MiB")
    return read_pem(file)


def _blocks(content: bytes, kind: bytes) -> list[bytes]:
    """Return the Base64 of the blocks of one kind. Text around them is a comment, in any encoding."""
    blocks = [(body, end) for label, body, end in _BLOCK.findall(content) if label.endswith(kind)]
    if not all(end for _, end in blocks):
        raise UnusableCertificate(f"a {kind.decode().lower()} is cut off before its END line")
    return [body for body, _ in blocks]


def _lack(chain: bytes) -> str:
    if chain.startswith(b"\x30") and not chain.isascii():  # A SEQUENCE of ASN.1.
        return "it is in DER or PFX, which 'openssl x509' or 'openssl pkcs12 -nodes' converts"
    return "it has no certificate in PEM"


def _private_key(content: bytes) -> PrivateKeyTypes:
    if not (blocks := _blocks(content, b"PRIVATE KEY")):
        raise UnusableCertificate("it has no matching key, because no private key in PEM is given")
    if b"Proc-Type:" in blocks[0] or blocks[0] in _blocks(content, b"ENCRYPTED PRIVATE KEY"):
        raise UnusableCertificate("its key has a password, which 'openssl pkey' removes")
    try:
        key = serialization.load_der_private_key(b64decode(blocks[0]), password=None)
    except _DAMAGE:
        raise UnusableCertificate("its key is damaged, or of an unknown kind") from None
    if isinstance(key, ec.EllipticCurvePrivateKey):
        if key.curve.name not in _CURVES:
            raise UnusableCertificate(f"its key is on the curve {key.curve.name}, not P-256, P-384 or P-521")
    elif isinstance(key, rsa.RSAPrivateKey):
        if key.key_size < _MIN_RSA_BITS:
            raise UnusableCertificate(f"its RSA key has {key.key_size} bits, and needs {_MIN_RSA_BITS}")
    elif not isinstance(key, ed25519.Ed25519PrivateKey):
        raise UnusableCertificate("its key is none of RSA, ECDSA and Ed25519")
    return key


def _names(leaf: x509.Certificate) -> frozenset[str]:
    lists = (each.value for each in leaf.extensions if isinstance(each.value, x509.SubjectAlternativeName))
    return frozenset(name.lower() for own in lists for name in own.get_values_for_type(x509.DNSName))
