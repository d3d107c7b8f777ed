"""Routers as next hops, without SNAT and behind each other, tried by packets."""

from functools import partial

from plait.intent import Intent
from plait.lab.outside import FAR_V4, FAR_V6, GATEWAY_V6, SUBNET_V6
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until
from tests.cloud.cloud import PROJECT, Cloud
from tests.server.test_commands import INSIDE, OUTSIDE

ROUTER_V4, ROUTER_V6 = "203.0.113.220", "2001:db8:ffff::220"
EDGE = (
    "router create edge",
    f"router set edge --external-gateway outside --fixed-ip ip-address={ROUTER_V4}",
    "router add subnet edge inside",
)


def answers(namespace: str, address: str) -> bool:
    return Pinger(namespace, [address], interval_s=0.2).is_answered(tries=2)


def test_the_outside_routes_both_ip_versions_to_a_router_without_snat(cloud: Cloud) -> None:
    outside, own = cloud.lab.outside, "2001:db8:6::10"
    fixed = f"--fixed-ip ip-address={ROUTER_V4} --fixed-ip ip-address={ROUTER_V6}"
    cloud.run(
        *OUTSIDE,
        f"subnet create out6 --network outside --ip-version 6 --subnet-range {SUBNET_V6}"
        f" --gateway {GATEWAY_V6}",
        *INSIDE,
        "subnet create in6 --network inside --ip-version 6 --subnet-range 2001:db8:6::/64"
        " --gateway 2001:db8:6::1",
        "router create edge",
        f"router set edge --external-gateway outside {fixed}",
        "router add subnet edge inside",
        "router add subnet edge in6",
        "security group create public",
        "security group rule create public --protocol tcp --dst-port 80",
        "port create web --network inside --security-group public --fixed-ip ip-address=10.0.0.10"
        f" --fixed-ip ip-address={own}",
    )
    web = cloud.start("web", "h1")
    web.exec("ip", "address", "add", f"{own}/64", "dev", "eth0", "nodad")
    web.exec("ip", "-6", "route", "replace", "default", "via", "2001:db8:6::1")
    routes = {"10.0.0.0/24": ROUTER_V4, "2001:db8:6::/64": ROUTER_V6}
    for prefix, router in routes.items():
        outside.run("ip", "route", "add", prefix, "via", router)
    try:
        for far in (FAR_V4, FAR_V6):
            wait_until(partial(web.reaches, far), f"{far} answers")
        assert not web.accepts(outside.far, 80)
        cloud.run(f"router set edge --external-gateway outside --disable-snat {fixed}")
        wait_until(lambda: web.accepts(outside.far, 80), "the router routes IPv4 in")
        assert not web.accepts(outside.far, 81)
        assert all(map(web.reaches, (FAR_V4, FAR_V6)))
        assert all(answers(outside.far, each) for each in routes.values())
    finally:
        for prefix in routes:
            outside.run("ip", "route", "del", prefix)
    cloud.neutron.check()


def test_a_second_router_and_a_machines_prefix_keep_their_egress_while_gateway_hosts_change(
    cloud: Cloud,
) -> None:
    cloud.run(
        *OUTSIDE,
        *INSIDE,
        *EDGE,
        "network create deep",
        "subnet create deep --network deep --subnet-range 10.3.1.0/24",
        "router create inner",
        "router add subnet inner deep",
        "port create link --network inside --fixed-ip ip-address=10.0.0.99",
        "router add port inner link",
        "router set inner --route destination=0.0.0.0/0,gateway=10.0.0.1",
        "router set edge --route destination=10.3.1.0/24,gateway=10.0.0.99"
        " --route destination=10.244.1.0/24,gateway=10.0.0.20",
        "port create node --network inside --fixed-ip ip-address=10.0.0.20"
        " --allowed-address ip-address=10.244.1.0/24",
        "port create behind --network deep",
    )
    node, behind = cloud.start("node", "h1"), cloud.start("behind", "h2")
    node.exec("ip", "address", "add", "10.244.1.5", "dev", "lo")
    node.exec("ip", "route", "add", FAR_V4, "via", "10.0.0.1", "src", "10.244.1.5")
    for machine in (node, behind):
        wait_until(partial(machine.reaches, FAR_V4), "it has egress")
    edge = cloud.api.find_router("edge").id

    def hosts() -> tuple[str, ...]:
        gateway = cloud.lab.frontend.run(
            lambda own: Intent(own.store, project=PROJECT).routers.get(edge)
        ).gateway
        return () if gateway is None else gateway.hosts

    wait_until(lambda: len(hosts()) == 2, "both hosts are gateway hosts")
    first, second = hosts()
    (agent,) = cloud.api.agents(host=second)
    pinger = Pinger(behind.namespace, [FAR_V4], interval_s=0.02).start()
    for is_up, wanted in ((False, (first,)), (True, (first, second))):
        cloud.api.update_agent(agent, admin_state_up=is_up)
        wait_until(lambda wanted=wanted: hosts() == wanted, f"the gateway hosts are {wanted}", timeout_s=30)
        assert pinger.wait_answered(50)
    states = {agent.host: agent.ha_state for agent in cloud.api.routers_hosting_l3_agents(edge)}
    assert sorted(states.values()) == ["active", "standby"]
    assert [router.id for router in cloud.api.agent_hosted_routers(agent)] == [edge]
    assert pinger.stop().lost == 0
    cloud.neutron.check()
    for router in cloud.api.routers():
        cloud.api.update_router(router, routes=[])
