"""Links as endpoints get them from us; real ones, between two network namespaces."""

import os
from collections.abc import Iterator
from contextlib import suppress

import pytest
from tests.net.conftest import run

from plait.features.fastpath.bpf.veth import FastPathLink, make_links
from plait.net.devices import links
from plait.net.devices.isolation import is_sealed
from plait.net.devices.namespaces import inside
from plait.net.devices.offloads import FLUSH_AFTER_NS
from plait.net.host_uplink import link as uplink
from plait.net.ip.netlink_messages import request_change

HOST, CONTAINER, QUIET = (f"links-{os.getpid()}-{of}" for of in ("host", "container", "quiet"))
"""The third gets no late notices of other tests' links."""


@pytest.fixture(scope="module", autouse=True)
def _namespaces() -> Iterator[None]:
    for name in (HOST, CONTAINER, QUIET):
        run("ip", "netns", "add", name)
    yield
    for name in (HOST, CONTAINER, QUIET):
        run("ip", "netns", "del", name)


def offloads(namespace: str, interface: str) -> dict[str, bool]:
    """Return the features that `ethtool -k` shows, and whether they are on."""
    lines = run("ip", "netns", "exec", namespace, "ethtool", "-k", interface).splitlines()[1:]
    return {name.strip(): value.split()[0] == "on" for name, _, value in (x.partition(":") for x in lines)}


@pytest.mark.parametrize("moves", [False, True], ids=["made there", "moved there, as Docker does"])
def test_an_endpoint_sends_whole_frames_and_gathers_what_it_gets(moves: bool) -> None:
    interface = f"eth{int(moves)}"
    namespace = None if moves else CONTAINER

    inside(HOST, lambda: links.make_veth(f"p-{interface}", interface, alias="test", namespace=namespace))
    if moves:
        run("ip", "-n", HOST, "link", "set", interface, "netns", CONTAINER)

    on = offloads(CONTAINER, interface)
    assert (on["tx-checksumming"], on["generic-receive-offload"]) == (False, True)
    settings = "gro_flush_timeout", "napi_defer_hard_irqs"
    files = [f"/sys/class/net/{interface}/{setting}" for setting in settings]
    assert run("ip", "netns", "exec", CONTAINER, "cat", *files).split() == [str(FLUSH_AFTER_NS), "1"]


def test_the_host_uplink_ignores_the_notices_of_a_container_s_link_and_no_others():
    def matters(*command):
        with inside(QUIET, uplink.subscribe) as changes:
            run("ip", "netns", "exec", QUIET, *command)
            notices = []
            with suppress(BlockingIOError):
                while True:
                    notices.append(changes.recv(1 << 16))
        assert notices
        return inside(QUIET, lambda: any(map(uplink.matters, notices)))

    assert matters("ip", "link", "add", uplink.DEVICE, "type", "veth", "peer", uplink.TO_SWITCH)
    assert not matters("ip", "link", "add", "p1a2b-123456789", "type", "veth", "peer", "c1a2b-123456789")
    assert not matters("ip", "link", "delete", "p1a2b-123456789")
    assert matters("ip", "address", "add", "192.0.2.1/24", "dev", uplink.DEVICE)
    for device in (uplink.DEVICE, "all"):
        assert matters("sysctl", f"net.ipv6.conf.{device}.forwarding=1")


def test_an_interface_is_set_up_again_only_where_it_differs():
    def ip(command):
        return run("ip", "-n", CONTAINER, *command.split())

    end = links.End(mac="02:00:00:00:00:06", mtu_bytes=1400, addresses=("10.1.0.6/24", "fd00:1::6/64"))
    inside(HOST, lambda: links.make_veth("p-again", "again", alias="test", namespace=CONTAINER))
    links.set_up("again", end, namespace=CONTAINER)
    # Setting a MAC flushes the neighbours, and replacing an address resets its lifetime.
    ip("neighbour replace 10.1.0.1 lladdr 02:00:00:00:00:01 dev again nud stale")
    for address in end.addresses:
        ip(f"address change {address} dev again valid_lft 900 preferred_lft 900")

    links.set_up("again", end, namespace=CONTAINER)

    assert "10.1.0.1" in ip("neighbour show dev again")
    assert ip("address show dev again scope global").count("dynamic") == len(end.addresses)

    ip("link set again down mtu 1300 address 02:00:00:00:00:07")
    ip("address flush dev again")

    links.set_up("again", end, namespace=CONTAINER)

    assert all(each in ip("address show dev again up") for each in (end.mac, "mtu 1400", *end.addresses))


def test_a_link_to_the_kernel_s_datapath_keeps_its_offloads() -> None:
    inside(
        HOST, lambda: links.make_veth("p-kernel", "kernel", alias="test", namespace=CONTAINER, offload=True)
    )

    on = offloads(CONTAINER, "kernel")
    assert (on["tx-checksumming"], on["generic-receive-offload"]) == (True, False)


def test_links_of_the_fast_path_are_made_together_and_fail_alone() -> None:
    wanted = {FastPathLink("h1", f"tap{number}"): 1400 for number in range(70)}
    half_made, refused, last = list(wanted)[-3:]
    wanted[refused] = 10
    inside(HOST, lambda: request_change(*links.veth_request(half_made.to_switch, half_made.inner)))

    failures = inside(HOST, lambda: make_links(wanted))

    assert failures == {refused: "its link to the switch can't be created: Invalid argument"}
    states = inside(HOST, links.states)
    assert {link for link in wanted if link.inner in states} == wanted.keys() - {refused}
    for link in (half_made, last):
        ends = link.to_switch, link.inner
        assert [(states[end].is_up, states[end].mtu_bytes) for end in ends] == [(True, 1400), (True, 65535)]
        assert all(inside(HOST, lambda end=end: is_sealed(end)) for end in ends)
        assert not any(offloads(HOST, end)["tx-checksumming"] for end in ends)
        assert offloads(HOST, link.inner)["generic-receive-offload"]
        timer = run("ip", "netns", "exec", HOST, "cat", f"/sys/class/net/{link.inner}/gro_flush_timeout")
        assert int(timer) == FLUSH_AFTER_NS
    assert inside(HOST, lambda: make_links({last: 1300})) == {}
    assert inside(HOST, links.states)[last.to_switch] == states[last.to_switch], "a whole link stays as it is"


def test_a_host_reports_all_addresses_of_a_small_block():
    public = {f"198.51.100.{number}" for number in range(1, 15)}
    link_local = {f"169.254.7.{number}" for number in range(1, 21)}
    commands = [
        "link add wan type veth peer wan-peer",
        "link set wan up",
        *(f"address add {address}/32 dev wan" for address in public),
        *(f"address add {address}/32 dev wan-peer" for address in link_local),
        "route add default dev wan",
    ]
    for command in commands:
        run("ip", "-n", HOST, *command.split())
    assert set(inside(HOST, uplink.public_addresses)) == public
    assert set(inside(HOST, uplink.link_local_addresses)) == link_local
    run("ip", "-n", HOST, "link", "delete", "wan")
