"""An admin's own certificates. The agent passes them to Caddy, which can't read root's files."""

import os
import ssl
import stat
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from plait.features.https.faults import OWN_UNUSABLE
from plait.model.faults import Fault

_MAX_BYTES = 1 << 20


class OwnCertificate(NamedTuple):
    """`chain` and `key` are in PEM."""

    file: str
    names: frozenset[str]
    chain: str
    key: str

    def covers(self, host: str) -> bool:
        """A wildcard stands for one label. Source: RFC 6125, section 6.4.3."""
        return not self.names.isdisjoint((host, f"*.{host.partition('.')[2]}"))


class CertificateFiles:
    """Keeps the last usable content of each pair of files, because a renewal replaces one after the other."""

    def __init__(self) -> None:
        self._usable: dict[tuple[str, str], OwnCertificate] = {}

    def read(self, pairs: Sequence[tuple[str, str]]) -> tuple[list[OwnCertificate], list[Fault]]:
        """Blocks."""
        faults = []
        for pair in pairs:
            try:
                chain, key = map(_text, pair)
                if (known := self._usable.get(pair)) is None or (known.chain, known.key) != (chain, key):
                    ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(*pair, password="")
                    self._usable[pair] = OwnCertificate(pair[0], _names(chain), chain, key)
            except (OSError, ValueError) as error:
                reason = (
                    "it has no matching key without a password" if isinstance(error, ssl.SSLError) else error
                )
                faults.append(OWN_UNUSABLE(file=pair[0], reason=reason))
        return [self._usable[pair] for pair in pairs if pair in self._usable], faults


def _text(file: str) -> str:
    status = os.stat(file)
    if not stat.S_ISREG(status.st_mode) or status.st_size > _MAX_BYTES:
        raise ValueError(f"{file} is no file of at most 1 MiB")
    return Path(file).read_text()


def _names(chain: str) -> frozenset[str]:
    from cryptography import x509  # Commands import this module.

    extensions = (each.value for each in x509.load_pem_x509_certificates(chain.encode())[0].extensions)
    lists = (value for value in extensions if isinstance(value, x509.SubjectAlternativeName))
    if not (
        names := frozenset(name.lower() for own in lists for name in own.get_values_for_type(x509.DNSName))
    ):
        raise ValueError("it has no host name as a subject alternative name")
    return names
