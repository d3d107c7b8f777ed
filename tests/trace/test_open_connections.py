"""Open connections outlast changes, except those that a change closes. The world is `cloud_scene`'s."""

from collections.abc import Callable, Iterable
from ipaddress import ip_address
from itertools import count, product

import pytest
from msgspec.structs import replace
from tests.trace.scenes.cloud_scene import (
    BALANCED,
    FORWARDED,
    HOSTS,
    MACHINES,
    NODES,
    OPEN,
    OUTSIDE,
    PORT,
    SHARED,
    VERSIONS,
    Cloud,
    Conversation,
    Lost,
    Machine,
    address,
    floating_ips,
    live_host,
    of_kind,
    publications,
    put,
    removed,
    router,
    router_address,
    shared_floating_ips,
)
from tests.trace.scenes.outside_scene import TUNNEL, the_end
from tests.trace.test_qos import rates

from plait.apps.floating_association import LOOKUP_MAC
from plait.flows.address_numbers import mac_number
from plait.flows.packet import tcp
from plait.flows.trace import Delivered
from plait.model.networks.qos import Qos
from plait.model.routing.external import V6Egress
from plait.model.security.policy import Action

pytestmark = pytest.mark.ci

FILTERED = (OPEN.id,)
CLIENTS = of_kind("plain", "spread")
ASSOCIATED = [each for client in CLIENTS for each in floating_ips(client)]
any_port = pytest.mark.parametrize("groups", [(), FILTERED], ids=["unfiltered", "filtered"])
_source_ports = count(33000)


def connect(
    cloud: Cloud, clients: Iterable[Machine], *protocols: str, to: Machine = OUTSIDE
) -> list[Conversation]:
    """Return a connection of each client, protocol and IP version to the outside, or to a floating IP."""
    target = to.address if to is OUTSIDE else to.floating
    return [
        Conversation(cloud, client, target(version), PORT, source_port=next(_source_ports), protocol=protocol)
        for client, protocol, version in product(clients, protocols, VERSIONS)
    ]


def cut(conversations: Iterable[Conversation], *, first: str = "ask") -> list[str]:
    """Return the connections that lose a packet, or whose addresses change."""
    lost = []
    for each in conversations:
        try:
            for step in (getattr(each, first), each.ask, each.answer, each.ask):
                step()
        except Lost as error:
            lost.append(f"{each}: {error}")
    return lost


def passes_of(cloud: Cloud, conversations: Iterable[Conversation]) -> int:
    before = cloud.passes
    assert cut(conversations) == []
    return cloud.passes - before


@any_port
@pytest.mark.parametrize("first", ["ask", "answer"])
def test_an_association_gives_only_new_connections_the_floating_ip(
    groups: tuple[str, ...], first: str
) -> None:
    cloud, protocols = Cloud(groups=groups), ("tcp", "udp") if groups else ("tcp",)
    older = connect(cloud, of_kind("spread"), "udp")
    for to in (OUTSIDE, *of_kind("floating", "foreign")):
        older += connect(cloud, CLIENTS, *protocols, to=to)
    passes = passes_of(cloud, older)
    cloud.change(put(*ASSOCIATED))
    assert cut(older, first=first) == []
    assert passes_of(cloud, older) == passes
    for newer in connect(cloud, CLIENTS, "tcp", "udp"):
        assert newer.seen_as in map(newer.client.floating, VERSIONS)


@pytest.mark.parametrize("first", ["ask", "answer"])
def test_an_association_keeps_the_routed_connections_of_a_filtered_port(first: str) -> None:
    routed = router("web", snat=False, v6=V6Egress.ROUTED), router("spread", v6=V6Egress.ROUTED)
    cloud = Cloud(*routed, groups=FILTERED)
    older = connect(cloud, CLIENTS, "tcp", "udp")
    older += [Conversation(cloud, OUTSIDE, each.address(6), PORT, source_port=5000) for each in CLIENTS]
    cloud.change(put(*ASSOCIATED))
    assert cut(older, first=first) == []
    for newer in connect(cloud, CLIENTS, "tcp", "udp"):
        assert newer.seen_as in map(newer.client.floating, VERSIONS)


@any_port
def test_a_floating_ips_own_connections_need_no_gateway_host_and_no_further_pass(
    groups: tuple[str, ...],
) -> None:
    """Without gateway hosts, a router has none of the flows for older connections."""
    counts = []
    for hosts in (("h1", "h2"), ()):
        cloud = Cloud(router("web", hosts=hosts), groups=groups)
        assert cut(connect(cloud, [MACHINES["floating2"]], "tcp", "udp")) == []
        counts.append(cloud.passes)
    assert counts[0] == counts[1]


