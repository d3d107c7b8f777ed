"""A cluster goes from a released version to this one and back, host by host, under traffic and changes.

It does so with each reach plane, and with encryption. Pings between the hosts, through a router and from
outside, and a stream through a service must lose nothing, while one version adds a rule and the other removes
it.
"""

import os
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import combinations
from pathlib import Path

import pytest
from tests.earlier import unpack
from tests.lab.conftest import lab_name
from tests.lab.routing.conftest import wait_reaches
from tests.releases.replay import LAST_RELEASE
from tests.support.daemons import gobgp
from tests.support.traffic.datagrams import UdpEcho, udp_ask

from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.host import AS_INSTALLED, LabHost, plait_command
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.streams import TcpStream
from plait.lab.waiting import wait_until
from plait.net.devices import links

RELEASED = os.environ.get("PLAIT_UPGRADE_FROM", LAST_RELEASE.name).split(",")
pytestmark = pytest.mark.slow

THIS = Path(__file__).parents[3] / "src"
PATIENCE_S = 120
FLOATING, SERVICE = "203.0.113.50", "10.2.0.200"
INTENT = (
    "network create web --subnet 10.1.0.0/24 --subnet fd00:1::/64",
    "network create db --subnet 10.2.0.0/24 --subnet fd00:2::/64",
    "network create office --external out",
    "subnet create 203.0.113.0/24 --network office --gateway 203.0.113.1 --pool 203.0.113.20-203.0.113.99",
    "router create edge",
    "router interface add edge --network web --network db",
    "router set-gateway edge office",
    "group create servers",
    "rule add servers --protocol icmp",
    "rule add servers --protocol tcp --port 5001",
    f"service create sql --network db --address {SERVICE} --port 5001",
)


