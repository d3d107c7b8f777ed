"""Outside neighbours: asked for when a packet has to go there, followed, and given up with a word."""

import json
import os
import random
import re
import subprocess

import pytest
from tests.lab.outside.ways import Inside, wait_leads_out
from tests.lab.policy.conftest import obeyed
from tests.support.outside import add_gateway_address, outside_machine, remove_gateway_address
from tests.support.traffic import crafted
from tests.support.traffic.wire import Wire

from plait.flows.pipeline import Table
from plait.intent import Intent
from plait.lab.endpoint import Endpoint
from plait.lab.errors import CommandError
from plait.lab.host import BRIDGE, LabHost, plait_command
from plait.lab.lab import Lab
from plait.lab.netns import ip_batch
from plait.lab.outside import BRIDGE as OUTSIDE
from plait.lab.outside import FAR_V4, FAR_V6, GATEWAY_V4, GATEWAY_V6
from plait.lab.waiting import wait_until
from plait.wire.announcement import Announcement, encode_announcement
from plait.wire.resolution import Sender, encode_question

pytestmark = pytest.mark.slow

GATEWAY_MAC = "02:ee:0f:00:00:01"
UPLINK_TABLE = f"table={Table.UPLINK}"


@pytest.fixture(scope="module")
def a(lab: Lab, inside: Inside) -> Endpoint:
    """On h1; the way to what is far is open."""
    end = inside.endpoint("h1")
    wait_leads_out(end)
    return end


def macs(host: LabHost) -> dict[str, str]:
    """MACs of neighbours by the last four bytes of their address, as the host's flows have them."""
    dump = host.switch.ofctl("dump-flows", BRIDGE, "--no-names", "--no-stats", UPLINK_TABLE)
    found = re.findall(r"reg1[05]=0x([0-9a-f]+).*?set_field:([0-9a-f:]{17})->eth_dst", dump)
    return {f"{int(number, 16):08x}": mac for number, mac in found}


def ping_output(end: Endpoint, address: str) -> str:
    """Return ping's output for an address that does not answer."""
    with pytest.raises(CommandError) as raised:
        end.exec("ping", "-n", "-c", "1", "-W", "10", address)
    return str(raised.value)


def test_the_first_packets_to_a_neighbour_wait_and_arrive(lab: Lab, a: Endpoint) -> None:
    more = "203.0.113.2/24", "2001:db8:ffff::2/64"
    add_gateway_address(lab.outside, *more)
    try:
        for address in ("203.0.113.2", "2001:db8:ffff::2"):
            assert a.ping(address, count=3, interval_s=0.001).lost == 0
    finally:
        remove_gateway_address(lab.outside, *more)
    assert set(macs(lab.host("h1")).values()) == {GATEWAY_MAC}
    assert lab.differences() == {}


def test_a_trace_agrees_with_a_switch_that_does_not_know_the_neighbour_yet(lab: Lab, a: Endpoint) -> None:
    env = {**os.environ, **a.host.env}
    asked = [plait_command(), "trace", a.name, "2001:db8:ffff::beef", "-o", "json"]
    trace = json.loads(subprocess.run(asked, env=env, capture_output=True, text=True, check=False).stdout)
    assert trace["switch_agrees"] is True


def test_sender_gets_host_unreachable_when_no_neighbour_has_the_address(a: Endpoint) -> None:
    assert "Destination Host Unreachable" in ping_output(a, "203.0.113.177")
    assert "Address unreachable" in ping_output(a, "2001:db8:ffff::dead")


def test_a_neighbour_that_says_it_has_another_mac_is_followed(lab: Lab, a: Endpoint) -> None:
    host, other = lab.host("h1"), "02:ee:0f:00:00:02"
    try:
        for mac in (other, GATEWAY_MAC):
            ip_batch([f"link set {OUTSIDE} address {mac}"], namespace=lab.outside.namespace)
            with Wire(lab.outside.namespace, OUTSIDE) as wire:
                for address in (GATEWAY_V4, GATEWAY_V6):
                    wire.send(encode_announcement(Announcement(mac, address)))
            wait_until(
                lambda mac=mac: macs(host).get("cb007101") == macs(host).get("00000001") == mac,
                f"the gateway is at {mac}",
            )
            obeyed(lab, host.name)
            for address in (FAR_V4, FAR_V6):
                assert a.ping(address, count=1).lost == 0
    finally:
        ip_batch([f"link set {OUTSIDE} address {GATEWAY_MAC}"], namespace=lab.outside.namespace)


def test_bad_answers_and_foreign_ones_change_nothing(lab: Lab, a: Endpoint) -> None:
    host = lab.host("h1")
    before = macs(host)
    generator = random.Random(11)
    us, thief = ("02:00:00:00:00:55", "203.0.113.20"), "02:66:00:00:00:01"
    reply = crafted.arp(thief, crafted.BROADCAST, operation=2, sender=(thief, "203.0.113.200"), target=us)
    bare = crafted.neighbor_advertisement(
        (thief, "2001:db8:ffff::99"), ("33:33:00:00:00:01", "ff02::1"), target="2001:db8:ffff::99", link=thief
    )
    gateway = encode_announcement(Announcement(GATEWAY_MAC, GATEWAY_V6))
    frames = [reply, bare, encode_question(Sender(thief, GATEWAY_V4), "203.0.113.20")]
    for frame in (reply, bare, gateway):
        for at in range(14, len(frame)):
            frames.append(frame[:at] + generator.randbytes(1) + frame[at + 1 :])
            frames.append(frame[:at].ljust(60, b"\0"))
    with Wire(lab.outside.namespace, OUTSIDE) as wire:
        wire.send(*frames)
    for address in (FAR_V4, FAR_V6, GATEWAY_V4, GATEWAY_V6):
        wait_until(lambda address=address: a.ping(address, count=1).lost == 0, f"{address} answers")
    assert {place: mac for place, mac in macs(host).items() if mac == thief} == {}
    assert before.keys() <= macs(host).keys()
    assert host.agent is not None
    assert "Traceback" not in host.agent_log.read_text()


def test_a_route_leads_by_a_machine_outside_and_no_others_packets_do(
    lab: Lab, inside: Inside, a: Endpoint
) -> None:
    """The gateway there answers "unreachable" for these prefixes."""
    behind = {"192.0.2.0/24": "203.0.113.150", "2001:db8:2::/64": "2001:db8:ffff::150"}
    addresses = ("203.0.113.150/24", "192.0.2.9/32", "2001:db8:ffff::150/64", "2001:db8:2::9/128")

    async def add(intent: Intent) -> None:
        for prefix, hop in behind.items():
            await intent.routes.add(inside.router.id, prefix, next_hops=[hop])

    async def remove(intent: Intent) -> None:
        for prefix in behind:
            await intent.routes.remove(inside.router.id, prefix)

    other = Inside(lab, inside.external)
    with outside_machine(lab.outside, "detour", *addresses) as machine:
        ip_batch([f"route add {inside.prefixes[1]} dev eth0"], namespace=machine)
        lab.frontend.run(add)
        try:
            b = other.endpoint("h1")
            wait_leads_out(b)
            for address in ("192.0.2.9", "2001:db8:2::9"):
                wait_until(lambda to=address: a.ping(to, count=1).lost == 0, f"{address} answers")
                assert b.ping(address, count=1).lost == 1
            assert lab.differences() == {}
        finally:
            lab.frontend.run(remove)
            other.remove()
