"""Real clients keep trusting the API while its certificate is renewed, and trust it for nothing else."""

import os
import shutil
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
from cryptography import x509
from tests.support.certificates import write_former_api_certificate
from tests.support.daemons.api import api_server

from plait.api import tls
from plait.cluster.files import Paths
from plait.cluster.pki import certificates, inventory
from plait.cluster.pki.certificates import DAY_S, Identity
from plait.lab.waiting import wait_until
from plait.model.checks import Invalid

NOW = time.time()


class _Hello(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Length", "5")
        self.end_headers()
        self.wfile.write(b"hello")


@contextmanager
def serving(context: ssl.SSLContext) -> Iterator[int]:
    with HTTPServer(("127.0.0.1", 0), _Hello) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()


def shown(port: int) -> bytes:
    return ssl.get_server_certificate(("127.0.0.1", port)).encode()


def pairs(folder: Path, *stems: str) -> list[Paths]:
    return [Paths(folder / f"{stem}.crt", folder / f"{stem}.key") for stem in stems]


def posing_as(name: str, folder: Path) -> ssl.SSLContext:
    """Return a server whose certificate the CA in `folder` has signed, but also for another name."""
    authority, pair = pairs(folder, "api-ca", "other")
    names = certificates.new_server_authority("plait api CA", [name, "127.0.0.1"]).certificate
    pair.write(certificates.issue_server(Identity(names, authority.read().key), "plait api", now=NOW, days=9))
    assert certificates.is_signed_by(pair.certificate.read_bytes(), authority.certificate.read_bytes())
    return tls.tls_context(pair.certificate, pair.key)


def is_trusted(port: int, trusted: Path, name: str = "127.0.0.1") -> bool:
    """Return the verdict of curl, with which Python's strictest check has to agree."""
    target = "--connect-to", f"{name}:{port}:127.0.0.1:{port}"
    curl = ["curl", "-sS", "--noproxy", "*", "--cacert", trusted, *target, f"https://{name}:{port}/"]
    verdict = subprocess.run(curl, capture_output=True, timeout=60, check=False)
    assert verdict.returncode in (0, 60), verdict.stderr
    context = ssl.create_default_context(cafile=trusted)
    context.verify_flags |= ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
    try:
        with context.wrap_socket(socket.create_connection(("127.0.0.1", port)), server_hostname=name):
            assert verdict.returncode == 0
    except ssl.SSLCertVerificationError:
        assert verdict.returncode == 60
    return verdict.returncode == 0


@pytest.mark.parametrize("days_ago", [600, 4400, -400])
def test_a_running_server_renews_below_the_file_that_clients_have(tmp_path: Path, days_ago: int) -> None:
    own = tls.OwnCertificate(tmp_path, "127.0.0.1", NOW)
    trusted = Path(shutil.copy(own.for_clients, tmp_path / "client.crt"))
    with serving(tls.following(own)) as port:
        first = shown(port)
        authority, server = pairs(tmp_path, "api-ca", "api-server")
        aged = certificates.issue_server(authority.read(), "api", now=NOW - days_ago * DAY_S, days=820)
        server.certificate.write_bytes(aged.certificate)
        server.key.write_bytes(aged.key)
        assert is_trusted(port, trusted)
        assert shown(port) == shown(port) not in (first, aged.certificate)


def test_a_restart_changes_no_file_until_the_address_changes(tmp_path: Path) -> None:
    def files(host: str) -> tuple[bytes, bytes]:
        own = tls.OwnCertificate(tmp_path, host, NOW)
        served = own.served(NOW).certificate.read_bytes()
        assert certificates.is_for(served, host)
        return own.for_clients.read_bytes(), served

    assert files("192.0.2.1") == files("192.0.2.1") != files("api.example")


def test_no_name_of_the_ca_ends_with_a_dot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "getfqdn", lambda: "h1.example.")
    trusted = tls.OwnCertificate(tmp_path, "api.example.", NOW).for_clients.read_bytes()
    limits = x509.load_pem_x509_certificate(trusted).extensions.get_extension_for_class(x509.NameConstraints)
    names = {str(name.value) for name in (*limits.value.permitted_subtrees, *limits.value.excluded_subtrees)}
    assert {"api.example", "h1.example", ".h1.example"} <= names
    assert not any(name.endswith(".") for name in names)
    assert tls.OwnCertificate(tmp_path, "api.example.", NOW).for_clients.read_bytes() == trusted


