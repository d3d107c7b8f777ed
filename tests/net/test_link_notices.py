"""The filter of link notices, with a real kernel and a real ovs-vswitchd."""

import asyncio
import socket
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from tests.support.reconfigurations import reconfigurations

from plait.net.devices import link_notices, links
from plait.net.devices.host_links import HostLinks
from plait.net.devices.link_notices import LinkNames
from plait.net.host_uplink import link as uplink
from plait.net.ovs.packet_sockets import listener

from .conftest import DATAPATH, run, wait_for

pytestmark = pytest.mark.lab

NAMES = [LinkNames("fs", "fk", 14, may_return=True), LinkNames("p1234-", "c1234-", 15)]
OURS, OTHER_END = "p1234-56789abcd", "c1234-56789abcd"


@pytest.fixture
def notices(switch: Any):
    with switch.inside():
        subscribed = links.subscribe()
    with subscribed:
        link_notices.hide(subscribed, NAMES)
        yield subscribed


def set_up(switch: Any, device: str, other_end: str) -> None:
    switch.ip("link", "add", device, "type", "veth", "peer", "name", other_end)
    switch.ip("link", "set", device, "alias", "a key", "mtu", "1400", "up")


def test_a_link_is_hidden_until_its_first_carrier_and_then_no_more(switch: Any, notices: socket.socket):
    set_up(switch, OURS, OTHER_END)
    assert links.changed(notices) == {}
    for state in ("up", "down", "up"):
        switch.ip("link", "set", OTHER_END, state)
        wait_for(lambda: links.changed_names(notices) == {OURS}, f"the carrier is {state}")
    switch.ip("link", "del", OURS)
    assert links.changed(notices) == {OURS: None}


def test_the_removal_of_a_link_that_never_had_a_carrier_is_delivered(switch: Any, notices: socket.socket):
    set_up(switch, OURS, OTHER_END)
    switch.ip("link", "del", OTHER_END)
    assert links.changed(notices) == {OURS: None}


@pytest.mark.parametrize("name", ["p4321-56789abcd", "p1234-5678", "p1234", "fs0", "veth0", "x" * 15])
def test_other_links_are_delivered(switch: Any, notices: socket.socket, name: str):
    set_up(switch, name, "peer")
    assert links.changed_names(notices) == {name, "peer"}


def test_a_tap_with_a_links_name_is_delivered(switch: Any, notices: socket.socket):
    switch.ip("tuntap", "add", OURS, "mode", "tap")
    assert links.changed_names(notices) == {OURS}


def has_notice(notices: socket.socket) -> bool:
    """Read all notices, and return whether there were any."""
    count = 0
    with suppress(BlockingIOError):
        while notices.recv(1 << 16):
            count += 1
    return count > 0


def test_a_socket_that_ignores_links_gets_nothing_of_them_and_all_other_changes(switch: Any):
    def sysctl(setting: str) -> None:
        run("ip", "netns", "exec", switch.netns, "sysctl", "-qw", setting)

    sysctl("net.ipv6.conf.default.disable_ipv6=1")
    with switch.inside():
        notices = link_notices.ignoring(NAMES, uplink.subscribe)
    with notices:
        set_up(switch, OURS, OTHER_END)
        switch.ip("link", "set", OTHER_END, "up")
        switch.ip("link", "del", OURS)
        assert not has_notice(notices)
        set_up(switch, "veth0", "veth1")
        assert has_notice(notices)
        switch.ip("address", "add", "192.0.2.1/24", "dev", "veth0")
        assert has_notice(notices)
        for setting in (
            "ipv4.conf.veth0.proxy_arp",
            "ipv6.conf.veth0.forwarding",
            "ipv6.conf.all.forwarding",
        ):
            sysctl(f"net.{setting}=1")
            assert has_notice(notices), setting
        switch.ip("link", "del", "veth0")
        assert has_notice(notices)


def test_a_watcher_of_links_is_woken_only_by_removals(switch: Any):
    reports: list[list[str] | None] = []

    async def watch() -> None:
        with HostLinks().watching(reports.append):
            set_up(switch, OURS, OTHER_END)
            await asyncio.sleep(0.01)  # A waiting notice is read before this returns.
            switch.ip("link", "del", OURS)
            await asyncio.sleep(0.01)

    with switch.inside():
        asyncio.run(watch())
    assert [set(report or ()) for report in reports] == [{OURS, OTHER_END}]


@pytest.fixture
def filtered(switch: Any) -> Any:
    switch.vsctl("add-br", "br0", "--", "set", "bridge", "br0", f"datapath_type={DATAPATH}")
    becomes(switch, "br0", "ofport", "65534")
    assert link_notices.hide_from(listener(Path(switch.rundir, "ovs-vswitchd.ctl")), NAMES) == 2
    return switch


def becomes(switch: Any, device: str, column: str, text: str) -> None:
    wait_for(lambda: text in switch.vsctl("get", "interface", device, column), f"{column} has {text}")


@pytest.mark.ci
def test_the_switch_reconfigures_for_a_links_port_and_carrier_alone(filtered: Any):
    def start(device: str, other_end: str) -> int:
        before = reconfigurations(filtered)
        with filtered.inside():
            links.make_veth(device, other_end, alias="a key")
        filtered.ip("link", "set", other_end, "addrgenmode", "none")
        filtered.vsctl("add-port", "br0", device)
        becomes(filtered, device, "link_state", "down")
        filtered.ip("link", "set", other_end, "mtu", "1400", "alias", "eth0")
        filtered.ip("link", "set", other_end, "up")
        becomes(filtered, device, "link_state", "up")
        return reconfigurations(filtered) - before

    assert start(OURS, OTHER_END) <= 2 < start("veth0", "veth1")


def test_the_switch_notices_a_link_that_goes_down_or_is_deleted(filtered: Any):
    set_up(filtered, OURS, OTHER_END)
    filtered.vsctl("add-port", "br0", OURS)
    for state in ("up", "down", "up"):
        filtered.ip("link", "set", OTHER_END, state)
        becomes(filtered, OURS, "link_state", state)
    filtered.ip("link", "del", OURS)
    wait_for(lambda: "up" not in filtered.vsctl("get", "interface", OURS, "link_state"), "the link is gone")


@pytest.mark.parametrize("pair", [("fs0123456789ab", "fk0123456789ab"), ("veth0", "veth1")])
def test_the_switch_finds_a_link_that_may_appear_after_its_port(filtered: Any, pair: tuple[str, str]):
    filtered.vsctl("add-port", "br0", pair[0])
    becomes(filtered, pair[0], "error", "could not")
    set_up(filtered, *pair)
    filtered.ip("link", "set", pair[1], "up")
    becomes(filtered, pair[0], "link_state", "up")
