"""Own certificates as editors and tools leave them."""

import random
import textwrap
from contextlib import suppress
from datetime import datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PrivateFormat

from plait.features.https.proxy.certificates import UnusableCertificate, parse, read_certificates

SITE_KEY, CA_KEY = (ec.derive_private_key(number, ec.SECP256R1()) for number in (7, 8))


def certificate(name: str, key, encoding: Encoding = Encoding.PEM) -> bytes:
    issuer, subject = (x509.Name.from_rfc4514_string(f"CN={each}") for each in ("ca.test", name))
    builder = x509.CertificateBuilder(
        issuer, subject, key.public_key(), 1, datetime(2020, 1, 1), datetime(2040, 1, 1)
    )
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(name)]), critical=False)
    return builder.sign(CA_KEY, hashes.SHA256()).public_bytes(encoding)


def pem(key, form: PrivateFormat = PrivateFormat.PKCS8, password: bytes = b"") -> bytes:
    protection = serialization.BestAvailableEncryption(password) if password else serialization.NoEncryption()
    return key.private_bytes(Encoding.PEM, form, protection)


LEAF, CA, KEY = certificate("shop.test", SITE_KEY), certificate("ca.test", CA_KEY), pem(SITE_KEY)
MARK = "\ufeff".encode()
SPELLINGS = {
    "marks": MARK + LEAF + MARK + CA + MARK + KEY,
    "crlf": (LEAF + CA + KEY).replace(b"\n", b"\r\n"),
    "reversed": KEY + CA + LEAF,
    "joined": LEAF.strip() + CA.strip() + KEY,
    "indented": textwrap.indent((LEAF + CA + KEY).decode(), "  ").encode(),
    "latin-1": b"friendlyName: M\xfcller\n" + LEAF + CA + KEY,
    "traditional": LEAF + CA + pem(SITE_KEY, PrivateFormat.TraditionalOpenSSL),
}
MISTAKES = {
    "named before the chain": (KEY, LEAF),
    "no private key": (LEAF, LEAF),
    "another certificate's": (LEAF, pem(CA_KEY)),
    "DER or PFX": (certificate("shop.test", SITE_KEY, Encoding.DER), KEY),
    "no certificate in PEM": (b"", KEY),
    "cut off": (LEAF + CA[:200], KEY),
    "certificates is damaged": (LEAF + CA[:100] + CA[165:], KEY),
    "has a password": (LEAF, pem(SITE_KEY, password=b"x")),
    "openssl pkey": (LEAF, pem(SITE_KEY, PrivateFormat.TraditionalOpenSSL, b"x")),
    "secp256k1": (LEAF, pem(ec.derive_private_key(7, ec.SECP256K1()))),
    "1024 bits": (LEAF, pem(rsa.generate_private_key(65537, 1024))),
    "none of RSA": (LEAF, pem(ed448.Ed448PrivateKey.generate())),
}


@pytest.mark.parametrize("spelling", SPELLINGS)
def test_caddy_gets_the_same_text_for_every_spelling(tmp_path, spelling: str) -> None:
    (file := tmp_path / "site.pem").write_bytes(SPELLINGS[spelling])
    (own,), faults = read_certificates([(str(file), str(file))])
    assert (own.chain.encode(), own.key.encode(), own.names, faults) == (LEAF + CA, KEY, {"shop.test"}, [])


@pytest.mark.parametrize("reason", MISTAKES)
def test_each_mistake_has_its_own_reason(reason: str) -> None:
    with pytest.raises(UnusableCertificate, match=reason):
        parse("site.pem", *MISTAKES[reason])


def test_only_a_lone_certificate_that_another_has_signed_lacks_its_issuer() -> None:
    pairs = (LEAF, KEY), (LEAF + CA, KEY), (CA, pem(CA_KEY))
    assert [parse("site.pem", *pair).lacks_issuer for pair in pairs] == [True, False, False]


@pytest.mark.filterwarnings("ignore")
@pytest.mark.ci
def test_a_damaged_file_is_refused_or_gives_a_text_that_reads_the_same() -> None:
    chance = random.Random(1)
    for _ in range(2000):
        content = bytearray(LEAF + CA + KEY)
        at = chance.randrange(len(content))
        content[at : at + chance.choice((1, 1, 1, 40))] = [chance.choice(b"ABQgw09+/=- \n\xff")]
        own = None
        with suppress(UnusableCertificate):
            own = parse("site.pem", bytes(content), bytes(content))
        assert own is None or parse("site.pem", own.chain.encode(), own.key.encode()) == own
