"""A test finds real faults, and names their place."""

import json
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import product
from typing import Any

import pytest
from tests.lab.conftest import lab_name
from tests.lab.connectivity.conftest import (
    checks,
    command,
    conducted,
    held_by,
    lead_outside,
    plait,
    wait_removed,
    wait_stage,
    without_resolver,
)

from plait.lab import netns
from plait.lab.lab import Lab
from plait.model.health.connectivity import CLIENT, Stage, project_of
from plait.net.devices.namespaces import run

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=3, outside=True) as lab:
        lab.start_agents(lease_ttl_s=60)
        lead_outside(lab)
        yield lab


@contextmanager
def changed(namespace: str, there: str, back: str) -> Iterator[None]:
    """Change a link for the time of the block."""
    netns.ip_batch([there], namespace=namespace)
    try:
        yield
    finally:
        netns.ip_batch([back], namespace=namespace)


@contextmanager
def dropped(lab: Lab, match: str) -> Iterator[None]:
    """Let the underlay drop packets."""
    nft = ("ip", "netns", "exec", lab.settings.fabric, "nft")
    run(*nft, f"table bridge wall {{ chain on {{ type filter hook forward priority 0; {match} drop; }}; }}")
    try:
        yield
    finally:
        run(*nft, "delete table bridge wall")


def problems(answer: dict[str, Any]) -> list[str]:
    return [each["problem"] for each in answer["findings"]]


def test_a_cut_link_is_blamed_on_its_host(lab: Lab) -> None:
    with changed(lab.settings.fabric, "link set h2 nomaster", "link set h2 master fabric"):
        answer = conducted(lab, "--inside-only")
        others = conducted(lab, "--host", "h1", "--host", "h3")
    assert problems(answer) == [
        "no connection within a network between h2 and all other hosts in IPv4 and IPv6: no answer"
    ]
    assert lab.host("h2").address in answer["findings"][0]["look_at"]
    assert (others["passed"], others["hosts"]) == (True, ["h1", "h3"])


def test_a_small_mtu_is_measured(lab: Lab) -> None:
    with changed(lab.settings.fabric, "link set h3 mtu 1400", "link set h3 mtu 1500"):
        answer = conducted(lab)
    lost = "large packets are lost between h3 and all other hosts in IPv4 and IPv6: packets of 1450 bytes"
    # Linux may let a frame exceed the MTU of a veth by 4 bytes, for a VLAN tag.
    assert problems(answer) in ([f"{lost} do not arrive, those of {size} do"] for size in (1350, 1354))


def test_a_dropped_tunnel_port_is_named(lab: Lab) -> None:
    port = json.loads(plait(lab, "status", "-o", "json")[1])["hosts"][2]["tunnel_ports"]["geneve"]
    with dropped(lab, f'iifname "h1" oifname "h3" udp dport {port}'):
        assert conducted(lab)["passed"]
        code, out = plait(lab, "connectivity-test", "--transport", "geneve", "--inside-only")
    wait_removed(lab)
    assert code == 3
    assert "no connection within a network between h1 and h3 in IPv4 and IPv6: no answer\n  look at" in out
    assert f"UDP port {port} (geneve)" in out
    assert [line.split()[1:5] for line in out.splitlines()[1:3]] == [
        ["2", "of", "4", "failed"],
        ["4", "ok", "6", "ok"],
    ]


def test_a_dead_resolver_is_found(lab: Lab) -> None:
    with without_resolver(lab.host("h2")):
        answer = conducted(lab)
    assert checks(answer, "failed") == {("names", "h2", "h2", 4), ("names", "h2", "h2", 6)}
    assert "plait.features.dns" in answer["findings"][0]["look_at"]


def test_a_cut_uplink_is_reported_once(lab: Lab) -> None:
    with changed(lab.outside.namespace, "link set h3 nomaster", "link set h3 master outside"):
        answer = conducted(lab)
    assert {each[:3] for each in checks(answer, "failed")} == {("out", "h3", "h3"), ("in", "h2", "h3")}
    assert [each["hosts"] for each in answer["findings"]] == [["h3"]]


def test_an_open_filter_and_a_silent_dhcp_are_found(lab: Lab) -> None:
    with ExitStack() as stack:
        with held_by(lab.host("h3")):
            process = stack.enter_context(command(lab))
            project = ("--project", project_of(wait_stage(lab, Stage.PLUG).id))
            subnets = json.loads(plait(lab, *project, "subnet", "list", "-o", "json")[1])
            (front,) = (each["id"] for each in subnets if each["prefix"] == CLIENT.prefixes[0])
            for line in ("rule add servers --protocol tcp --family 6", f"subnet set {front} --no-dhcp"):
                assert plait(lab, *project, *line.split())[0] == 0
        answer = json.loads(process.communicate()[0])
    wait_removed(lab)
    assert checks(answer, "failed") == {
        *(("groups", *pair, 6) for pair in product(lab.hosts, lab.hosts)),
        *(("dhcp", host, host, 4) for host in lab.hosts),
    }
