"""The namespace of the host's own services, and its port at a real Open vSwitch: made, damaged, repaired."""

import asyncio
import os
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
from tests.support.privileges import skip_unless_privileged

from plait.net.devices import namespaces
from plait.net.devices.host_services import Place, ensure, place_of
from plait.net.ovs.ovsdb import OvsdbConnection
from plait.net.ovs.vswitch.connection import Vswitch
from plait.net.ovs.vswitch.types import KERNEL, SwitchChange, SwitchConfig

from .conftest import DATAPATH

pytestmark = pytest.mark.lab

DAMAGES = (
    "-n {inner} link del eth0",
    "-n {inner} link set eth0 down",
    "-n {inner} link set eth0 arp on",
    "-n {inner} link set lo down",
    "-n {inner} rule del pref 10",
    "-n {inner} rule del pref 100",
    "-n {inner} rule add pref 0 lookup local",
    "-n {inner} route flush table 10",
    "-n {inner} route del local 0.0.0.0/0 dev lo table local",
    "-n {inner} -6 rule del pref 10",
    "-n {inner} -6 rule del pref 100",
    "-n {inner} -6 route flush table 10",
    "-n {inner} -6 route del local ::/0 dev lo table local",
    "-n {inner} -6 route del local fe80::/10 dev eth0 table local",
    "netns exec {inner} sysctl -qw net.ipv4.conf.all.rp_filter=1",
    "netns exec {inner} sysctl -qw net.ipv4.ip_local_port_range=1024~65000",
    "-n {outer} link del {device}",
    "-n {outer} link set {device} down",
    "netns del {inner}",
)


class Host:
    """A namespace that plays the host, and where its services live."""

    def __init__(self) -> None:
        self.outer = f"hs{os.getpid()}"
        self.place: Place = place_of(ovsdb=f"unix:/{self.outer}", bridge="br-int", host="h1")
        self.ip(f"netns add {self.outer}")

    def ip(self, line: str) -> None:
        names = {"inner": self.place.namespace, "outer": self.outer, "device": self.place.device}
        words = [word.format(**names).replace("~", " ") for word in line.split()]
        subprocess.run(["ip", *words], check=True, capture_output=True)

    def ensure(self) -> bool:
        return namespaces.inside(self.outer, lambda: ensure(self.place))

    def end(self) -> None:
        for namespace in (self.place.namespace, self.outer):
            if namespaces.exists(namespace):
                self.ip(f"netns del {namespace}")


@pytest.fixture
def host() -> Iterator[Host]:
    skip_unless_privileged()
    if shutil.which("ip") is None:
        pytest.skip("network namespaces need iproute2")
    made = Host()
    yield made
    made.end()


def test_ensure_makes_only_the_missing_parts(host: Host) -> None:
    assert host.ensure()
    stood = os.stat(namespaces.NAMED / host.place.namespace).st_ino
    assert not host.ensure()
    for damage in DAMAGES[:-1]:
        host.ip(damage)
        assert host.ensure(), damage
        assert not host.ensure(), damage
    assert os.stat(namespaces.NAMED / host.place.namespace).st_ino == stood


def test_a_namespace_that_lost_its_name_while_somebody_lives_there_is_made_anew(host: Host) -> None:
    assert host.ensure()
    with namespaces.inside(host.place.namespace, lambda: open("/proc/thread-self/ns/net")):
        host.ip("netns del {inner}")
        assert host.ensure()
        assert not host.ensure()


def test_places_of_different_hosts_bridges_and_databases_have_nothing_in_common() -> None:
    agents = [("unix:/a", "br-int", "h1"), ("unix:/b", "br-int", "h1"), ("unix:/a", "br-2", "h1")]
    agents.append(("unix:/a", "br-int", "h2"))
    places = [place_of(ovsdb=ovsdb, bridge=bridge, host=host) for ovsdb, bridge, host in agents]
    assert (
        len({place.namespace for place in places}) == len({place.device for place in places}) == len(agents)
    )
    assert all(len(place.device) <= 15 for place in places)


