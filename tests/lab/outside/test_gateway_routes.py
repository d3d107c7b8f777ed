"""Gateway hosts route: untranslated in both directions, for a second router, and for a machine's prefix.

far -- the lab's gateway -- router outer -- near (10.61.0.0/24) -- router inner -- deep (10.62.0.0/24)
                                              `-- node, with 10.63.0.5 behind it
"""

import socket
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

import pytest
from tests.lab.conftest import lab_name
from tests.lab.outside.north_south import (
    FAR,
    VERSIONS,
    Tenant,
    asked,
    downloads,
    is_refused,
    path_mtu_bytes,
    stream,
)
from tests.lab.outside.ways import external, lead_out
from tests.lab.policy.conftest import obeyed

from plait.intent import Intent
from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.host import OUTSIDE_LINK
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until
from plait.model.entities import AddressPair
from plait.model.routing.external import RouterGateway, V6Egress
from plait.model.security.policy import Direction, Protocol

pytestmark = pytest.mark.slow

FIRST, SECOND, WITHOUT_UPLINK = "h1", "h2", "h3"
NEAR, DEEP, PODS = ({4: f"10.{n}.0.0/24", 6: f"2001:db8:{n}::/64"} for n in (61, 62, 63))
ALL = {4: "10.60.0.0/14", 6: "2001:db8:60::/46"}
MTU_BYTES = 1400
ETH_P_ALL = 3


def at(prefixes: dict[int, str], version: int, last: int) -> str:
    return prefixes[version].partition("/")[0].removesuffix("0") + str(last)


def answers(namespace: str, address: str) -> bool:
    return Pinger(namespace, [address], interval_s=0.2).is_answered(tries=2)


class Scene(NamedTuple):
    lab: Lab
    near: Endpoint
    deep: Endpoint
    node: Endpoint

    def set_gateway(self, *hosts: str, **options: Any) -> RouterGateway:
        made = self.lab.frontend.run(
            lambda intent: intent.gateways.set("outer", "internet", hosts=hosts, may_change=True, **options)
        )
        assert made.gateway is not None
        wait_until(lambda: self.lab.differences() == {}, "the switches have their flows")
        for host in self.lab.hosts:
            obeyed(self.lab, host)
        return made.gateway

    def wait_sessions(self) -> None:
        """Wait for all BFD sessions. Egress works as soon as one is up, which may be the standby's."""
        hosts = self.lab.hosts.values()
        wait_until(lambda: all(len(host.ask("peers")["up"]) == 2 for host in hosts), "the hosts have met")

    def senders(self, version: int) -> list[tuple[Endpoint, str]]:
        return [
            (self.near, at(NEAR, version, 10)),
            (self.deep, at(DEEP, version, 10)),
            (self.node, at(PODS, version, 5)),
        ]

    def wait_egress(self) -> None:
        for end in (self.near, self.deep, self.node):
            for far in FAR.values():
                wait_until(partial(answers, end.namespace, far), f"{end.name} reaches {far}")

    def seen_as(self, end: Endpoint, version: int) -> str:
        far = FAR[version]
        with asked(end.namespace, self.lab.outside.far, far, port=5300, behind=(far, 5300)) as answering:
            return str(answering.getpeername()[0])


async def _make(intent: Intent) -> None:
    for name, prefixes, router in (("near", NEAR, "outer"), ("deep", DEEP, "inner")):
        await intent.networks.create(name, subnets=tuple(prefixes.values()), mtu_bytes=MTU_BYTES)
        await intent.routers.create(router)
        for subnet in await intent.subnets.list(name):
            await intent.interfaces.add(router, subnet.id)
    for subnet in await intent.subnets.list("near"):
        version = subnet.version
        await intent.interfaces.add("inner", subnet.id, address=at(NEAR, version, 99))
        await intent.routes.add(
            "inner", "::/0" if version == 6 else "0.0.0.0/0", next_hops=[at(NEAR, version, 1)]
        )
        await intent.routes.add("outer", DEEP[version], next_hops=[at(NEAR, version, 99)])
        await intent.routes.add("outer", PODS[version], next_hops=[at(NEAR, version, 20)])
    await intent.groups.create("served", isolated=True)
    await intent.rules.add("served", Direction.EGRESS, protocol=Protocol.ANY)
    await intent.rules.add("served", Direction.INGRESS, protocol=Protocol.TCP, ports=(80, 80))


@pytest.fixture(scope="module")
def scene() -> Iterator[Scene]:
    with Lab.up(lab_name(), hosts=3, outside=True) as lab:
        for name, host in lab.hosts.items():
            host.start_agent(lease_ttl_s=60, **({"bridge_mappings": ""} if name == WITHOUT_UPLINK else {}))
        lab.wait_ready(*lab.hosts)
        external(lab, "internet")
        lab.frontend.run(_make)

        def endpoint(name: str, host: str, prefixes: dict[int, str], last: int, **more: Any) -> Endpoint:
            network, addresses = (
                "deep" if prefixes is DEEP else "near",
                [at(prefixes, v, last) for v in VERSIONS],
            )
            made = lab.endpoint(name, network=network, host=host, addresses=tuple(addresses), **more)
            lead_out(made)
            return made

        pairs = tuple(AddressPair(each) for each in PODS.values())
        node = endpoint("node", WITHOUT_UPLINK, NEAR, 20, address_pairs=pairs)
        for version in VERSIONS:
            pod = at(PODS, version, 5)
            node.exec("ip", "address", "add", pod, "dev", "lo", *(["nodad"] if version == 6 else []))
            node.exec("ip", "route", "add", FAR[version], "via", at(NEAR, version, 1), "src", pod)
        near = endpoint("near", FIRST, NEAR, 10)
        yield Scene(lab, near, endpoint("deep", WITHOUT_UPLINK, DEEP, 10, groups=("served",)), node)