@pytest.mark.parametrize("end", ["expiry", "removal"])
def test_clients_of_a_former_certificate_work_until_its_end(tmp_path: Path, end: str) -> None:
    former, made_at = tmp_path / "former.crt", NOW - (821 if end == "expiry" else 100) * DAY_S
    former.write_bytes(write_former_api_certificate(tmp_path, made_at))
    trusted = tls.OwnCertificate(tmp_path, "127.0.0.1", made_at).for_clients.read_bytes()
    own = tls.OwnCertificate(tmp_path, "127.0.0.1", made_at)
    assert own.for_clients.read_bytes() == trusted
    with serving(tls.following(own)) as port:
        if end == "removal":
            assert is_trusted(port, former)
            assert is_trusted(port, own.for_clients)
            (tmp_path / "api.key").unlink()
        assert not is_trusted(port, former)
        assert is_trusted(port, own.for_clients)
        assert is_trusted(port, own.for_clients, "former.example")


@pytest.mark.parametrize("name", ["bank.example", "bank.test", "192.0.2.9"])
def test_the_ca_is_valid_for_no_other_server(tmp_path: Path, name: str) -> None:
    own = tls.OwnCertificate(tmp_path, "example", NOW)
    with serving(tls.following(own)) as port:
        assert is_trusted(port, own.for_clients, "example")
    with serving(posing_as(name, tmp_path)) as port:
        assert not is_trusted(port, own.for_clients, name)


def test_the_ca_is_valid_for_a_name_below_another_of_its_names(tmp_path: Path) -> None:
    own = tls.OwnCertificate(tmp_path, "api.localhost", NOW)
    with serving(tls.following(own)) as port:
        assert is_trusted(port, own.for_clients, "api.localhost")


def test_other_certificates_in_the_state_folder_stay(tmp_path: Path) -> None:
    others, identity = pairs(tmp_path, "ca", "server"), certificates.new_authority(NOW)
    for pair in others:
        pair.write(identity)
    tls.OwnCertificate(tmp_path, "127.0.0.1", NOW)
    assert [pair.read() for pair in others] == [identity, identity]


def test_an_upgraded_server_starts_and_reports_if_it_can_not_write(tmp_path: Path) -> None:
    former = write_former_api_certificate(tmp_path, NOW)
    (tmp_path / "api-ca.key").mkdir()
    own = tls.OwnCertificate(tmp_path, "127.0.0.1", NOW)
    assert own.served(NOW).certificate.read_bytes() == former
    (fault,) = inventory.faults(own.rows(NOW), NOW)
    assert "let the API write" in fault.remedy
    with pytest.raises(Invalid, match="can't be written"):
        tls.OwnCertificate(tmp_path, "127.0.0.1", NOW + 821 * DAY_S)


def test_a_file_for_clients_that_lacks_the_ca_is_reported(tmp_path: Path) -> None:
    former = write_former_api_certificate(tmp_path, NOW, "*.example")
    own = tls.OwnCertificate(tmp_path, "127.0.0.1", NOW)
    assert list(inventory.faults(own.rows(NOW), NOW)) == []
    own.for_clients.write_bytes(former)
    assert [fault.kind.code for fault in inventory.faults(own.rows(NOW), NOW)] == ["tls-unknown-ca"]


