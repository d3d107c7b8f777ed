"""The certificate of a supplied CA file whose end stops the connections that the file verifies. Pure.

A file may have many CAs, such as the system's bundle, or a former CA beside its successor. The peer's
certificate is not known without a connection, so only an end that is certain to do harm counts.

Rule 1: the CAs that have signed the client's own certificate count, because that is valid only with them.
Rule 2: if the file has none of them, the CA that ends last counts, because then no other one is left.
Rule 3: of several copies of one CA, the one that ends last counts.
"""

import base64
import re
import warnings
from collections.abc import Iterator, Sequence
from contextlib import suppress

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

_BLOCK = re.compile(rb"-----BEGIN (?:TRUSTED |X509 )?CERTIFICATE-----([^-]*)")


def decisive(bundle: bytes, own: bytes, now: float) -> x509.Certificate | None:
    """Return that certificate; None if `bundle` has none. `own`: the client's chain, or empty. Both PEM."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # Systems' bundles have CAs with the serial number 0.
        authorities, chain = list(_certificates(bundle)), list(_certificates(own))
    signers = [signer for signer in _signers(chain, authorities, now) if signer in authorities]
    return min(signers, key=lambda signer: signer.not_valid_after_utc, default=_last(authorities, now))


def _certificates(pem: bytes) -> Iterator[x509.Certificate]:
    """OpenSSL appends its trust settings to a TRUSTED CERTIFICATE, so only the first DER value is read."""
    for block in _BLOCK.findall(pem):
        with suppress(ValueError, IndexError, x509.InvalidVersion):
            der = base64.b64decode(block)
            header_bytes = 2 + (der[1] & 0x7F)
            yield x509.load_der_x509_certificate(der[: header_bytes + int.from_bytes(der[2:header_bytes])])


def _signers(
    chain: Sequence[x509.Certificate], authorities: Sequence[x509.Certificate], now: float
) -> list[x509.Certificate]:
    """Return the CAs above the first certificate of `chain`, as far as they are known."""
    path, known = list(chain[:1]), [*authorities, *chain[1:]]
    while path and path[-1].issuer != path[-1].subject:
        signer = _last([other for other in known if _has_signed(other, path[-1])], now)
        if signer is None or signer in path:
            break
        path.append(signer)
    return path[1:]


def _has_signed(authority: x509.Certificate, certificate: x509.Certificate) -> bool:
    with suppress(InvalidSignature, UnsupportedAlgorithm, TypeError, ValueError):
        certificate.verify_directly_issued_by(authority)
        return True
    return False


def _last(certificates: Sequence[x509.Certificate], now: float) -> x509.Certificate | None:
    """Return the certificate that ends last, of those that have begun if there are any."""
    return max(
        certificates,
        key=lambda one: (one.not_valid_before_utc.timestamp() <= now, one.not_valid_after_utc),
        default=None,
    )
