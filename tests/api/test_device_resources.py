"""The resources of devices, beside a stand-in for the agent of their host."""

import asyncio
import re
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing

import pytest
from tests.api.client import PATIENCE_S
from tests.api.tour import BUILD, OF_DEVICES, build, follow

from plait.features.devices.model import DEVICES, DeviceHost
from plait.features.devices.records import REPORT
from plait.intent import Intent
from plait.model.codec import encode
from plait.model.entities import Health, Host, LiveHost, PortState, PortStatus, Transport
from plait.store import keys
from plait.store.api import Put
from plait.store.follow import reread

pytestmark = pytest.mark.xdist_group("api")

H1 = LiveHost(
    name="h1",
    vtep="192.0.2.1",
    underlay_mtu_bytes=1500,
    transports=tuple(Transport),
    datapath="netdev",
    abilities=(DEVICES,),
)


async def write(store, records) -> None:
    await store.commit((), [Put(key, encode(each)) for key, each in records.items()])


async def serve_the_first_device(store) -> None:
    async with asyncio.timeout(PATIENCE_S), aclosing(reread(store, Intent(store).devices.list)) as lists:
        (device,) = await anext(each async for each in lists if each)
    port = await Intent(store).ports.get(device.port)
    report = DeviceHost(
        host="h1",
        public_key=b64encode(b"k" * 32).decode(),
        endpoint="192.0.2.1:7953",
        handshakes={device.id: 0},
    )
    status = PortStatus(port=port.id, host="h1", state=PortState.UP, sequence=port.sequence)
    await write(store, {REPORT.key("h1"): report, keys.status("h1", port.id): status})


def test_an_admin_adds_a_device_whose_private_key_is_only_in_the_answer(served):
    admin, member = served.client("admin", "default"), served.client("member", "default")
    running = {
        keys.inventory("h1"): Host(name="h1"),
        keys.host("h1"): H1,
        keys.health("h1"): Health(host="h1"),
    }
    served.in_store(lambda store: write(store, running))
    build(admin, BUILD[:2])
    assert "a member may not admit" in OF_DEVICES[0].send(member).text
    with ThreadPoolExecutor() as host:
        serving = host.submit(served.in_store, serve_the_first_device)
        (added,) = follow(admin, OF_DEVICES[:1])
        serving.result()

    intruder = served.client("member", "other")
    intruder.project = "default"
    assert {step.send(intruder).status_code for step in OF_DEVICES} == {403}
    (key,) = re.findall(r"PrivateKey = (\S{44})", added["config"])
    logs = [(served.server.folder / each).read_bytes() for each in ("audit.log", "server.log")]
    assert not any(key.encode() in each for each in (*logs, *served.records().values()))
    assert key not in str(follow(member, OF_DEVICES[1:]))
    changes = [change for entry in served.audited(admin) for change in entry["changes"]]
    assert ("device", "ana") in [(each["kind"], each.get("name")) for each in changes]
