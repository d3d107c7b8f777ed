"""Clouds in which only some hosts have a working uplink."""

import pytest
from neutron_lib.context import get_admin_context

from plait.intent.routing.gateways import MAX_HOSTS
from plait_neutron.l3.floating import unserved_warnings
from plait_neutron.l3.gateway_hosts import GATEWAY_HOSTS, Uplinks, gateway_hosts, read_uplinks
from plait_neutron.ml2.agents import unmap_removed_hosts
from plait_neutron.sync import Impossible
from plait_neutron.sync.unsupported import unsupported
from plait_neutron.sync.worker import StoreUnavailable
from tests.l3.followed import Followed
from tests.unit.neutron_case import agent, appear

ROUTERS = [f"router-{number}" for number in range(40)]
UNPROVEN = [Uplinks(f"c{number}", "nova", frozenset({"out"})) for number in range(6)]
WORKING = [Uplinks(name, "nova", frozenset({"out"}), frozenset({"out/7"})) for name in ("n1", "n2")]


def scheduled(*hosts: Uplinks) -> list[tuple[str, ...]]:
    return [gateway_hosts(id, ["out/7"], zones=(), among=hosts, turn=turn) for turn, id in enumerate(ROUTERS)]


def test_silent_hosts_displace_no_working_one_and_each_gets_a_network_to_probe() -> None:
    chosen = scheduled(*UNPROVEN, *WORKING)
    assert all({"n1", "n2"} < set(hosts) for hosts in chosen)
    assert {host for hosts in chosen for host in hosts} > {each.host for each in UNPROVEN}


def test_all_hosts_probe_until_a_live_one_gets_an_answer() -> None:
    names, dead = {each.host for each in UNPROVEN}, WORKING[0]._replace(is_alive=False)
    assert names == set(scheduled(*UNPROVEN)[0]) < set(scheduled(*UNPROVEN, dead)[0])
    assert all("n1" in hosts and len(hosts) == GATEWAY_HOSTS for hosts in scheduled(*UNPROVEN, WORKING[0]))


def test_a_gateway_that_answers_no_probe_costs_each_host_one_more_router() -> None:
    many = [UNPROVEN[0]._replace(host=f"c{number}") for number in range(2 * MAX_HOSTS)]
    chosen = scheduled(*many)
    assert {host for hosts in chosen[:3] for host in hosts} == {each.host for each in many}
    assert max(map(len, chosen)) <= MAX_HOSTS
    assert {len(hosts) for hosts in chosen[3:]} == {GATEWAY_HOSTS}


def test_a_single_router_tests_live_hosts_first_and_in_no_order_of_names() -> None:
    compute = [UNPROVEN[0]._replace(host=f"compute{number}") for number in range(20)]
    network = [UNPROVEN[0]._replace(host=f"network{number}") for number in range(5)]
    names = {each.host for each in network}
    for router in ROUTERS:
        assert names & {*gateway_hosts(router, ["out/7"], zones=(), among=compute + network, turn=0)}
    assert names <= set(scheduled(*(each._replace(is_alive=False) for each in compute), *network)[0])


def test_dead_hosts_displace_no_live_one() -> None:
    dead = [WORKING[0]._replace(host=f"n{number}", is_alive=False) for number in range(2 * MAX_HOSTS)]
    assert all("c0" in hosts for hosts in scheduled(*dead, UNPROVEN[0]))


def test_routers_stay_when_all_heartbeats_are_late() -> None:
    hosts = *UNPROVEN, *WORKING
    assert scheduled(*(each._replace(is_alive=False) for each in hosts)) == scheduled(*hosts)


class TestSilentGateway(Followed):
    hosts = [f"host{number}" for number in range(5)]  # noqa: RUF012

    def test_only_the_oldest_router_gets_all_hosts_and_the_next_one_follows_it(self) -> None:
        def sizes(routers: list[str]) -> list[int]:
            assert self.agree() == []
            return [len(self.do(self.plait.routers.get(id)).gateway.hosts) for id in routers]

        gateway = {"network_id": self.outside}
        routers = [self.cloud.create("router", external_gateway_info=gateway)["id"] for _ in range(3)]
        assert sizes(routers) == [5, GATEWAY_HOSTS, GATEWAY_HOSTS]
        self.l3.delete_router(get_admin_context(), routers.pop(0))
        assert sizes(routers) == [5, GATEWAY_HOSTS]