def test_a_supplied_certificate_is_read_again_once_it_fits_its_key(tmp_path: Path) -> None:
    authority, pair = certificates.new_authority(NOW), Paths(tmp_path / "site.crt", tmp_path / "site.key")
    first, second = (
        certificates.issue(authority, "site", now=NOW, addresses=["127.0.0.1"]) for _ in range(2)
    )
    pair.write(first)
    with serving(tls.following(tls.SuppliedCertificate(pair))) as port:
        pair.certificate.write_bytes(second.certificate)
        assert shown(port) == first.certificate
        pair.key.unlink()
        assert shown(port) == first.certificate
        pair.key.write_bytes(second.key)
        assert shown(port) == second.certificate


@pytest.mark.slow
def test_the_status_and_the_doctor_show_the_end_of_a_former_certificate(tmp_path: Path) -> None:
    write_former_api_certificate(tmp_path, NOW - 800 * DAY_S)
    store = f"sqlite://{tmp_path}/plait.db"

    def output(*command: str) -> str:
        plait = [sys.executable, "-m", "plait.cli.main", *command, f"--store={store}"]
        return subprocess.run(plait, capture_output=True, text=True, timeout=100, check=False).stdout

    output("network", "create", "web")
    with api_server(store, tmp_path):
        wait_until(lambda: "api.crt expires at" in output("status"), "the report", timeout_s=100)
        assert output("doctor", "certificates").count("api.crt expires at") == 1
        assert output("doctor", "certificates", "status").count("api.crt expires at") == 1


@pytest.mark.slow
@pytest.mark.skipif(not (shutil.which("chromium") and shutil.which("certutil")), reason="needs chromium")
def test_chromium_trusts_the_ca_for_its_server_only(tmp_path: Path) -> None:
    own = tls.OwnCertificate(tmp_path, "example", NOW)
    (database := tmp_path / ".pki/nssdb").mkdir(parents=True)
    for change in (
        ["-N", "--empty-password"],
        ["-A", "-n", "plait", "-t", "C,,", "-i", tmp_path / "api-ca.crt"],
    ):
        subprocess.run(["certutil", "-d", f"sql:{database}", *change], check=True)

    def page(context: ssl.SSLContext, name: str) -> str:
        only_loopback = "--host-resolver-rules=MAP bank.example 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
        chromium = [
            "chromium",
            "--headless",
            "--no-sandbox",
            "--no-proxy-server",
            only_loopback,
            "--dump-dom",
        ]
        with serving(context) as port:
            command = ["env", f"HOME={tmp_path}", *chromium, f"https://{name}:{port}/"]
            done = subprocess.run(command, capture_output=True, text=True, timeout=200, check=False)
        return done.stdout + done.stderr

    assert ">hello<" in page(tls.following(own), "127.0.0.1")
    assert "ERR_CERT_" in page(posing_as("bank.example", tmp_path), "bank.example")


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("etcdctl"), reason="needs etcdctl")
def test_go_trusts_both_certificates_of_an_upgraded_server_and_no_other(tmp_path: Path) -> None:
    write_former_api_certificate(tmp_path, NOW)
    own = tls.OwnCertificate(tmp_path, "127.0.0.1", NOW)

    def complaint(context: ssl.SSLContext) -> str:
        with serving(context) as port:
            command = [
                "etcdctl",
                f"--ca-file={own.for_clients}",
                f"--endpoints=https://127.0.0.1:{port}",
                "ls",
            ]
            env = {"ETCDCTL_API": "2", "PATH": os.defpath}  # Its former protocol is plain HTTPS.
            return subprocess.run(command, env=env, capture_output=True, text=True, check=False).stderr

    assert "response is invalid json" in complaint(tls.following(own))
    (tmp_path / "api.key").unlink()
    assert "response is invalid json" in complaint(tls.following(own))
    for name in ("bank.example", "bank.former.example"):
        assert "not authorized to sign for this name" in complaint(posing_as(name, tmp_path))
