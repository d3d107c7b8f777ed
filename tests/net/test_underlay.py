"""The underlay's neighbours at a real Open vSwitch: tunnels know them before a tenant's first packet."""

import asyncio
from typing import Any

import pytest

from plait.agent.engine import Engine
from plait.agent.switch.underlay import UnderlayNeighbours, resolve_next_hops
from plait.model.entities import LiveHost, Transport
from plait.model.view.records import Change, Tunnels
from plait.net.devices import namespaces
from plait.net.ovs.vswitch.types import USERSPACE

from .conftest import DATAPATH, wait_for

pytestmark = [
    pytest.mark.lab,
    pytest.mark.skipif(DATAPATH != USERSPACE, reason="the kernel finds next hops by itself"),
]

HERE, THERE = "192.0.2.1", "192.0.2.2"


def test_a_host_that_was_known_before_there_were_tunnels_is_found_by_them(switch: Any) -> None:
    """The switch hears no answer before it has a tunnel; here nothing is answered that early."""
    for bridge in ("br-ex", "br-int"):
        switch.vsctl("add-br", bridge, "--", "set", "bridge", bridge, "datapath_type=netdev")

    async def first_the_host_then_a_tunnel() -> None:
        engine = Engine("h1")
        warmth = UnderlayNeighbours(engine, HERE)
        warmth.use("br-ex")
        keeping = asyncio.ensure_future(warmth.run())
        engine.change([Change(LiveHost, "h2", LiveHost(name="h2", vtep=THERE))])
        asked = lambda: "FAILED" in switch.ip("neigh", "show", THERE)  # noqa: E731
        await asyncio.to_thread(wait_for, asked, "the kernel asks for the other host")
        switch.ip("link", "set", "underlay", "up")
        options = ("type=vxlan", f"options:remote_ip={THERE}")
        switch.vsctl("add-port", "br-int", "tunnel", "--", "set", "interface", "tunnel", *options)
        switch.vsctl("--timeout=15", "wait-until", "interface", "tunnel", "ofport>0")
        engine.change([Change(Tunnels, "", Tunnels(((Transport.VXLAN, 1),)))])
        found = lambda: THERE in switch.appctl("tnl/neigh/show")  # noqa: E731
        await asyncio.to_thread(wait_for, found, "tunnels know the other host")
        keeping.cancel()

    with switch.endpoint("underlay", f"{THERE}/24"):
        switch.vsctl("add-port", "br-ex", "underlay")
        # While the switch adds the port, it rewrites the link's flags and the bridge's MAC.
        switch.vsctl("--timeout=15", "wait-until", "interface", "underlay", "ofport>0")
        switch.ip("link", "set", "underlay", "down")
        switch.ip("address", "add", f"{HERE}/24", "dev", "br-ex")
        switch.ip("link", "set", "br-ex", "up")
        switch.ip("ntable", "change", "name", "arp_cache", "dev", "br-ex", "retrans", "10")
        namespaces.inside(switch.netns, lambda: asyncio.run(first_the_host_then_a_tunnel()))


@pytest.mark.parametrize(
    ("here", "there"), [(HERE, THERE), ("2001:db8::1", "2001:db8::2")], ids=["IPv4", "IPv6"]
)
def test_tunnels_learn_a_neighbour_that_the_kernel_knows_already(switch: Any, here: str, there: str) -> None:
    """So it is after the switch's entry has expired, or if the first answer came before the tunnel."""
    for bridge in ("br-ex", "br-int"):
        switch.vsctl("add-br", bridge, "--", "set", "bridge", bridge, "datapath_type=netdev")
    options = ("type=vxlan", f"options:remote_ip={there}")
    switch.vsctl("add-port", "br-int", "tunnel", "--", "set", "interface", "tunnel", *options)
    length = "64" if ":" in here else "24"

    def is_found() -> bool:
        namespaces.inside(switch.netns, lambda: asyncio.run(resolve_next_hops(here, "br-ex", [there])))
        return there in switch.appctl("tnl/neigh/show")

    with switch.endpoint("underlay", f"{there}/{length}"):
        switch.vsctl("add-port", "br-ex", "underlay")
        switch.vsctl("--timeout=15", "wait-until", "interface", "underlay", "ofport>0")
        switch.ip("address", "add", f"{here}/{length}", "dev", "br-ex")
        switch.ip("link", "set", "br-ex", "up")
        wait_for(is_found, "tunnels know the other host")
        wait_for(lambda: "REACHABLE" in switch.ip("neigh", "show", there), "the kernel knows it")
        switch.appctl("revalidator/purge")  # The switch would learn again from a cached answer.
        switch.appctl("tnl/neigh/flush")
        wait_for(is_found, "tunnels know the other host again")
