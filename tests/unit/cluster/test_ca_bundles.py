"""The end of a supplied CA is reported by each program that uses it, and no end that does no harm."""

import asyncio
import base64
import ssl
import time
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from tests.unit.agent.scene import running

from plait.agent.options.config import Config
from plait.api import server
from plait.cluster.files import Paths
from plait.cluster.pki import certificates, inventory, reporting
from plait.cluster.pki.certificates import DAY_S, Identity
from plait.controller.certificates import PoolCA
from plait.diagnose.problems import reported_problems
from plait.doctor.checks import cluster
from plait.features.https.proxy.certificates import ca_file_faults
from plait.store.memory import MemoryStore

NOW = time.time()
SYSTEMS_BUNDLE = Path("/etc/ssl/certs/ca-certificates.crt")


def issued(
    name: str, ends_in_days: int, *, by: Identity | None = None, days: int = 3650, key: bytes = b""
) -> Identity:
    key = key or certificates.new_key()
    own, signer = (serialization.load_pem_private_key(pem, None) for pem in (key, by.key if by else key))
    subject = x509.Name.from_rfc4514_string(f"CN={name}")
    issuer = x509.load_pem_x509_certificate(by.certificate).subject if by else subject
    begins, ends = (datetime.fromtimestamp(NOW + (ends_in_days - n) * DAY_S, UTC) for n in (days, 0))
    built = x509.CertificateBuilder(issuer, subject, own.public_key(), 1, begins, ends)
    return Identity(built.sign(signer, hashes.SHA256()).public_bytes(serialization.Encoding.PEM), key)


EXPIRED, ENDING, LASTING = issued("expired", -400), issued("ending", 10), issued("lasting", 3000)
RENEWED, NAMESAKE = issued("ending", 3000, key=ENDING.key), issued("ending", 3000)
BELOW_ENDING, BELOW_LASTING = issued("lower", 900, by=ENDING), issued("lower", 10, by=LASTING)


def reported(folder: Path, bundle: bytes, own: bytes = b"") -> list[tuple[str, str]]:
    (folder / "ca.pem").write_bytes(bundle)
    (folder / "own.pem").write_bytes(own)
    row = inventory.supplied_ca(folder / "ca.pem", NOW, own=folder / "own.pem")
    return [(fault.kind.code, row.owner) for fault in inventory.faults([row], NOW)]


def client_of(authority: Identity) -> bytes:
    return issued("client", 60, by=authority, days=90).certificate


ENDS = [("tls-expiring", "CN=ending")]
CASES = {
    "alone": ([ENDING], b"", ENDS),
    "expired": ([EXPIRED], b"", [("tls-expired", "CN=expired")]),
    "the last one": ([EXPIRED, ENDING], b"", ENDS),
    "beside a successor": ([EXPIRED, ENDING, LASTING], b"", []),
    "beside one that has not begun": ([issued("future", 4000), LASTING], b"", []),
    "short-lived, and renewed with a third left": ([issued("short", 10, days=30)], b"", []),
    "the client's": ([LASTING, ENDING], client_of(ENDING), ENDS),
    "the client's former one": ([ENDING, LASTING], client_of(LASTING), []),
    "the client's, renewed": ([ENDING, RENEWED], client_of(ENDING), []),
    "the client's, beside another key": ([ENDING, NAMESAKE], client_of(ENDING), ENDS),
    "the client's is not there": ([EXPIRED, LASTING], client_of(ENDING), []),
    "the client's root": ([BELOW_ENDING, ENDING], client_of(BELOW_ENDING), ENDS),
    "above the client's chain": ([LASTING, ENDING], client_of(BELOW_ENDING) + BELOW_ENDING.certificate, ENDS),
    "an intermediate": ([LASTING, BELOW_LASTING], client_of(BELOW_LASTING), [("tls-expiring", "CN=lower")]),
    "an empty file": ([], b"", [("tls-unreadable", "")]),
}


@pytest.mark.parametrize("case", CASES)
def test_only_the_end_of_a_ca_that_is_needed_is_reported(case: str, tmp_path: Path) -> None:
    authorities, own, expected = CASES[case]
    for order in (authorities, authorities[::-1]):
        assert reported(tmp_path, b"# A comment\n".join(one.certificate for one in order), own) == expected


@pytest.mark.skipif(not SYSTEMS_BUNDLE.exists(), reason="needs the system's CAs")
@pytest.mark.filterwarnings("error")
def test_the_system_s_bundle_is_reported_only_for_the_client_s_ca(tmp_path: Path) -> None:
    bundle = EXPIRED.certificate + SYSTEMS_BUNDLE.read_bytes() + ENDING.certificate
    assert (reported(tmp_path, bundle), reported(tmp_path, bundle, client_of(ENDING))) == ([], ENDS)


def test_a_ca_with_trust_settings_or_a_byte_order_mark_is_read(tmp_path: Path) -> None:
    for_servers = bytes.fromhex("300c300a06082b06010505070301")
    text = base64.encodebytes(ssl.PEM_cert_to_DER_cert(ENDING.certificate.decode()) + for_servers)
    trusted = b"-----BEGIN TRUSTED CERTIFICATE-----\n" + text + b"-----END TRUSTED CERTIFICATE-----\n"
    assert reported(tmp_path, trusted) == ENDS
    assert reported(tmp_path, ENDING.certificate.decode().encode("utf-8-sig")) == ENDS


@pytest.fixture
def ending(tmp_path: Path) -> Path:
    (file := tmp_path / "ending.pem").write_bytes(ENDING.certificate)
    return file


@pytest.mark.parametrize(
    "options",
    [
        {"store": "etcds://db?ca={}"},
        {"store": "postgresql://db?sslmode=require&sslrootcert={}"},
        {"tls_ca": "{}"},
        {"store": "redis+tls://db?ca={}", "tls_ca": "{}"},
    ],
)
async def test_the_doctor_reports_the_ca_of_the_store_and_of_the_switch(options: dict, ending: Path) -> None:
    config = Config(host="h1", **{name: value.format(ending) for name, value in options.items()})
    _, finding = [
        one async for one in cluster.certificates(SimpleNamespace(config=config, cluster=OSError()))
    ]
    assert finding.fault.text.startswith(f"{ending} expires at")


def test_a_controller_reports_the_ca_of_its_store(tmp_path: Path, ending: Path) -> None:
    Paths(tmp_path / "ca.crt", tmp_path / "ca.key").write(certificates.new_authority(NOW))
    (problem,) = PoolCA.read(tmp_path).own_problems("c1", NOW, store_url=f"etcds://db?ca={ending}")
    assert (problem.code, problem.name) == ("tls-expiring", "controller c1")


def test_a_proxy_reports_its_ca_file(ending: Path) -> None:
    (fault,) = ca_file_faults(str(ending), NOW)
    assert (fault.kind.code, "plait proxy setup --ca-file" in fault.remedy) == ("tls-expiring", True)
    assert ca_file_faults(None, NOW) == []


async def test_an_api_without_a_port_reports_the_ca_of_its_store(
    tmp_path: Path, ending: Path, monkeypatch
) -> None:
    monkeypatch.setattr(reporting, "EVERY_S", 0.5)
    store, url = MemoryStore(), f"etcds://db?ca={ending}"
    async with running(server._report(store, url, None, "unix", tmp_path / "api.sock")), asyncio.timeout(30):
        while not (problems := await reported_problems(store)):  # noqa: ASYNC110 - a store has no event
            await asyncio.sleep(0.01)
    assert [(problem.code, problem.name[:7]) for problem in problems] == [("tls-expiring", "the API")]