@any_port
@pytest.mark.parametrize("first", ["ask", "answer"])
def test_a_move_keeps_connections_from_before_and_after_the_association(
    groups: tuple[str, ...], first: str
) -> None:
    for origin, to in zip(HOSTS, (*HOSTS[1:], HOSTS[0]), strict=True):
        cloud, machine = Cloud(groups=groups), MACHINES[f"plain{origin[1]}"]
        conversations = connect(cloud, [machine], "tcp")
        cloud.change(put(*floating_ips(machine)))
        conversations += connect(cloud, [machine], "tcp", "udp") + connect(
            cloud, [OUTSIDE], "tcp", to=machine
        )
        cloud.move(machine.name, to)
        assert cut(conversations, first=first) == []


def test_a_moved_floating_ip_keeps_its_connections_to_another_if_the_router_also_routes_ipv6() -> None:
    cloud = Cloud(router("web", v6_local=V6Egress.ROUTED))
    clients = [MACHINES["floating1"], MACHINES["floating3"]]
    conversations = connect(cloud, clients, "tcp", to=MACHINES["floating2"])
    cloud.move("floating1", "h3")
    cloud.move("floating3", "h1")
    assert cut(conversations) == []


def test_a_moved_floating_ip_keeps_its_connections_if_no_gateway_host_can_look_them_up() -> None:
    cloud = Cloud(router("web", hosts=("h1",)))
    conversations = connect(cloud, [MACHINES["floating1"]], "tcp")
    cloud.move("floating1", "h2")
    cloud.hosts["h2"].fail_over()
    cloud.hosts["h1"].switch.tables.clear()
    for each in conversations:
        each.ask()


@any_port
def test_a_disassociation_ends_the_floating_ips_connections_and_no_others(groups: tuple[str, ...]) -> None:
    cloud = Cloud(groups=groups)
    older = connect(cloud, CLIENTS, "tcp")
    cloud.change(put(*ASSOCIATED))
    newer = connect(cloud, CLIENTS, "tcp", "udp")
    newer += [each for client in CLIENTS for each in connect(cloud, [OUTSIDE], "tcp", to=client)]
    cloud.change(removed(*ASSOCIATED))
    assert cut(older) == []
    for each, step in product(newer, ("ask", "answer")):
        with pytest.raises(Lost):
            getattr(each, step)()


@any_port
def test_a_replaced_floating_ip_passes_its_datagrams_to_the_new_one(groups: tuple[str, ...]) -> None:
    cloud = Cloud(groups=groups)
    for machine, spare in zip(of_kind("floating"), of_kind("plain"), strict=True):
        conversations = connect(cloud, [machine], "udp")
        cloud.change([*removed(*floating_ips(machine)), *put(*floating_ips(machine, taken_from=spare))])
        for version, each in zip(VERSIONS, conversations, strict=True):
            with pytest.raises(Lost, match=f"outside from {spare.floating(version)} "):
                each.ask()


@pytest.mark.parametrize("closed", [replace(OPEN, egress=Action.DENY), router("web", snat=False)])
def test_a_removed_permission_ends_connections_from_before_the_association(closed: object) -> None:
    cloud = Cloud(groups=FILTERED)
    older = [each for each in connect(cloud, of_kind("plain"), "tcp", "udp") if "." in each.seen_as]
    cloud.change(put(*ASSOCIATED, closed))
    assert len(cut(older)) == len(older)


def test_gateway_hosts_of_a_distributed_router_take_only_its_new_connections() -> None:
    cloud = Cloud()
    older = connect(cloud, of_kind("spread"), "tcp", "udp")
    cloud.change(put(router("spread", hosts=NODES)))
    assert cut(older) == []
    for newer in connect(cloud, of_kind("spread"), "tcp"):
        assert newer.seen_as in (router_address("spread", version) for version in VERSIONS)


@pytest.mark.parametrize("hosts", [("h2", "h1"), ("h2",), ("h1",)])
def test_a_change_of_gateway_hosts_keeps_connections(hosts: tuple[str, ...]) -> None:
    cloud = Cloud(groups=FILTERED)
    conversations = connect(cloud, of_kind("plain", "floating"), "tcp", "udp")
    cloud.change(put(router("web", hosts=hosts)))
    assert cut(conversations) == []


@pytest.mark.parametrize("base", [FORWARDED, BALANCED])
def test_a_removed_port_leaves_the_same_port_of_another_floating_ip_alone(base: int) -> None:
    members = of_kind("member")
    others = [each for member in members for each in publications(member, base, at=SHARED + 1)]
    cloud = Cloud(*shared_floating_ips(SHARED + 1), *others)
    kept, ended = (
        [
            Conversation(
                cloud, OUTSIDE, address("wan", last, version), base + number, source_port=5000 + last
            )
            for version, number in product(VERSIONS, (1, 2, 3))
        ]
        for last in (SHARED, SHARED + 1)
    )
    cloud.change(removed(*others))
    assert cut(kept, first="answer") == []
    assert len(cut(ended, first="answer")) == len(ended)