class Cluster:
    """Three hosts with a client and a filtered server each. A version is the folder of its source."""

    def __init__(self, lab: Lab, version: Path, reach: str) -> None:
        self.lab = lab
        self._reach = reach
        for host in lab.hosts.values():
            self.start_agent(host, version)
        lab.wait_ready(*lab.hosts, timeout_s=PATIENCE_S)
        self.command(version, *INTENT)
        self.clients = {host: self.endpoint(f"web-{host}", host, 1) for host in lab.hosts}
        self.servers = {host: self.endpoint(f"db-{host}", host, 2, groups=("servers",)) for host in lab.hosts}
        self.command(
            version,
            "backend add sql db-h3",
            f"floating create --network office --address {FLOATING} --port web-h2",
        )

    def start_agent(self, host: LabHost, version: Path) -> None:
        with pytest.MonkeyPatch.context() as patched:
            patched.setenv("PYTHONPATH", str(version))
            host.start_agent(reach=self._reach, lease_ttl_s=60, self_checks=None, **AS_INSTALLED)

    def command(self, version: Path, *lines: str) -> None:
        for line in lines:
            self.lab.host("h1").run("env", f"PYTHONPATH={version}", plait_command(), *line.split())

    def endpoint(self, name: str, host: str, network: int, *, groups: tuple[str, ...] = ()) -> Endpoint:
        end = self.lab.endpoint(
            name, network=("web", "db")[network - 1], host=host, groups=groups, timeout_s=PATIENCE_S
        )
        for gateway in (f"10.{network}.0.1", f"fd00:{network}::1"):
            end.exec("ip", "route", "replace", "default", "via", gateway)
        return end

    @contextmanager
    def lossless(self) -> Iterator[None]:
        """Ping between all hosts, through the router and from outside; send a stream through the service."""
        ways = [
            (one.namespace, target)
            for one, two in combinations(self.clients.values(), 2)
            for target in (two.v4, self.servers[two.host.name].v6)
        ] + [(self.lab.outside.far, FLOATING)]
        for namespace, target in ways:
            assert Pinger(namespace, [target], interval_s=0.1).is_answered(tries=10 * PATIENCE_S), target
        client, server = self.clients["h1"], self.servers["h3"]
        stream = TcpStream(
            client.namespace, server.namespace, SERVICE, behind=(server.v4, 5001), chunk_bytes=2000
        ).start()
        pingers = [Pinger(namespace, [target], interval_s=0.02).start() for namespace, target in ways]
        try:
            yield
            assert all(each.wait_answered(20) for each in pingers)
            assert stream.wait_received(20_000)
        finally:
            reports, carried = [each.stop(wait_s=10) for each in pingers], stream.stop()
            print(f"{sum(each.lost for each in reports)} of {sum(each.sent for each in pingers)} pings lost")
        assert {way: each.lost_at_s for way, each in zip(ways, reports, strict=True) if each.lost} == {}
        assert carried.whole

    def replace_agent(self, host: LabHost, before: Path, after: Path) -> None:
        """One version adds a rule while the agent is away, and the other version removes it."""
        with self.lossless(), netns.inside(host.namespace, links.subscribe) as changes:
            host.kill_agent(signal.SIGTERM)
            self.command(after, "rule add servers --name echo --protocol udp --port 5002")
            self.start_agent(host, after)
            self.lab.wait_ready(host.name, timeout_s=PATIENCE_S)
            wait_until(lambda: all(self._echoes()), "all hosts obey the rule", timeout_s=PATIENCE_S)
            self.command(before, "rule remove servers echo")
            wait_until(lambda: not any(self._echoes()), "all hosts drop again", timeout_s=PATIENCE_S)
            if after == THIS:
                assert links.changed(changes) == {}, "each change of a link may cost tunnels a packet"

    def an_endpoint_visits_all_hosts(self) -> None:
        """No pings are counted meanwhile: the userspace datapath drops some whenever links change."""
        first, *others = self.lab.hosts
        visitor = self.endpoint("visitor", first, 1)
        for host in (*others, first):
            visitor.move(host, timeout_s=PATIENCE_S)
            for client in self.clients.values():
                wait_reaches(client, visitor.v4, visitor.v6)
        wait_until(lambda: self._all_resolve("visitor", visitor.v4), "all hosts know its name")
        visitor.delete()
        wait_until(lambda: not self._has_flows(visitor.mac), "all hosts forget it", timeout_s=PATIENCE_S)
        wait_until(lambda: not self.lab.differences(), "all agents agree with their switches")

    def _echoes(self) -> list[bool]:
        client = self.clients["h1"].namespace
        return [udp_ask(client, each.v4, b"?", attempts=1, wait_s=0.5) for each in self.servers.values()]

    def _all_resolve(self, name: str, address: str) -> bool:
        question = f"dig +short +tries=1 +time=1 @10.1.0.1 {name} || true"
        return all(each.exec("sh", "-c", question).strip() == address for each in self.clients.values())

    def _has_flows(self, mac: str) -> bool:
        return any(mac in flow for host in self.lab.hosts.values() for flow in host.switch.flows())


@pytest.fixture
def lab(encryption: bool) -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=3, store="etcd", outside=True, encryption=encryption) as lab:
        yield lab


@pytest.mark.parametrize(
    ("reach", "encryption"), [("watch", False), ("gossip", False), ("evpn", False), ("watch,gossip", True)]
)
@pytest.mark.parametrize("commit", RELEASED)
def test_hosts_upgrade_and_go_back_one_by_one_without_a_loss(
    tmp_path, lab: Lab, reach: str, commit: str
) -> None:
    released = unpack(commit, tmp_path)
    with ExitStack() as echoes:
        if reach == "evpn":
            gobgp.join(lab.hosts.values())
        cluster = Cluster(lab, released, reach)
        for server in cluster.servers.values():
            echoes.enter_context(UdpEcho(server.namespace, server.v4))
        for before, after in ((released, THIS), (THIS, released)):
            for host in lab.hosts.values():
                cluster.replace_agent(host, before, after)
                cluster.an_endpoint_visits_all_hosts()
        for host in lab.hosts.values():
            log = host.agent_log.read_text().splitlines()
            # After the downgrade, it skips the records that 0.6.0 has added to the state cache, but warns.
            for record in ("tunnel-senders", "earlier-addresses", "spared-ports"):
                log = [line for line in log if f"unknown record '{record}'" not in line]
            assert [line for line in log if "unreadable" in line or "Traceback" in line] == []
