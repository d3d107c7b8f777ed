"""The renewal of a CA keeps its identity, and only the owner of its key can make one."""

import base64
import random
import ssl
import time
from contextlib import suppress

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from tests.support.certificates import ending_authority

from plait.cluster.pki import certificates
from plait.cluster.pki.certificates import DAY_S, Identity, fingerprint, with_renewals, without_end

NOW = time.time()
OLD = ending_authority(NOW)
RENEWED = without_end(OLD)


def test_a_renewed_ca_has_the_same_fingerprint_and_start_and_no_end() -> None:
    assert fingerprint(RENEWED.certificate) == fingerprint(OLD.certificate)
    assert certificates.original(RENEWED.certificate) == OLD.certificate
    assert certificates.begins_at(RENEWED.certificate) == certificates.begins_at(OLD.certificate)
    assert without_end(RENEWED) == RENEWED
    for authority in (RENEWED, certificates.new_authority(NOW)):
        assert certificates.is_valid(authority.certificate, NOW + 1000 * 365 * DAY_S)
    assert certificates.is_signed_by(
        certificates.issue(RENEWED, "host:h1", now=NOW).certificate, OLD.certificate
    )


def test_a_bundle_takes_renewals_of_its_own_cas_only() -> None:
    old, renewed, again, other = (
        authority.certificate.decode()
        for authority in (OLD, RENEWED, without_end(OLD), certificates.new_authority(NOW))
    )
    assert with_renewals(other + old, renewed) == other + renewed
    assert with_renewals(renewed, old) == renewed
    assert with_renewals(renewed, again) == again
    assert with_renewals(old, other) == old


@pytest.mark.parametrize("mistake", ["another key inside", "signed by another key"])
def test_a_certificate_that_only_carries_the_original_is_another_ca(mistake: str) -> None:
    stranger = certificates.new_authority(NOW)
    holder, signer = (stranger, OLD) if mistake == "another key inside" else (OLD, stranger)
    posing = _copy_of_renewed(holder, signer)
    assert fingerprint(_copy_of_renewed(OLD, OLD)) == fingerprint(OLD.certificate)
    assert fingerprint(posing) != fingerprint(OLD.certificate)
    assert with_renewals(OLD.certificate.decode(), posing.decode()) == OLD.certificate.decode()


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("seed", range(3))
def test_a_damaged_renewal_raises_value_error_or_is_ignored(seed: int) -> None:
    chance, der = random.Random(seed), ssl.PEM_cert_to_DER_cert(RENEWED.certificate.decode())
    for at in range(seed, len(der), 3):
        damaged = bytearray(der)
        damaged[at] ^= chance.randrange(1, 256)
        offered = f"{ssl.PEM_HEADER}\n{base64.b64encode(damaged).decode()}\n{ssl.PEM_FOOTER}\n"
        with suppress(ValueError):
            assert with_renewals(OLD.certificate.decode(), offered) == OLD.certificate.decode(), at


def _copy_of_renewed(holder: Identity, signer: Identity) -> bytes:
    model = x509.load_pem_x509_certificate(RENEWED.certificate)
    public = x509.load_pem_x509_certificate(holder.certificate).public_key()
    begins, ends = model.not_valid_before_utc, model.not_valid_after_utc
    copy = x509.CertificateBuilder(
        model.issuer, model.subject, public, 1, begins, ends, list(model.extensions)
    )
    signed = copy.sign(serialization.load_pem_private_key(signer.key, None), hashes.SHA256())
    return signed.public_bytes(serialization.Encoding.PEM)


@pytest.mark.parametrize("label", ["TRUSTED CERTIFICATE", "X509 CERTIFICATE"])
def test_no_other_ca_is_trusted_because_it_shares_a_text_with_a_known_one(label: str, tmp_path) -> None:
    old, other = OLD.certificate.decode(), certificates.new_authority(NOW).certificate.decode()
    for first, second in ((old, other), (other, old)):
        offered = first.replace("CERTIFICATE", label) + second
        (tmp_path / "ca.crt").write_text(with_renewals(old, offered))
        assert len(ssl.create_default_context(cafile=tmp_path / "ca.crt").get_ca_certs()) == 1
        for certificate in certificates.split_bundle(offered):  # A joining host trusts one of these.
            assert len(ssl.create_default_context(cadata=certificate).get_ca_certs()) == 1
