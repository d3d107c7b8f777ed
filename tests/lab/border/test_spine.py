"""Three clusters of one in the same AS, behind an eBGP spine of FRR on h4, which has a machine, too."""

import json
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import pytest
from msgspec.structs import replace
from tests.earlier import unpack
from tests.lab.border.conftest import eventually, wait_prints, wait_reaches
from tests.lab.conftest import lab_name
from tests.lab.observe.conftest import do, plait
from tests.releases.replay import LAST_RELEASE

from plait.features.border.daemon import Daemon
from plait.lab.endpoint import Endpoint
from plait.lab.host import LabHost, plait_command
from plait.lab.lab import Lab
from plait.lab.leaves import Spine
from plait.lab.pinger import Pinger
from plait.lab.rack import VNI, Rack
from plait.net.devices.namespaces import output
from plait.net.processes import programs

pytestmark = pytest.mark.slow

SILENT, LOOPBACK = "carry no packets", "198.51.100.77/32"


class Side(NamedTuple):
    lab: Lab
    host: LabHost
    endpoint: Endpoint

    def doctor(self) -> str:
        doctor = plait_command(), "doctor", "tunnels", "--config", str(self.host.agent_options), "-o", "json"
        return programs.run("ip", "netns", "exec", self.host.namespace, *doctor, timeout_s=120).stdout

    def listeners(self) -> set[str]:
        lines = self.host.run("ss", "-4Hltnp", "sport = :179").splitlines()
        return {line.split('"')[1] for line in lines}

    def kill_gobgp(self) -> None:
        pid = Daemon(self.host.agent_socket).process
        assert pid is not None
        pid.signal(signal.SIGKILL)
        pid.wait_gone(30)


class Hosts(NamedTuple):
    lab: Lab
    spine: Spine
    machine: Endpoint
    one: Side
    two: Side

    def wait_well(self) -> None:
        wait_reaches(self.one.endpoint, self.two.endpoint)
        for side in (self.one, self.two):
            wait_prints(side.lab, "status", "all is well")


class SpineWithMachines(Spine):
    def _config(self) -> list[str]:
        return [*super()._config(), "advertise-all-vni"]


class HostRouter(Rack):
    """A host's own FRR, which announces a loopback from a further address."""

    def _config(self) -> list[str]:
        (spine,) = self._neighbours
        return [
            *("frr defaults datacenter", "router bgp 65077", "no bgp network import-check"),
            f"bgp router-id {further_address(self.host)}",
            f"neighbor {spine} remote-as 65000",
            f"neighbor {spine} update-source {further_address(self.host)}",
            *("address-family ipv4 unicast", f"network {LOOPBACK}"),
        ]


def further_address(host: LabHost) -> str:
    return f"{host.address}00"


def start_agent(host: LabHost, python_path: Path | None = None) -> None:
    with pytest.MonkeyPatch.context() as patched:
        if python_path is not None:
            patched.setenv("PYTHONPATH", str(python_path))
        host.start_agent()


def cluster_of_one(lab: Lab, number: int, version: Path | None = None) -> Side:
    name, url = f"h{number}", f"sqlite://{lab.directory}/h{number}.db"
    own = Lab(replace(lab.settings, store_url=url, agents_store_url=url), lab.directory)
    start_agent(own.host(name), version)
    own.wait_ready(name, timeout_s=120)
    do(
        own,
        f"bgp add {lab.host('h4').address} --as 65000 --local-as 65001",
        f"network create web --vni {VNI}",
        f"subnet create 10.1.0.0/16 --network web --pool 10.1.{number}.1-10.1.{number}.254",
        "network share web --target 65000:100",
    )
    return Side(own, own.host(name), own.endpoint(f"web-{number}", network="web", host=name))


@pytest.fixture(scope="module")
def hosts() -> Iterator[Hosts]:
    with Lab.up(lab_name(), hosts=4, provider=True, store="sqlite", rack=1) as lab:
        lab.provider.remove_filter()
        spine = SpineWithMachines(lab.host("h4"), [host.address for host in lab.members.values()])
        spine.start()
        spine.segment(VNI)
        machine = lab.plain_endpoint(
            "machine", "h4", mac="02:aa:00:00:00:c8", addresses=("10.1.0.200/16",), mtu_bytes=1280
        )
        spine.plug(machine, VNI)
        one, two = (cluster_of_one(lab, number) for number in (1, 2))
        yield Hosts(lab, spine, machine, one, two)
        for side in (one, two):
            side.lab.close()


@contextmanager
def on_wire(lab: Lab, rule: str) -> Iterator[None]:
    """Apply a rule of nftables to the VXLAN between the hosts."""
    chain = f"chain wire {{ type filter hook forward priority 0; udp dport 4789 {rule}; }}"
    nft(lab, f"table bridge test {{ {chain}; }}")
    try:
        yield
    finally:
        nft(lab, "delete table bridge test")


def nft(lab: Lab, command: str) -> str:
    return output("ip", "netns", "exec", lab.settings.fabric, "nft", command)