def to_shared_ports(cloud: Cloud, client: Machine) -> list[Conversation]:
    return [
        Conversation(
            cloud, client, address("wan", SHARED, version), base + number, source_port=next(_source_ports)
        )
        for version, base, number in product(VERSIONS, (FORWARDED, BALANCED), (1, 2, 3))
    ]


def test_the_next_gateway_host_takes_over_the_connections_of_published_ports() -> None:
    """One member is on that host, so its replies have to stop entering a tunnel."""
    cloud = Cloud()
    conversations = to_shared_ports(cloud, OUTSIDE) + to_shared_ports(cloud, MACHINES["floating3"])
    cloud.change(put(router("web", hosts=("h2",))))
    assert cut(conversations) == []


def test_a_standby_does_not_draw_a_shared_floating_ips_mac_to_itself() -> None:
    """Its replies leave by the uplink until the clients' packets reach the new active host."""
    cloud = Cloud()
    conversations = to_shared_ports(cloud, OUTSIDE)
    shared = {mac_number(each.mac) for each in shared_floating_ips()}
    assert {cloud.learned[mac] for mac in shared} == {"h1"}
    cloud.change(put(router("web", hosts=("h2", "h1"))))
    cloud.learned.clear()
    for each in conversations:
        each.answer()
    assert shared.isdisjoint(cloud.learned)


def test_another_routers_egress_does_not_count_as_returned_by_a_gateway_host() -> None:
    """A confined host may send any MACs with its router's VNI, and tenants may have equal addresses."""
    other, victim = router("other", snat=False), MACHINES["floating1"]
    host = Cloud(other).hosts["h1"]
    forged = tcp(
        mac_number(floating_ips(victim)[0].mac), LOOKUP_MAC, victim.address(4), OUTSIDE.address(4), PORT
    )
    sender = int(ip_address(live_host("h3").vtep))
    for vni, leaves in ((100, True), (other.vni, False)):
        trace = host.switch.trace(forged, TUNNEL, tracker=host.tracker, tun_id=vni, tun_src=sender)
        assert isinstance(the_end(trace), Delivered) == leaves


OF_ROUTER = Qos(ingress_kbit_s=1000, egress_kbit_s=2000)
OF_FLOATING_IP = Qos(ingress_kbit_s=3000, egress_kbit_s=4000)


def limits(cloud: Cloud, *steps: Callable[[], None]) -> list[int]:
    """Return the rate of each meter that the packets of these steps pass."""
    passed: list[int] = []
    cloud.on_trace = lambda host, trace: passed.extend(
        rate for _, rate in rates(cloud.hosts[host].compiler, trace.steps)
    )
    for step in steps:
        step()
    return passed


@pytest.mark.parametrize("way", [{}, {"snat": False, "v6": V6Egress.ROUTED}], ids=["SNAT", "routed"])
def test_older_connections_pass_the_routers_limits_once_and_newer_ones_the_floating_ips(
    way: dict[str, object],
) -> None:
    web, spread = (replace(each, qos=OF_ROUTER) for each in (router("web", **way), router("spread")))
    cloud = Cloud(web, spread, groups=FILTERED)
    older = connect(cloud, CLIENTS, "tcp")
    with_gateway_hosts = replace(router("spread", hosts=NODES), qos=OF_ROUTER)
    cloud.change(put(with_gateway_hosts, *(replace(each, qos=OF_FLOATING_IP) for each in ASSOCIATED)))
    for each in older:
        assert limits(cloud, each.ask, each.answer) == [2000, 1000], str(each)
    newer = connect(cloud, of_kind("plain"), "tcp")
    for name, to in (("plain1", "h2"), ("plain2", "h3"), ("plain3", "h1")):
        cloud.move(name, to)
    for each in newer:
        assert limits(cloud, each.ask, each.answer, each.ask) == [4000, 3000, 4000], str(each)


def test_a_routed_client_of_a_floating_ip_behind_its_router_passes_the_routers_limits() -> None:
    server = MACHINES["floating2"]
    web = replace(router("web", snat=False, v6=V6Egress.ROUTED), qos=OF_ROUTER)
    cloud = Cloud(web, *(replace(each, qos=OF_FLOATING_IP) for each in floating_ips(server)))
    for each in connect(cloud, [MACHINES["plain3"]], "tcp", to=server):
        assert limits(cloud, each.ask, each.answer) == [2000, 3000, 4000, 1000], str(each)
