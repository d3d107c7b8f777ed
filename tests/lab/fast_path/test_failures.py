"""After each failure allowed traffic goes on or comes back, and a removed rule still cuts it."""

import os
import shutil
import socket
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import pytest
from tests.lab.conftest import MakeEndpoint, MakeNetwork
from tests.lab.fast_path.conftest import two_hosts
from tests.lab.fast_path.numbered import PORT, Numbered, numbered
from tests.lab.fast_path.test_fast_path import STREAM_BYTES, goes_past_the_switch, stream
from tests.lab.policy.conftest import MakeGroup, MakeRule, removed

import plait
from plait.features.fastpath.bpf.libbpf import left_maps
from plait.features.fastpath.bpf.programs import LEASE_MS, OBJECT
from plait.features.fastpath.bpf.veth import BEHIND_CUTTER, CUTTER
from plait.intent import NotUp, PortSpec
from plait.lab import fabric, netns
from plait.lab.endpoint import Endpoint
from plait.lab.host import UNDERLAY_BRIDGE, UNDERLAY_LINK
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.security.policy import Direction, Protocol, Rule
from plait.net.devices import links

LARGEST_MAP = 65536


class Traffic(NamedTuple):
    """Datagrams from h2 that `rule` lets in on h1."""

    client: Endpoint
    server: Endpoint
    rule: Rule
    datagrams: Numbered

    def passes(self) -> bool:
        return bool(self.datagrams.passed(self.datagrams.following()))

    def ends_with_its_rule(self) -> bool:
        removed(self.server.lab, self.rule, "h1")
        return not self.passes()


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with two_hosts() as lab:
        yield lab


@pytest.fixture
def underlay() -> None:
    """No capture of the links between hosts, because tests replace them."""


@pytest.fixture
def traffic(
    network: MakeNetwork, group: MakeGroup, endpoint: MakeEndpoint, rule: MakeRule
) -> Iterator[Traffic]:
    of, guarded = network(), group()
    server, client = endpoint(of, "h1", groups=(guarded.id,)), endpoint(of, "h2")
    rule(guarded, Direction.INGRESS, protocol=Protocol.TCP)
    allowing = rule(guarded, Direction.INGRESS, protocol=Protocol.UDP, ports=(PORT, PORT))
    with numbered(client, server) as datagrams:
        datagrams.wait_fast()
        yield Traffic(client, server, allowing, datagrams)


@pytest.mark.slow
def test_a_starting_agent_keeps_the_cutter_as_large_as_an_uplink_needed_it(lab: Lab) -> None:
    host = lab.host("h1")
    host.kill_agent()
    for device in (CUTTER, BEHIND_CUTTER):
        host.run("ip", "link", "set", device, "mtu", "9000")
    with netns.inside(host.namespace, links.subscribe) as changes:
        host.start_agent()
        lab.wait_ready("h1")
        assert links.changed(changes).keys().isdisjoint((CUTTER, BEHIND_CUTTER))


def test_no_packet_is_lost_when_agents_are_killed_and_started(lab: Lab, traffic: Traffic) -> None:
    datagrams = traffic.datagrams
    first = datagrams.sent + 1
    for host in lab.hosts.values():
        host.kill_agent()
    datagrams.following(500)
    lab.start_agents()
    datagrams.wait_fast()
    sent = range(first, datagrams.sent)
    wait_until(lambda: datagrams.arrived.issuperset(sent), "all datagrams have arrived")
    assert traffic.ends_with_its_rule()


@pytest.mark.slow
def test_a_filtered_connection_outlives_a_switch_that_loses_its_settings(lab: Lab, traffic: Traffic) -> None:
    sending, here = stream(traffic.client, traffic.server, 4), lab.host("h1")
    goes_past_the_switch(lab, "h1", traffic.server.v4, sending)
    here.restart_vswitchd()
    lab.wait_ready("h1")
    traffic.datagrams.wait_fast()
    assert traffic.ends_with_its_rule()
    assert "disabled" in here.switch.appctl("dpctl/ct-get-tcp-seq-chk")
    assert sending.wait_received(STREAM_BYTES, timeout_s=60)
    assert sending.stop().whole