class TestHostWithoutUplink(Followed):
    hosts = ["host1", "host2"]  # noqa: RUF012

    def test_a_floating_ip_is_active_only_while_a_host_serves_it(self) -> None:
        router = self.add_router()
        id = self.cloud.create("floatingip", floating_network_id=self.outside, port_id=self.machine())["id"]

        def state() -> tuple[str, list[str]]:
            self.told.changed(self.do(self.audit.differing()))
            self.agree()
            assert self.do(self.audit.differing()) == []
            named = [line.partition(" 203.")[0] for line in self.do(unserved_warnings(self.plait))]
            return self.l3.get_floatingip(get_admin_context(), id)["status"], named

        unserved = "DOWN", [f"floatingip {id}: no host serves"]
        assert state() == ("DOWN", [])
        self.do(appear(self.plait, "host1"))
        assert state() == unserved
        self.do(appear(self.plait, "host2", "physnet1"))
        assert state() == ("ACTIVE", [])
        for is_enabled, status in ((False, "DOWN"), (True, "ACTIVE")):
            self.l3.update_router(get_admin_context(), router, {"router": {"admin_state_up": is_enabled}})
            assert state() == (status, [])
        self.do(appear(self.plait, "host2"))
        assert state() == unserved

    def test_a_routers_agents_are_its_gateway_hosts_and_the_first_live_one_is_active(self) -> None:
        admin, router = get_admin_context(), self.add_router()
        with pytest.raises(StoreUnavailable):
            self.l3.list_l3_agents_hosting_router(admin, router)
        self.told.ask = lambda read: self.do(read(self.plait))

        def agents() -> list[dict]:
            return self.l3.list_l3_agents_hosting_router(admin, router)["agents"]

        assert agents() == []
        self.agree()
        first, second = self.do(self.plait.routers.get(router)).gateway.hosts
        self.do(appear(self.plait, second, "physnet1"))
        assert [(each["host"], each["ha_state"]) for each in agents()] == [
            (second, "active"),
            (first, "unknown"),
        ]
        self.do(appear(self.plait, first, "physnet1"))
        listed = [(each["host"], each["ha_state"], each["ha_chassis_priority"]) for each in agents()]
        assert listed == [(first, "active", 2), (second, "standby", 1)]
        (hosted,) = self.l3.list_routers_on_l3_agent(admin, agents()[1]["id"])["routers"]
        assert hosted["id"] == router
        with pytest.raises(Impossible, match="disable its agent"):
            self.l3.remove_router_from_l3_agent(admin, agents()[0]["id"], router)

    def test_an_agent_lists_a_router_of_which_it_serves_only_a_further_gateway(self) -> None:
        admin, router = get_admin_context(), self.add_router()
        self.told.ask = lambda read: self.do(read(self.plait))
        place = {"provider:network_type": "vlan", "provider:physical_network": "physnet2"}
        partner = self.cloud.create("network", **{"router:external": True}, **place)["id"]
        self.add_subnet(partner, "198.51.100")
        for host, uplink in (("host1", "physnet1"), ("host2", "physnet2")):
            self.driver.create_or_update_agent(admin, agent(host, uplink))
        further = {"router": {"external_gateways": [{"network_id": partner}]}}
        self.l3.add_external_gateways(admin, router, further)
        self.agree()
        assert self.do(self.plait.routers.get(router)).gateway.hosts == ("host1",)
        (serving,) = self.driver.get_agents(admin, {"host": ["host2"]})
        hosted = self.l3.list_routers_on_l3_agent(admin, serving["id"])["routers"]
        assert [each["id"] for each in hosted] == [router]

    def test_a_routers_vlan_is_reported_while_a_host_of_its_machines_lacks_the_uplink(self) -> None:
        admin, router = get_admin_context(), self.add_router()

        def warnings(*uplinks: str) -> list[str]:
            self.driver.create_or_update_agent(admin, agent("host1", *uplinks))
            return [line.rpartition(":")[0] for line in unsupported(admin)]

        self.machine()
        assert warnings() == []
        place = {"provider:network_type": "vlan", "provider:physical_network": "physnet1"}
        vlan = self.cloud.create("network", **place)["id"]
        self.l3.add_router_interface(admin, router, {"subnet_id": self.add_subnet(vlan, "10.0.4")})
        assert warnings() == [f"router {router}: its machines on 1 host (host1) don't reach network {vlan}"]
        assert warnings("physnet1") == []

    def test_a_host_that_has_left_the_cluster_gets_no_router(self) -> None:
        admin = get_admin_context()
        self.driver.create_or_update_agent(admin, agent("gone", "physnet1"))
        unmap_removed_hosts(admin, ())
        assert len(read_uplinks(admin)) == 3
        unmap_removed_hosts(admin, self.hosts)
        assert {each.host for each in read_uplinks(admin)} == {*self.hosts}
        self.add_router()
        assert self.agree() == []
