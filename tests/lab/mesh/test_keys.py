"""Hosts replace their keys under traffic, behind firewalls that have only the mesh's port open."""

import os
import signal
import time
from collections.abc import Callable, Iterator

import pytest
from tests.lab.conftest import lab_name
from tests.lab.mesh.conftest import PORT, assert_encrypted
from tests.lab.mesh.devices import at_device, way_of
from tests.lab.mesh.rotating import (
    PATIENCE_S,
    command,
    diverted,
    has_detour,
    key_of,
    lossless,
    rotate,
    wait_replaced,
)
from tests.support.traffic.capture import Capture

from plait.intent.cluster.mesh_keys import request_keys
from plait.lab.errors import CommandError
from plait.lab.host import UNDERLAY_LINK
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.underlay.mesh import KEY_COMPONENT, KEY_LASTS_S
from plait.net.devices import wireguard

OPTIONS: dict[str, str | int] = {"reach": "watch,gossip", "lease_ttl_s": 60}
FIREWALL = f"""table ip firewall {{
    chain in {{ type filter hook input priority 0; iifname {UNDERLAY_LINK} udp dport != {PORT} drop; }};
    chain out {{ type filter hook output priority 0; oifname {UNDERLAY_LINK} udp sport != {PORT} drop; }};
}}"""
STATEFUL_FIREWALL = """table ip6 firewall {
    chain in { type filter hook input priority 0; meta l4proto udp ct state invalid drop; };
}"""


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """Three hosts that gossip, with an endpoint each. All that they send to each other is WireGuard's."""
    with Lab.up(lab_name(), hosts=3, store="etcd", encryption=True) as lab:
        for host in lab.hosts.values():
            host.run("nft", FIREWALL)
            host.run("sh", "-c", "echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter")
        capture = Capture.start(lab)
        lab.start_agents(timeout_s=PATIENCE_S, **OPTIONS)
        lab.network("blue", "10.0.0.0/24")
        for name in lab.hosts:
            lab.endpoint(f"on-{name}", network="blue", host=name)
        yield lab
        assert_encrypted(lab, capture.stop())


def test_none_of_10_000_pings_is_lost_while_every_key_changes(lab: Lab) -> None:
    with lossless(lab, count=10_000, interval_s=0.003):
        before = request(lab, *lab.hosts)
        command(lab, "gossip", "keys", "--rotate")
        wait_replaced(lab, before)


@pytest.mark.slow
def test_a_key_is_replaced_when_it_is_90_days_old(lab: Lab) -> None:
    host, before = lab.host("h2"), {name: key_of(lab, name) for name in lab.hosts}
    file = host.directory / "state/mesh-key"
    with lossless(lab, size_bytes=1370 - 28):
        host.kill_agent()
        os.utime(file, (0, time.time() - KEY_LASTS_S))
        host.start_agent(**OPTIONS)
        wait_replaced(lab, {"h2": before.pop("h2")})
    assert {name: key_of(lab, name) for name in before} == before
    assert [(each, each.stat().st_mode & 0o777) for each in file.parent.glob("mesh-key*")] == [(file, 0o600)]


STEPS: dict[str, Callable[[Lab, str], object]] = {
    "opened": lambda lab, key: has_detour(lab, "h1"),
    "announced": lambda lab, key: has_detour(lab, "h2"),
    "diverted": lambda lab, key: diverted(lab, "h1"),
    "key replaced": lambda lab, key: key_of(lab, "h1") != key,
    "returned": lambda lab, key: key_of(lab, "h1") != key and not diverted(lab, "h1"),
}


@pytest.mark.slow
@pytest.mark.parametrize("killed", ["h1", "h2"])
@pytest.mark.parametrize("step", STEPS)
def test_no_packet_is_lost_when_an_agent_is_killed(lab: Lab, step: str, killed: str) -> None:
    with lossless(lab):
        before = request(lab, "h1")
        wait_until(lambda: STEPS[step](lab, before["h1"]), step, timeout_s=PATIENCE_S, every_s=0.02)
        lab.host(killed).kill_agent()
        lab.start_agents(timeout_s=PATIENCE_S, **OPTIONS)
        wait_replaced(lab, before)


@pytest.mark.slow
def test_the_old_key_stays_while_the_store_is_away(lab: Lab) -> None:
    host = lab.host("h1")
    with lossless(lab):
        before = request(lab, "h1")
        wait_until(lambda: has_detour(lab, "h2") and has_detour(lab, "h3"), "announced", every_s=0.02)
        lab.storage.stop()
        wait_until((host.directory / "state/mesh-key.next").exists, "all hold", timeout_s=PATIENCE_S)
        host.kill_agent()
        host.start_agent(**OPTIONS)
        assert key_of(lab, "h1") == before["h1"]
        lab.storage.start()
        wait_replaced(lab, before)


@pytest.mark.slow
def test_a_stopped_agent_is_waited_for_and_named_unless_by_force(lab: Lab) -> None:
    before = {"h1": key_of(lab, "h1")}
    lab.host("h3").kill_agent(signal.SIGTERM)
    with lossless(lab):
        request(lab, "h1")
        wait_until(
            lambda: lab.host("h1").ask("status")["components"][KEY_COMPONENT] != "ok",
            "reported",
            timeout_s=PATIENCE_S,
        )
        with pytest.raises(CommandError, match=r"the key waits for 1 host \(h3\)"):
            command(lab, "host", "rotate-key", "h1", "--timeout", "1")
    with lossless(lab, "h1", "h2"):
        command(lab, "host", "rotate-key", "h1", "--force")
    lab.start_agents(timeout_s=PATIENCE_S, **OPTIONS)
    wait_replaced(lab, before)


@pytest.mark.slow
def test_a_host_that_fails_in_a_handover_is_not_waited_for_and_catches_up(lab: Lab) -> None:
    failing = lab.host("h3")
    with lossless(lab, "h1", "h2"):
        before = request(lab, *lab.hosts)
        wait_until(lambda: diverted(lab, "h3"), "diverted", timeout_s=PATIENCE_S, every_s=0.02)
        failing.kill_agent()
        at_device(lab, failing, lambda _: [wireguard.remove(each) for each in way_of(lab, failing).devices])
        wait_until(
            lambda: all(key_of(lab, each) != before[each] for each in ("h1", "h2")),
            "the others go on",
            timeout_s=PATIENCE_S,
        )
        lab.start_agents(timeout_s=PATIENCE_S, **OPTIONS)
        wait_replaced(lab, before)
    with lossless(lab):
        rotate(lab, "h3")


@pytest.mark.slow
def test_keys_change_between_hosts_that_reach_each_other_by_ipv6() -> None:
    with Lab.up(lab_name(), hosts=2, encryption=True, v6_underlay=True) as lab:
        for host in lab.hosts.values():
            host.run("nft", STATEFUL_FIREWALL)
        lab.start_agents()
        lab.network("blue", "10.0.0.0/24")
        for name in lab.hosts:
            lab.endpoint(f"on-{name}", network="blue", host=name)
        with lossless(lab, size_bytes=1370 - 28):
            rotate(lab, *lab.hosts)


def request(lab: Lab, *hosts: str) -> dict[str, str]:
    """Ask for new keys, and return the present ones."""
    before = {host: key_of(lab, host) for host in hosts}
    lab.frontend.run(lambda intent: request_keys(intent.store, hosts, force=False))
    return before