@pytest.mark.slow
def test_ways_expire_when_agent_and_switch_are_killed(lab: Lab, traffic: Traffic) -> None:
    here = lab.host("h2")
    here.kill_agent()
    here.switch.kill_vswitchd()
    try:
        assert traffic.passes()
        wait_until(lambda: not traffic.passes(), "the lease ends", timeout_s=3 * LEASE_MS / 1000)
    finally:
        here.start_vswitchd()
        here.start_agent()
    lab.wait_ready("h2")
    traffic.datagrams.wait_fast()


@pytest.mark.slow
@pytest.mark.parametrize("name", ["h1", "h2"], ids=["receiver", "sender"])
def test_the_fast_path_comes_back_when_the_link_of_a_host_is_replaced(
    lab: Lab, traffic: Traffic, name: str
) -> None:
    here, there = lab.host(name).namespace, lab.settings.fabric
    anew = f"link add {UNDERLAY_LINK} type veth peer name {name} netns {there}"
    netns.ip_batch([f"link del {UNDERLAY_LINK}", anew], namespace=here)
    netns.configure(here, {}, checksums_off=(UNDERLAY_LINK,))
    netns.configure(there, {}, checksums_off=(name,))
    netns.ip_batch([f"link set {name} master {fabric.BRIDGE} up"], namespace=there)
    netns.ip_batch([f"link set {UNDERLAY_LINK} arp off up"], namespace=here)
    # Open vSwitch goes on reading the former device until its port is made again.
    lab.host(name).switch.vsctl("del-port", UNDERLAY_LINK)
    lab.host(name).switch.vsctl("add-port", UNDERLAY_BRIDGE, UNDERLAY_LINK)
    traffic.datagrams.wait_fast()
    assert traffic.ends_with_its_rule()


@pytest.mark.slow
def test_former_programs_stop_when_the_next_version_cannot_load_its_own(
    lab: Lab, traffic: Traffic, tmp_path: Path
) -> None:
    package, here = Path(plait.__file__).parent, lab.host("h1")
    other = shutil.copytree(package, tmp_path / "plait")
    (other / OBJECT.relative_to(package)).write_bytes(b"no programs")
    here.kill_agent()
    with pytest.MonkeyPatch.context() as environment:
        environment.setenv("PYTHONPATH", str(tmp_path))
        here.start_agent()
    try:
        lab.wait_ready("h1")
        assert here.ask("status")["fast_path"]["state"].startswith("off: ")
        wait_until(traffic.passes, "datagrams pass the switch")
        assert traffic.ends_with_its_rule()
    finally:
        here.kill_agent()
        here.start_agent()
        lab.wait_ready("h1")


def fill_maps(device: str) -> None:
    """Fill the maps that traffic can fill."""
    for name, each in left_maps(socket.if_nametoindex(device)).items():
        if name in ("ways", "arrivals", "openings"):
            key_bytes, value_bytes = each.sizes
            for _ in range(LARGEST_MAP + 1):
                each.put(os.urandom(key_bytes), bytes(value_bytes))
        each.close()


@pytest.mark.slow
def test_a_connection_is_learned_when_the_maps_are_full(lab: Lab, traffic: Traffic) -> None:
    here = lab.host("h1")
    netns.inside(here.namespace, partial(fill_maps, UNDERLAY_LINK))
    sending = stream(traffic.client, traffic.server, 4)
    goes_past_the_switch(lab, "h1", traffic.server.v4, sending)
    assert sending.stop().whole
    assert traffic.passes()
    assert traffic.ends_with_its_rule()


@pytest.mark.slow
def test_a_port_comes_up_whose_device_is_replaced_while_it_is_plugged_in(
    lab: Lab, network: MakeNetwork
) -> None:
    of, host = network(), lab.host("h1")
    for turn in range(60):
        add = f"link add v-{turn} up type veth peer name w-{turn}"
        netns.ip_batch([add], namespace=host.namespace)
        spec = PortSpec(network=of.id, host="h1", device=f"v-{turn}")
        port = lab.frontend.run(lambda intent, spec=spec: intent.ports.create(spec))
        netns.ip_batch([f"link del v-{turn}", add] * (1 + turn % 3), namespace=host.namespace)

        def is_up(port=port) -> bool:
            with suppress(NotUp):
                return bool(lab.frontend.run(lambda intent: intent.ports.wait_up(port, timeout_s=1)))
            return False

        wait_until(is_up, f"the port of v-{turn} is up")
        lab.frontend.run(lambda intent, port=port: intent.ports.delete(port.id))
        netns.ip_batch([f"link del v-{turn}"], namespace=host.namespace)
