"""Metadata by HTTP, from sockets that have the aliases of guests; a small server plays Nova.

Everything is in a namespace of the test's own, at addresses for examples.
"""

import asyncio
import hashlib
import hmac
import json
import os
import random
import shutil
import socket
import subprocess
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from typing import TypeVar

import pytest
from tests.support.privileges import skip_unless_privileged

from plait.agent.engine import Engine
from plait.features.metadata.agent import MAX_BODY_BYTES, MAX_OF_GUEST, Guests, MetadataServer
from plait.features.metadata.model import Metadata
from plait.features.metadata.nova import MAX_ANSWER_BYTES, Nova
from plait.flows.alias import LINK_LOCAL_INDEX, alias_v4, alias_v6
from plait.model.entities import FixedAddress, Network, Port, Subnet
from plait.model.view.records import Attachment, Change
from plait.net.devices import namespaces

pytestmark = pytest.mark.lab

T = TypeVar("T")
SERVICE = "192.0.2.254"
ALIASES = {number: str(alias_v4(number, 0)) for number in (1, 2, 3, 4)}
LINK_LOCAL_OF_1 = str(alias_v6(1, LINK_LOCAL_INDEX))
SECRET = "s3cret"
Reply = Callable[[str], Awaitable[bytes]]


class Place:
    """A namespace with the aliases of four guests, and the service's address."""

    def __init__(self) -> None:
        self.name = f"md{os.getpid()}"
        self.next_repair = asyncio.Event()

    def make(self) -> None:
        namespaces.make(self.name)
        addresses = [f"{each}/32" for each in (SERVICE, *ALIASES.values())]
        addresses += [f"{each}/128 nodad" for each in ("2001:db8::254", LINK_LOCAL_OF_1)]
        lines = "".join(f"addr add {each} dev lo\n" for each in addresses)
        command = ["ip", "-n", self.name, "-batch", "-"]
        subprocess.run(command, input=f"link set lo up\n{lines}", text=True, check=True)

    def remove(self) -> None:
        subprocess.run(["ip", "netns", "del", self.name], check=True)

    async def inside(self, work: Callable[[], T]) -> T:
        return await asyncio.to_thread(namespaces.inside, self.name, work)


@pytest.fixture
async def place() -> AsyncIterator[Place]:
    skip_unless_privileged()
    if shutil.which("ip") is None:
        pytest.skip("network namespaces need iproute2")
    made = Place()
    made.make()
    yield made
    made.remove()


def known() -> Iterator[Change]:
    """Guests 1 and 2 have metadata, and Nova knows 2; 3 has none, and that of 4 is still on its way."""
    network = Network(id="n", name="web", vni=5000)
    subnet = Subnet(id="s", name="s", network="n", prefix="10.0.0.0/24", gateway="10.0.0.1")
    yield from (Change(Network, "n", network), Change(Subnet, "s", subnet))
    for number in ALIASES:
        id = f"p{number}"
        port = Port(
            id=id,
            name=f"vm-{number}",
            network="n",
            mac=f"02:00:00:00:00:{number:02x}",
            addresses=(FixedAddress("s", f"10.0.0.{number + 1}"),),
            host="h1",
            has_metadata=number != 3,
        )
        yield from (Change(Port, id, port), Change(Attachment, id, Attachment(id, number)))
    yield Change(Metadata, "p1", Metadata(port="p1", user_data=b"\x1f\x8b" * 32768))
    yield Change(Metadata, "p2", Metadata(port="p2", instance="i-2", tenant="t-2"))


