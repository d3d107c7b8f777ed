"""The server names the cause if it can't use a certificate and its key."""

import ssl
import textwrap
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from tests.support.certificates import own_certificate

from plait.api.tls import tls_context
from plait.model.checks import Invalid


def test_each_mistake_has_its_own_message(tmp_path: Path) -> None:
    files = own_certificate(tmp_path / "own", "localhost")
    own, key = (file.read_bytes() for file in files)
    other = own_certificate(tmp_path / "other", "localhost")[0].read_bytes()
    locked = serialization.load_pem_private_key(key, None).private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.BestAvailableEncryption(b"x"),
    )
    for *pair, cause in (
        (key, own, "the key is named first"),
        (ssl.PEM_cert_to_DER_cert(own.decode()), key, "the certificate is not in PEM"),
        (own, own, "the key is not in PEM"),
        (own, locked, "the key has a password"),
        (other + own, key, "not that of the chain's first certificate"),
        (own.strip() + other, key, "lacks a line break"),
        (textwrap.indent(own.decode(), "  ").encode(), key, "indented"),
    ):
        for file, content in zip(files, pair, strict=True):
            file.write_bytes(content)
        with pytest.raises(Invalid, match=cause):
            tls_context(*files)