def test_the_error_names_a_way_out_when_the_agent_may_not_make_namespaces(host: Host) -> None:
    if shutil.which("setpriv") is None:
        pytest.skip("setpriv is not installed (apt-get install util-linux)")
    program = (
        "from plait.net.devices.host_services import Place, ensure\n"
        "from plait.net.devices.namespaces import NamespaceUnusable\n"
        f"try: ensure(Place({host.place.namespace!r}, {host.place.device!r}))\n"
        "except NamespaceUnusable as error: print(error)\n"
    )
    inside = ["nsenter", f"--net={namespaces.NAMED / host.outer}"]
    without = ["setpriv", "--bounding-set=-sys_admin", "--inh-caps=-sys_admin"]
    done = subprocess.run(
        [*inside, *without, sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    assert "can't be set up" in done.stdout
    assert "CAP_SYS_ADMIN" in done.stdout
    assert "option host_services" in done.stdout


@asynccontextmanager
async def connected(switch: Any, device: str | None) -> AsyncIterator[tuple[Vswitch, list[SwitchChange]]]:
    """Connect to a switch; yield it with the changes that it has reported."""
    vswitch = await Vswitch.over(await OvsdbConnection.connect(switch.target))
    changes: list[SwitchChange] = []

    async def hear() -> None:
        async for change in vswitch.changes():
            changes.append(change)  # noqa: PERF401 - it is read meanwhile

    try:
        await vswitch.ensure_bridge(SwitchConfig("br-int", datapath_type=DATAPATH, services=device))
        hearing = asyncio.create_task(hear())
        yield vswitch, changes
        hearing.cancel()
    finally:
        await vswitch.close()


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(20):
        while not condition():  # noqa: ASYNC110 - not every condition has an event
            await asyncio.sleep(0.002)


async def test_the_port_has_its_number_from_the_start_and_is_made_again_when_it_is_taken_away(
    switch: Any,
) -> None:
    switch.add_veths("svc")

    def requested_ofport() -> str:
        return str(switch.vsctl("--if-exists", "get", "interface", "svc", "ofport_request").strip())

    async with connected(switch, "svc") as (vswitch, changes):
        assert vswitch.services_ofport() == 65010
        await until(lambda: changes)
        assert changes[0].services_ofport == 65010
        for command in ("del-port br-int svc", "set interface svc ofport_request=77"):
            switch.vsctl(*command.split())
            await until(lambda: vswitch.services_ofport() == 65010 and requested_ofport() == "65010")
    async with connected(switch, None) as (vswitch, _):
        assert switch.vsctl("list-ports", "br-int").split() == []
        assert vswitch.services_ofport() is None


async def test_a_device_that_was_made_anew_is_the_port_again(switch: Any) -> None:
    switch.add_veths("svc")
    async with connected(switch, "svc") as (vswitch, _):
        await until(lambda: DATAPATH == KERNEL or vswitch._index.interfaces["svc"].recorded_ifindex)
        switch.ip("link", "del", "svc")
        await until(lambda: vswitch.services_ofport() is None)
        switch.add_veths("svc")

        def is_new() -> bool:
            found = vswitch._index.interfaces.get("svc")
            if found is None or not found.is_attached:
                return False
            # Open vSwitch itself takes the new device into the kernel's datapath, so none is recorded there.
            return DATAPATH == KERNEL or found.ifindex == found.recorded_ifindex

        await until(lambda: vswitch.services_ofport() == 65010 and is_new())
        assert len(switch.ofctl("dump-ports", "br-int", "svc").splitlines()) >= 2


@pytest.mark.skipif(DATAPATH == KERNEL, reason="the kernel's datapath removes the port of such a device")
async def test_a_device_that_returns_from_another_namespace_gets_a_new_port(switch: Any) -> None:
    """It keeps its index, but the socket by which the switch read it is dead."""
    switch.add_veths("svc")
    aside = f"aside-{os.getpid()}"
    async with connected(switch, "svc") as (vswitch, _):
        interfaces = vswitch._index.interfaces
        await until(lambda: interfaces["svc"].recorded_ifindex)
        before = interfaces["svc"]
        namespaces.run("ip", "netns", "add", aside)
        try:
            switch.ip("link", "set", "svc", "netns", aside)
            await until(lambda: interfaces["svc"].recorded_ifindex == 0)
            namespaces.run("ip", "-n", aside, "link", "set", "svc", "netns", switch.netns)
        finally:
            namespaces.run("ip", "netns", "del", aside)
        await until(lambda: "svc" in interfaces and interfaces["svc"].recorded_ifindex == before.ifindex)
        assert interfaces["svc"].port_uuid != before.port_uuid


async def test_a_device_that_somebody_else_plugged_in_is_left_to_him(switch: Any) -> None:
    switch.add_veths("svc")
    switch.vsctl("add-br", "br-own", "--", "set", "bridge", "br-own", f"datapath_type={DATAPATH}")
    switch.vsctl("add-port", "br-own", "svc")
    async with connected(switch, "svc") as (vswitch, _):
        assert vswitch.services_ofport() is None
        assert switch.vsctl("list-ports", "br-own").split() == ["svc"]
