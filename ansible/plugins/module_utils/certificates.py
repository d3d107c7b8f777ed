"""The facts in a host's certificates, read from DER because a host may lack a library for that. Pure."""

import base64
import hashlib
import re
import ssl

_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", re.DOTALL)
_COMMON_NAME = re.compile(rb"\x06\x03\x55\x04\x03\x0c(.)(?=(.*))", re.DOTALL)
"""A common name in DER: the attribute 2.5.4.3, and a UTF8String with its length (RFC 5280, 4.1.2.4)."""
_ORIGINAL = re.compile(rb"\x86\x82(..)(?=(data:application/pkix-cert;base64,.*))", re.DOTALL)
"""The URL by which a renewed CA names its original, with its length (plait/cluster/pki/certificates.py)."""


def _in_der(bundle: str) -> list[bytes]:
    return [ssl.PEM_cert_to_DER_cert(text) for text in _CERTIFICATE.findall(bundle)]


def certified_name(certificate: str) -> str:
    """Return the host of the subject `NAME@KEY` or `host:NAME`, which follows the issuer."""
    names = _COMMON_NAME.findall(b"".join(_in_der(certificate)))
    subject = names[1][1][: ord(names[1][0])].decode() if names[1:] else ""
    return subject.removeprefix("host:").partition("@")[0]


def authorities(bundle: str) -> list[str]:
    """Return a digest of each CA. A renewed one has that of its original, which other hosts may have."""
    return [hashlib.sha256(_original(authority)).hexdigest() for authority in _in_der(bundle)]


def _original(authority: bytes) -> bytes:
    if (url := _ORIGINAL.search(authority)) is None:
        return authority
    return base64.b64decode(url[2][: int.from_bytes(url[1], "big")].partition(b",")[2])