@pytest.fixture
def routed(scene: Scene) -> Iterator[RouterGateway]:
    """The gateway without SNAT, and the routes to it outside."""
    gateway = scene.set_gateway(FIRST, SECOND, snat=False)
    for version in VERSIONS:
        scene.lab.outside.run("ip", "route", "add", ALL[version], "via", gateway.address(version) or "")
    scene.wait_egress()
    yield gateway
    for prefix in ALL.values():
        scene.lab.outside.run("ip", "route", "del", prefix)


def test_a_second_router_and_a_machines_prefix_leave_with_the_routers_address(scene: Scene) -> None:
    gateway = scene.set_gateway(FIRST, SECOND, v6=V6Egress.NAT66)
    scene.wait_egress()
    for version in VERSIONS:
        far = FAR[version]
        for end, _ in scene.senders(version):
            assert scene.seen_as(end, version) == gateway.address(version)
            behind = far, 5301
            assert downloads(
                end.namespace, scene.lab.outside.far, far, port=5301, behind=behind, size=1 << 18
            )


def test_no_packet_is_lost_when_the_other_gateway_host_goes_and_comes(scene: Scene) -> None:
    scene.set_gateway(FIRST, SECOND, v6=V6Egress.NAT66)
    scene.wait_sessions()
    scene.wait_egress()
    pingers = [Pinger(scene.deep.namespace, [far], interval_s=0.02).start() for far in FAR.values()]
    for hosts in ((FIRST,), (FIRST, SECOND)) * 2:
        scene.set_gateway(*hosts, v6=V6Egress.NAT66)
        assert all(each.wait_answered(10) for each in pingers)
    assert [each.stop().lost for each in pingers] == [0, 0]


def sent_macs(capture: socket.socket) -> Iterator[str]:
    with suppress(BlockingIOError):
        while True:
            frame, (_, _, kind, *_) = capture.recvfrom(14, socket.MSG_DONTWAIT)
            if kind == socket.PACKET_OUTGOING:
                yield frame[6:12].hex(":")


@pytest.mark.parametrize("is_new", [True, False], ids=["new", "restarted"])
def test_a_standby_that_starts_leaves_the_routers_mac_at_the_active_host(scene: Scene, is_new: bool) -> None:
    standby = scene.lab.host(SECOND)
    gateway = scene.set_gateway(FIRST, SECOND, v6=V6Egress.NAT66)
    scene.wait_sessions()
    with netns.inside(standby.namespace, lambda: socket.socket(socket.AF_PACKET, socket.SOCK_RAW)) as capture:
        capture.bind((OUTSIDE_LINK, ETH_P_ALL))
        if is_new:
            scene.set_gateway(FIRST, v6=V6Egress.NAT66)
            wait_until(lambda: not standby.ask("peers")["up"], "the sessions are gone")
            scene.set_gateway(FIRST, SECOND, v6=V6Egress.NAT66)
        else:
            standby.kill_agent()
            standby.restart_vswitchd()
            standby.start_agent(lease_ttl_s=60)
            scene.lab.wait_ready(SECOND)
        scene.wait_sessions()
        assert gateway.mac not in set(sent_macs(capture))


def test_a_standby_that_has_sent_nothing_takes_over_without_its_agent() -> None:
    with Lab.up(lab_name(), hosts=2, outside=True) as lab:
        lab.start_agents(lease_ttl_s=60)
        standby = lab.host(SECOND)
        end = Tenant(lab, external(lab), hosts=(FIRST, SECOND)).endpoint(SECOND)
        wait_until(lambda: standby.ask("peers")["up"], "the hosts have met")
        for far in FAR.values():
            wait_until(partial(answers, end.namespace, far), f"{far} answers by the first")
        wait_until(lambda: lab.differences() == {}, "the switches have their flows")
        standby.kill_agent()
        lab.host(FIRST).switch.kill_vswitchd()
        for far in FAR.values():
            wait_until(partial(answers, end.namespace, far), f"{far} answers by the standby")


def test_untranslated_packets_pass_both_ways_as_security_groups_allow(
    scene: Scene, routed: RouterGateway
) -> None:
    far = scene.lab.outside.far
    for version in VERSIONS:
        assert answers(far, routed.address(version) or "")
        for end, own in scene.senders(version):
            assert scene.seen_as(end, version) == own
            assert downloads(far, end.namespace, own, port=80, behind=(own, 80), size=1 << 18)
            assert is_refused(far, end.namespace, own, port=81, behind=(own, 81)) == (end is scene.deep)
        assert path_mtu_bytes(far, at(DEEP, version, 10), 9) == MTU_BYTES
    assert scene.lab.differences() == {}


def test_untranslated_connections_go_on_by_the_next_gateway_host(scene: Scene, routed: RouterGateway) -> None:
    lab, own = scene.lab, [at(DEEP, version, 10) for version in VERSIONS]
    streams = [
        stream(lab.outside.far, scene.deep.namespace, each, port=80, behind=(each, 80)) for each in own
    ]
    for state in ("down", "up"):
        netns.ip_batch([f"link set {OUTSIDE_LINK} {state}"], namespace=lab.host(FIRST).namespace)
        assert all(each.wait_received(1 << 18) for each in streams)
    assert all(each.stop().whole for each in streams)
