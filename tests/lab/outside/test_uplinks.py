"""The way out of a host: frames pass it both ways, and it comes back whatever becomes of it."""

import json
import re

from tests.support.traffic import crafted
from tests.support.traffic.wire import Wire

from plait.lab.host import BRIDGE, OUTSIDE_BRIDGE, OUTSIDE_LINK, PHYSICAL, LabHost, plait_command
from plait.lab.lab import Lab
from plait.lab.outside import BRIDGE as OUTSIDE
from plait.lab.outside import FAR_V4, FAR_V6
from plait.lab.waiting import wait_until
from plait.wire.internet import ETH_EXPERIMENTAL

UPLINK = 64001


def received(host: LabHost) -> int:
    """Frames that came in by the uplink."""
    shown = host.switch.ofctl("dump-ports", BRIDGE, str(UPLINK))
    found = re.search(r"rx pkts=(\d+)", shown)
    assert found is not None, shown
    return int(found[1])


def state(host: LabHost) -> str:
    return str(host.ask("status")["components"].get("uplinks", ""))


def patch_ports(host: LabHost) -> set[str]:
    return set(host.switch.vsctl("--bare", "--columns=name", "find", "interface", "type=patch").split())


def wait_passes(host: LabHost, wire: Wire) -> None:
    """A frame that is put out of the uplink arrives outside."""
    mark = host.name.encode() + b" says"
    frame = crafted.ethernet("02:00:00:00:00:77", crafted.BROADCAST, ETH_EXPERIMENTAL, mark)

    def passes() -> bool:
        host.switch.ofctl("packet-out", BRIDGE, f"in_port=LOCAL packet={frame.hex()} actions=output:{UPLINK}")
        wire.until(lambda seen: mark in seen, timeout_s=5)
        return True

    wait_until(passes, f"frames leave {host.name}")


def test_frames_pass_the_uplink_both_ways_and_unknown_ones_end_there(lab: Lab) -> None:
    for host in lab.hosts.values():
        assert state(host) == "ok"
        with Wire(lab.outside.namespace, OUTSIDE) as wire:
            wait_passes(host, wire)
            before = received(host)
            wire.send(crafted.ethernet("02:00:00:00:00:66", crafted.BROADCAST, ETH_EXPERIMENTAL, b"in"))
            wait_until(lambda host=host, before=before: received(host) > before, "a frame came in")
    assert lab.differences() == {}


def test_the_gateway_leads_on_to_what_is_far(lab: Lab) -> None:
    for address in (FAR_V4, FAR_V6):
        assert lab.outside.ping(address, count=1).lost == 0


def test_an_uplink_is_made_again_whatever_is_taken_away(lab: Lab) -> None:
    host = lab.host("h1")
    before = patch_ports(host)
    with Wire(lab.outside.namespace, OUTSIDE) as wire:
        for name in sorted(before):
            bridge = host.switch.vsctl("port-to-br", name).strip()
            host.switch.vsctl("del-port", bridge, name)
            wait_until(lambda: patch_ports(host) == before, "the uplink is there again")
            wait_passes(host, wire)

        host.switch.vsctl("del-br", OUTSIDE_BRIDGE)
        wait_until(lambda: f"ovs-vsctl add-br {OUTSIDE_BRIDGE}" in state(host), "it says what is missing")
        settings = f"datapath_type={lab.settings.datapath} fail_mode=standalone"
        host.switch.vsctl(
            *f"add-br {OUTSIDE_BRIDGE} -- set bridge {OUTSIDE_BRIDGE} {settings}".split(),
            *f"-- add-port {OUTSIDE_BRIDGE} {OUTSIDE_LINK}".split(),
        )
        wait_until(lambda: state(host) == "ok", "all is well again")
        assert patch_ports(host) == before
        wait_passes(host, wire)


def test_all_hosts_see_which_physical_networks_a_host_reaches(lab: Lab) -> None:
    hosts = json.loads(lab.host("h1").run(plait_command(), "host", "list", "-o", "json"))
    assert {host["name"]: host["uplinks"] for host in hosts} == {"h1": [PHYSICAL], "h2": [PHYSICAL]}