@asynccontextmanager
async def serving(place: Place, nova: Nova | None = None) -> AsyncIterator[Engine]:
    engine = Engine("h1")
    engine.change(known())
    guests = Guests(engine, arrives_within_s=0.3)
    server = MetadataServer(guests, place, nova, asks_within_s=0.5, reads_within_s=0.5)
    task = asyncio.create_task(server.run())
    try:
        yield engine
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def connected(place: Place, alias: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """A guest's connection, as soon as the server listens."""
    family, at = (socket.AF_INET6, "2001:db8::254") if ":" in alias else (socket.AF_INET, SERVICE)

    def connect() -> socket.socket:
        made = socket.socket(family)
        made.bind((alias, 0))
        made.connect((at, 80))
        made.setblocking(False)
        return made

    while True:
        with suppress(ConnectionRefusedError):
            return await asyncio.open_connection(sock=await place.inside(connect))


async def raw(place: Place, alias: str, sent: bytes) -> tuple[int, bytes]:
    """Status and body of the answer to these bytes; (0, ...) without an answer."""
    reader, writer = await connected(place, alias)
    try:
        writer.write(sent)
        with suppress(ConnectionError):
            head, _, body = (await reader.read()).partition(b"\r\n\r\n")
            return int(head.split()[1]) if head else 0, body
        return 0, b""
    finally:
        writer.transport.abort()


async def read(place: Place, guest: int, path: str, headers: str = "") -> tuple[int, bytes]:
    request = f"GET {path} HTTP/1.1\r\nHost: x\r\n{headers}\r\n"
    return await raw(place, ALIASES[guest], request.encode())


async def test_guest_reads_its_own_metadata(place: Place) -> None:
    async with serving(place) as engine:
        assert await read(place, 1, "/latest/meta-data/hostname") == (200, b"vm-1")
        assert await read(place, 2, "/latest/meta-data/instance-id?x=1") == (200, b"i-2")
        assert await read(place, 1, "/openstack/latest/user_data") == (200, b"\x1f\x8b" * 32768)
        request = b"GET /latest/meta-data/local-ipv4 HTTP/1.0\r\n\r\n"
        assert await raw(place, LINK_LOCAL_OF_1, request) == (200, b"10.0.0.2")
        assert (await read(place, 1, "/latest/nothing"))[0] == 404
        assert (await read(place, 3, "/latest/meta-data/hostname"))[0] == 404
        engine.change([Change(Port, "p1", None), Change(Attachment, "p1", None)])
        assert (await read(place, 1, "/latest/meta-data/hostname"))[0] == 404


async def test_guest_that_asks_before_its_metadata_is_here_is_served_then(place: Place) -> None:
    async with serving(place) as engine:
        assert (await read(place, 4, "/latest/meta-data/hostname"))[0] == 404
        asked = asyncio.create_task(read(place, 4, "/latest/user-data"))
        await connected(place, ALIASES[1])
        engine.change([Change(Metadata, "p4", Metadata(port="p4", user_data=b"late"))])
        assert await asked == (200, b"late")


async def test_ports_of_one_instance_are_described_together(place: Place) -> None:
    async with serving(place) as engine:
        engine.change([Change(Metadata, "p4", Metadata(port="p4", instance="i-2"))])
        _, found = await read(place, 2, "/openstack/latest/network_data.json")
        assert [link["id"] for link in json.loads(found)["links"]] == ["p2", "p4"]


@pytest.mark.parametrize(
    ("sent", "status"),
    [
        (b"", 408),
        (b"GET /latest HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\n", 408),
        (b"nonsense\r\n\r\n", 400),
        (b"\x16\x03\x01\x02\x00\x01\x00", 400),
        (b"GET http://x/latest HTTP/1.1\r\nHost: x\r\n\r\n", 400),
        (b"GET /%s HTTP/1.1\r\nHost: x\r\n\r\n" % (b"a" * 70000), 431),
        (b"PUT /latest/api/token HTTP/1.1\r\nHost: x\r\n\r\n", 405),
        (b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 70000\r\n\r\n%s" % bytes(MAX_BODY_BYTES + 1), 413),
        (b"HEAD /latest/user-data HTTP/1.1\r\nHost: x\r\n\r\n", 200),
    ],
    ids=["silence", "half", "nonsense", "tls", "absolute", "long", "put", "body", "head"],
)
async def test_request_that_no_guest_needs_is_refused(place: Place, sent: bytes, status: int) -> None:
    async with serving(place):
        found, body = await raw(place, ALIASES[1], sent)
        # The kernel may take back an answer to a request that was not read to its end.
        assert found == status or (len(sent) > 60000 and found == 0)
        assert len(body) < 100


async def test_random_bytes_disturb_no_other_guest(place: Place) -> None:
    rng = random.Random(7)
    whole = b"GET /latest/meta-data/hostname HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n"
    async with serving(place):
        for _ in range(100):
            broken = bytearray(whole)
            for _ in range(rng.randrange(1, 6)):
                broken[rng.randrange(len(broken))] = rng.randrange(256)
            status, _ = await raw(place, ALIASES[1], bytes(broken) + b"\r\n\r\n")
            assert status in (200, 400, 404, 405, 408, 413, 431, 501, 0)
        assert await read(place, 2, "/latest/meta-data/hostname") == (200, b"vm-2")


async def test_guest_that_holds_connections_takes_only_its_own(place: Place) -> None:
    async with serving(place):
        held = [await connected(place, ALIASES[1]) for _ in range(MAX_OF_GUEST)]
        # The kernel may take the answer back, since the request is not read. On hosts a flow prevents that.
        assert (await read(place, 1, "/latest/meta-data/hostname"))[0] in (0, 503)
        assert await read(place, 2, "/latest/meta-data/hostname") == (200, b"vm-2")
        for reader, _ in held:
            assert (await reader.read()).startswith(b"HTTP/1.1 408 ")
        assert await read(place, 1, "/latest/meta-data/hostname") == (200, b"vm-1")


async def test_service_listens_again_after_its_namespace_was_made_anew(place: Place) -> None:
    async with serving(place):
        assert await read(place, 1, "/latest/meta-data/hostname") == (200, b"vm-1")
        place.remove()
        place.make()
        place.next_repair.set()
        place.next_repair = asyncio.Event()
        assert await read(place, 1, "/latest/meta-data/hostname") == (200, b"vm-1")


# -- Nova


@asynccontextmanager
async def nova(reply: Reply) -> AsyncIterator[tuple[Nova, list[str]]]:
    """Nova that answers with `reply(request)`, and the states that the host reports of it."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, asyncio.IncompleteReadError):
            request = (await reader.readuntil(b"\r\n\r\n")).decode()
            size = int(request.lower().partition("content-length: ")[2].partition("\r\n")[0] or 0)
            writer.write(await reply(request + (await reader.readexactly(size)).decode()))
            await writer.drain()
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    states: list[str] = []
    url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    yield Nova(url, SECRET, states.append, answers_within_s=0.3), states
    server.close()


def response(status: int, body: bytes) -> bytes:
    return b"HTTP/1.1 %d X\r\nContent-Type: a/b\r\nContent-Length: %d\r\n\r\n%s" % (status, len(body), body)


async def test_nova_is_told_who_asks_by_the_host_alone(place: Place) -> None:
    async def echo(request: str) -> bytes:
        return response(200, request.encode())

    async with nova(echo) as (proxy, states), serving(place, proxy):
        lies = "X-Instance-ID: other\r\nx-tenant-id: other\r\nX-Forwarded-For: 1.2.3.4\r\nCookie: a\r\n"
        status, seen = await read(place, 2, "/openstack/latest/meta_data.json?a=b", lies)
        first, *headers = seen.decode().rstrip().split("\r\n")
        assert (status, first) == (200, "GET /openstack/latest/meta_data.json?a=b HTTP/1.1")
        of = dict(header.split(": ", 1) for header in headers)
        signature = hmac.new(SECRET.encode(), b"i-2", hashlib.sha256).hexdigest()
        assert len(headers) == len(of) == 6
        assert (
            of.items()
            >= {
                "X-Instance-ID": "i-2",
                "X-Tenant-ID": "t-2",
                "X-Instance-ID-Signature": signature,
                "X-Forwarded-For": "10.0.0.3",
            }.items()
        )
        password = b"POST /openstack/latest/password HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nabc"
        assert (await raw(place, ALIASES[2], password))[1].endswith(b"\r\n\r\nabc")
        odd = b"get //a/../%2f%zz{#}?| HTTP/1.1\r\n"
        assert (await raw(place, ALIASES[2], odd + b"Host: x\r\n\r\n"))[1].startswith(odd)
        assert await read(place, 1, "/latest/meta-data/hostname") == (200, b"vm-1")
        assert states == ["ok"]


async def test_trouble_with_nova_is_reported_until_it_is_over(place: Place) -> None:
    replies = {
        "/forbidden": response(403, b"no"),
        "/missing": response(404, b"none"),
        "/nonsense": b"nonsense\r\n\r\n",
        "/half": response(200, b"12345")[:-1],
        "/huge": response(200, bytes(MAX_ANSWER_BYTES + 1)),
        "/nothing": b"",
    }

    async def answer(request: str) -> bytes:
        path = request.split()[1]
        if path == "/slow":
            await asyncio.sleep(60)
        return replies[path]

    async with nova(answer) as (proxy, states), serving(place, proxy):
        for path, status, state in (
            ("/forbidden", 403, "refuses this host's signature: give option metadata_proxy_secret"),
            ("/missing", 404, "ok"),
            ("/nonsense", 502, "sends an invalid response"),
            ("/half", 502, "sends an invalid response"),
            ("/huge", 502, "sends an invalid response"),
            ("/nothing", 502, "sends an invalid response"),
            ("/slow", 504, "does not answer within 0.3 s"),
            ("/missing", 404, "ok"),
        ):
            assert (await read(place, 2, path))[0] == status, path
            assert state in states[-1], path
    async with serving(place, proxy):
        assert (await read(place, 2, "/latest"))[0] == 503
        assert "can't be reached" in states[-1]
