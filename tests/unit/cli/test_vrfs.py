"""Members of security groups between physical networks that a router outside joins."""

import pytest

from plait.model.codec import encode
from plait.model.entities import LiveHost
from plait.store import keys
from plait.store.api import Put

from .living import say_up
from .test_why import VTEPS, ask, trace


def test_a_network_in_tunnels_has_no_vrf(plait) -> None:
    assert "is for physical networks" in plait("network", "create", "web", "--vrf", "campus").err


@pytest.mark.slow
def test_a_member_counts_in_its_vrf_while_its_address_is_unambiguous(plait) -> None:
    def network(name: str, vlan: int, prefix: str, *more: str) -> None:
        plait.ok(
            "network", "create", name, "--physical", "up", "--vlan", str(vlan), "--subnet", prefix, *more
        )

    def agree(*, passes: bool) -> None:
        ask(plait, "a", "b", passes=passes)
        ask(plait, "--from-outside", "10.1.0.2", "10.2.0.2", passes=passes)
        trace(plait, "--from-outside", "10.1.0.2", "10.2.0.2", code=0 if passes else 4)
        assert ("10.1.0.2" in plait.ok("who", "b").out) is passes

    for host, vtep in VTEPS.items():
        plait.put(Put(keys.host(host), encode(LiveHost(name=host, vtep=vtep, uplinks=("up",)))))
    network("one", 101, "10.1.0.0/24", "--vrf", "campus")
    network("two", 102, "10.2.0.0/24")
    plait.ok("group", "create", "all")
    for name, of, host in (("a", "one", "h1"), ("b", "two", "h2")):
        plait.ok("port", "create", name, "--network", of, "--host", host, "--group", "all")
        say_up(plait, name)
    agree(passes=False)
    plait.ok("network", "set", "two", "--vrf", "campus")
    network("twin", 103, "10.1.0.0/24")
    agree(passes=True)
    assert trace(plait, "a", "b", code=0)["answered"]
    plait.ok("rule", "add", "all", "--deny", "--protocol", "tcp", "--port", "22", "--group", "all")
    trace(plait, "a", "b", "--tcp", "22", code=4)
    plait.ok("network", "set", "twin", "--vrf", "campus")
    agree(passes=False)