def test_hosts_of_one_as_reach_each_other_and_their_returned_routes_are_no_fault(hosts: Hosts) -> None:
    hosts.wait_well()
    (row,) = hosts.one.host.ask("bgp_neighbours")
    assert (row["received"] - row["accepted"], row["refused"]) == (row["advertised"], 0)
    assert not any(row["refused"] for row in hosts.one.host.ask("bgp_routes"))
    api = Daemon(hosts.one.host.agent_socket).api
    table = hosts.one.host.run("gobgp", "--target", api, "global", "rib", "-a", "evpn")
    assert table.count(hosts.one.endpoint.mac) == 2, "its MAC route and its address route, and no copy"


def test_a_port_that_is_closed_in_one_direction_is_reported_until_it_opens(hosts: Hosts) -> None:
    lab, spine, _, one, two = hosts
    hosts.wait_well()
    # The rule matches the EtherType of an echo, behind the headers of UDP and VXLAN.
    echoes_to_rack = f"ip daddr {spine.host.address} @th,224,16 0x88b5 counter"
    with on_wire(lab, f"{echoes_to_rack}; udp dport 4789 ip daddr {two.host.address} drop"):
        assert not one.endpoint.reaches(two.endpoint.v4)
        for side, other in ((one, two), (two, one)):
            wait_prints(side.lab, "status", f"tunnels to VTEP {other.host.address} {SILENT}")
            ends = side.endpoint.name, other.endpoint.v4
            for command in ("why {} {}", "why {1} {0}"):
                code, text = plait(side.lab, command.format(*ends))
                assert (code != 0, SILENT in " ".join(text.split())) == (True, True), text
        assert "border-tunnels-silent" in one.doctor()
        assert "packets 0 " in nft(lab, "list table bridge test")
    hosts.wait_well()
    assert f"1 VTEP ({spine.host.address}) is unchecked" in one.doctor()


def test_a_replaced_next_hop_is_reported(hosts: Hosts) -> None:
    hosts.wait_well()
    family = "configure terminal", "router bgp 65000", "address-family l2vpn evpn"
    hosts.spine.ask(
        "configure terminal", "route-map self permit 1", f"set ip next-hop {hosts.spine.host.address}"
    )
    hosts.spine.ask(*family, "neighbor fabric route-map self out")
    try:
        for command in ("status", f"why web-1 {hosts.two.endpoint.v4}"):
            wait_prints(hosts.one.lab, command, "a router has replaced its next hop")
        assert "replaced its next hop" in str(hosts.one.host.ask("bgp_routes"))
    finally:
        hosts.spine.ask(*family, "no neighbor fabric route-map self out")
    hosts.wait_well()


def test_the_last_release_is_unchecked_and_its_upgrade_ends_no_session(hosts: Hosts, tmp_path: Path) -> None:
    old = cluster_of_one(hosts.lab, 3, unpack(LAST_RELEASE.name, tmp_path))
    wait_reaches(hosts.machine, old.endpoint)
    eventually(lambda: old.host.address in hosts.one.host.ask("status")["border"]["unchecked"], "it is known")
    process = Daemon(old.host.agent_socket).process
    pinger = Pinger(hosts.machine.namespace, [old.endpoint.v4], interval_s=0.01).start()
    old.host.kill_agent(signal.SIGTERM)
    start_agent(old.host)
    wait_prints(old.lab, "status", "its AS path has this cluster's AS 65001: kill gobgpd on this host")
    assert pinger.stop().lost == 0
    assert Daemon(old.host.agent_socket).process == process
    old.kill_gobgp()
    wait_reaches(hosts.one.endpoint, old.endpoint)
    wait_prints(old.lab, "status", "all is well")
    do(old.lab, f"bgp remove {hosts.spine.host.address}")
    old.lab.close()


def test_frr_of_the_host_gets_its_port_whichever_starts_first(hosts: Hosts, tmp_path: Path) -> None:
    one, spine, daemons = hosts.one, hosts.spine, tmp_path / "daemons"
    # All hosts of a lab share /etc, so this agent reads FRR's file from another place.
    (tmp_path / "sitecustomize.py").write_text(
        "from plait.features.border import routing_daemons as module\n"
        f"module.FILES = [(module.Path({str(daemons)!r}), *module.FILES[0][1:])]\n"
    )
    one.host.kill_agent()
    start_agent(one.host, tmp_path)
    assert one.listeners() == {"gobgpd"}
    daemons.write_text("bgpd=yes\n")
    eventually(lambda: not one.listeners(), "GoBGP has left the port")
    hosts.wait_well()

    address = further_address(one.host)
    device = json.loads(one.host.run("ip", "-json", "route", "get", spine.host.address))[0]["dev"]
    one.host.run("ip", "address", "add", f"{address}/32", "dev", device)
    spine.ask(
        *("configure terminal", "router bgp 65000", f"neighbor {address} remote-as external"),
        *("address-family ipv4 unicast", f"neighbor {address} activate"),
    )
    HostRouter(one.host, [spine.host.address]).start()
    eventually(lambda: LOOPBACK in spine.ask("show bgp ipv4 unicast"), "the spine has the loopback")

    daemons.unlink()  # Now it is a daemon that Plait does not know, and has started first.
    one.kill_gobgp()
    eventually(lambda: Daemon(one.host.agent_socket).process, "GoBGP runs again")
    hosts.wait_well()
    assert one.listeners() == {"bgpd"}
    assert json.loads(spine.ask(f"show bgp neighbors {address} json"))[address]["connectionsDropped"] == 0
