"""A call counts for the host that its certificate names, and only while the store has that certificate."""

import asyncio
import ssl
import time
from contextlib import suppress

import pytest
from tests.unit.controller.conftest import Member, Scene, until

from plait.cluster.pki import certificates
from plait.controller.certificates import PoolCA
from plait.intent import Intent
from plait.net.transport.stream import TlsFiles, Unreachable, dial


async def hung_up(reader: asyncio.StreamReader) -> None:
    """Return when the controller has ended the connection without sending anything."""
    async with asyncio.timeout(30):
        with suppress(OSError):
            assert await reader.read(1) == b""


async def refused(scene: Scene, member: Member, tls: TlsFiles) -> None:
    with suppress(Unreachable):
        await hung_up((await scene.call(member, tls))[0])
    assert member.listener.callers() == ((), ())


async def test_a_call_counts_for_the_host_of_its_certificate_alone(scene: Scene) -> None:
    member = await scene.controller("c1")
    await scene.add("h1")
    await scene.call(member, await scene.add("h2"))
    await until(lambda: member.held)
    assert (list(member.held), member.listener.callers()) == (["h2"], ((), ("h2",)))


async def test_a_certificate_is_refused_for_another_host_that_the_store_gives_it_to(scene: Scene) -> None:
    member = await scene.controller("c1")
    await refused(scene, member, await scene.add("h1", scene.authority.issue("h2", time.time())))


async def test_a_certificate_of_another_authority_is_refused_although_the_store_has_it(scene: Scene) -> None:
    member = await scene.controller("c1")
    other = PoolCA.create(scene.folder / "other", time.time())
    await refused(scene, member, await scene.add("h1", other.issue("h1", time.time())))


async def test_a_certificate_that_names_no_switch_is_refused(scene: Scene) -> None:
    member = await scene.controller("c1")
    unprefixed = certificates.issue(scene.authority.identity, "h1", now=time.time())
    await refused(scene, member, await scene.add("h1", unprefixed))


@pytest.mark.parametrize("revoke", ["replace", "delete", "shut out"])
async def test_a_revoked_certificate_loses_its_connection_and_gets_no_other(
    scene: Scene, revoke: str
) -> None:
    member, hosts = await scene.controller("c1"), Intent(scene.store).hosts
    tls = await scene.add("h1")
    reader, _ = await scene.call(member, tls)
    await until(lambda: member.held)
    await {"replace": scene.add, "delete": hosts.delete, "shut out": hosts.shut_out}[revoke]("h1")
    await hung_up(reader)
    await until(lambda: not member.held)
    await refused(scene, member, tls)


async def test_a_new_call_of_a_host_ends_its_former_one(scene: Scene) -> None:
    member = await scene.controller("c1")
    tls = await scene.add("h1")
    former, _ = await scene.call(member, tls)
    await until(lambda: member.held)
    await scene.call(member, tls)
    await hung_up(former)
    assert member.listener.callers() == ((), ("h1",))


async def test_a_host_s_certificate_is_no_good_for_a_server(scene: Scene) -> None:
    own = await scene.add("h1")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(own.certificate, own.private_key)
    async with await asyncio.start_server(
        lambda _, writer: writer.close(), "127.0.0.1", 0, ssl=context
    ) as server:
        with pytest.raises(Unreachable, match="CERTIFICATE_VERIFY_FAILED"):
            await dial(f"ssl:127.0.0.1:{server.sockets[0].getsockname()[1]}", await scene.add("h2"))
