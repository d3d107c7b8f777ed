"""Open vSwitch and a controller accept each other with either copy of a pool's CA of 0.4.0."""

import asyncio
import shutil
import time
from pathlib import Path

import pytest
from tests.support.certificates import ending_authority
from tests.support.ports import free_port
from tests.unit.controller.conftest import HERE

from plait.cluster.files import Paths
from plait.cluster.pki import certificates
from plait.cluster.pki.certificates import DAY_S, Identity
from plait.controller.certificates import PoolCA
from plait.controller.controller import ControllerProcess
from plait.controller.enrolment import enrol
from plait.controller.options import ControllerOptions
from plait.diagnose.problems import reported_problems
from plait.intent.cluster.hosts import add_host
from plait.model.cluster.pool import AgentlessHost
from plait.store.memory import MemoryStore

pytestmark = [
    pytest.mark.ci,
    pytest.mark.skipif(not shutil.which("ovsdb-client"), reason="needs Open vSwitch"),
]


async def is_accepted(pool: PoolCA, host: Identity, trusted: bytes) -> bool:
    """Whether a request of Open vSwitch's client arrives."""
    files, received = Paths(pool.folder / "host.crt", pool.folder / "host.key"), []
    files.write(host)
    (copy := pool.folder / "copy.crt").write_bytes(trusted)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        received.append(await reader.read(100))
        writer.transport.abort()

    # The controller starts while its clock is ahead.
    context = pool.server_context("127.0.0.1", time.time() + 400 * DAY_S)
    async with asyncio.timeout(60), await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context) as server:
        target = f"ssl:127.0.0.1:{server.sockets[0].getsockname()[1]}"
        options = "-p", files.key, "-c", files.certificate, "-C", copy
        await (await asyncio.create_subprocess_exec("ovsdb-client", *options, "list-dbs", target)).wait()
    return any(b"list_dbs" in request for request in received)


@pytest.mark.parametrize("days", [3000, 4400])
async def test_a_new_host_outlasts_the_original_ca_and_an_earlier_one_lasts_as_long(
    tmp_path: Path, days: int
) -> None:
    original = ending_authority(time.time() - days * DAY_S)
    Paths(tmp_path / "ca.crt", tmp_path / "ca.key").write(original)
    enrolling, serving = PoolCA.read(tmp_path), PoolCA.read(tmp_path)
    assert enrolling.fingerprint == certificates.fingerprint(original.certificate)
    new = enrolling.issue("h2", time.time() - (days - 1) * DAY_S)
    assert await is_accepted(serving, new, enrolling.identity.certificate)
    earlier = certificates.issue(original, "switch:h3", now=time.time(), days=3650)
    assert await is_accepted(serving, earlier, original.certificate) == (days < 3650)


@pytest.mark.slow
async def test_the_status_names_a_host_of_an_earlier_version_until_it_is_added_again(tmp_path: Path) -> None:
    Paths(tmp_path / "ca.crt", tmp_path / "ca.key").write(ending_authority(time.time() - 3600 * DAY_S))
    ports = {"openflow_port": free_port(), "ovsdb_port": free_port()}
    options = ControllerOptions(
        name="c1", store="memory:", address=HERE, listen=HERE, authority=tmp_path, sockets=tmp_path, **ports
    )
    store, stop = MemoryStore(), asyncio.Event()
    await add_host(store, host := AgentlessHost(name="h2", certificate="", underlay_address="192.0.2.2"))

    async def until_reported(*names: str) -> None:
        while tuple(problem.name for problem in await reported_problems(store)) != names:  # noqa: ASYNC110
            await asyncio.sleep(0.1)

    async with asyncio.timeout(100), asyncio.TaskGroup() as tasks:
        tasks.create_task(ControllerProcess(options, store).run(stop))
        await until_reported("host h2")
        await enrol(store, PoolCA.read(tmp_path), host, folder=tmp_path / "h2", replaces=True)
        await until_reported()
        stop.set()
    for name in ("ca.crt", "host.crt"):
        assert certificates.is_valid((tmp_path / "h2" / name).read_bytes(), time.time() + 36500 * DAY_S)
