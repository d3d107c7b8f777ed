"""Fixtures for contract tests: engines with stores, their certificates, and reach planes."""

import asyncio
import datetime
import ipaddress
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, ExitStack
from functools import cache
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID
from tests.support.daemons.databases import Deployment
from tests.support.daemons.etcd import EtcdServer

from plait.reach.api import Interest, Reach
from plait.store.api import Store
from plait.store.contract.conftest import engine, root, store  # noqa: F401

from .chosen import BESIDES_ETCD, QUICK
from .reach_clusters import PLANES, Cluster, Listener, WatchCluster, in_memory

pytest.register_assert_rewrite(
    *(f"plait.store.contract.test_{name}" for name in ("commits", "leases", "processes", "watches"))
)

PROGRAMS = Path(__file__).parent / "programs"


@pytest.fixture(scope="session")
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdServer]:
    """A server that the tests share; who kills or compacts it for others too, starts one of their own."""
    server = EtcdServer(tmp_path_factory.mktemp("etcd"))
    server.start()
    yield server
    server.stop()


@pytest.fixture
def server(tmp_path: Path) -> Iterator[EtcdServer]:
    """A server of this test's own."""
    server = EtcdServer(tmp_path / "etcd")
    server.start()
    yield server
    server.stop()


@pytest.fixture
async def opened() -> AsyncIterator[Callable[[Store], Store]]:
    """Closes at the end what a test opens."""
    stores: list[Store] = []

    def opened(client: Store) -> Store:
        stores.append(client)
        return client

    yield opened
    for each in stores:
        await each.close()


@pytest.fixture(scope="session")
def shared_url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[str], str]]:
    """Return the URL of a database of a kind, which is started at its first use."""
    with ExitStack() as running:
        yield cache(lambda kind: running.enter_context(Deployment(kind, tmp_path_factory.mktemp(kind))).url)


@pytest.fixture(params=["memory", "sqlite", "etcd", *(BESIDES_ETCD or QUICK)])
def store_url(request: pytest.FixtureRequest, tmp_path: Path, shared_url: Callable[[str], str]) -> str:
    match request.param:
        case "memory":
            return "memory:"
        case "sqlite":
            return f"sqlite://{tmp_path}/plait.db"
        case "etcd":
            return request.getfixturevalue("etcd").url
    return shared_url(request.param)


@pytest.fixture
async def run() -> AsyncIterator[Callable[..., Awaitable[Process]]]:
    """Starts one of `programs/`; who still runs at the end is killed."""
    started: list[Process] = []

    async def run(program: str | Path, *arguments: str) -> Process:
        process = await asyncio.create_subprocess_exec(
            sys.executable, PROGRAMS / program, *arguments, stdout=PIPE
        )
        started.append(process)
        return process

    yield run
    for process in started:
        if process.returncode is None:
            process.kill()
        await process.communicate()


class Authority:
    """Signs certificates for 127.0.0.1 and keeps everything as PEM files in one directory."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir()
        self._directory = directory
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, directory.name)])
        certificate = (
            self._begin(self._name, self._key)
            .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
            .sign(self._key, hashes.SHA256())
        )
        self.ca = directory / "ca.pem"
        self.ca.write_bytes(certificate.public_bytes(serialization.Encoding.PEM))

    def issue(self, name: str) -> tuple[Path, Path]:
        """The files of a new certificate and its key."""
        key = ec.generate_private_key(ec.SECP256R1())
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        address = x509.IPAddress(ipaddress.ip_address("127.0.0.1"))
        certificate = (
            self._begin(subject, key)
            .add_extension(x509.SubjectAlternativeName([address]), critical=False)
            .sign(self._key, hashes.SHA256())
        )
        cert_path, key_path = self._directory / f"{name}.pem", self._directory / f"{name}.key"
        cert_path.write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
        key_path.write_bytes(
            key.private_bytes(
                serialization.Encoding.PEM,
                serialization.PrivateFormat.PKCS8,
                serialization.NoEncryption(),
            )
        )
        return cert_path, key_path

    def _begin(self, subject: x509.Name, key: ec.EllipticCurvePrivateKey) -> x509.CertificateBuilder:
        now = datetime.datetime.now(datetime.UTC)
        return (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self._name)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - datetime.timedelta(hours=1))
            .not_valid_after(now + datetime.timedelta(days=1))
        )


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path / "authority")


@pytest.fixture
def stranger(tmp_path: Path) -> Authority:
    """An authority that nobody trusts."""
    return Authority(tmp_path / "stranger")


@pytest.fixture(params=PLANES)
async def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Cluster]:
    """Hosts that share a plane, for each plane there is."""
    cluster = PLANES[request.param](tmp_path)
    yield cluster
    await cluster.close()


@pytest.fixture
def watched(tmp_path: Path) -> WatchCluster:
    """Hosts that share the plane "watch"."""
    return in_memory(tmp_path)


@pytest.fixture
async def listen() -> AsyncIterator[Callable[..., Listener]]:
    """Listen to a plane, in some networks, until the test ends."""
    async with AsyncExitStack() as stack:

        def start(plane: Reach, *networks: str) -> Listener:
            interest = Interest()
            interest.set(frozenset(networks))
            listener = Listener(plane, interest)
            stack.push_async_callback(listener.stop)
            return listener

        yield start
