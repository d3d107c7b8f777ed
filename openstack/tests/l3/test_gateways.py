"""Further gateways of a router, and floating IPs behind a second router, follow Neutron's events."""

from typing import Any

import pytest
from neutron_lib.context import get_admin_context

from plait.model.routing.routers import StaticRoute
from plait.store.memory import MemoryStore
from plait_neutron.sync.problems import Problems
from tests.l3.followed import Followed
from tests.unit.neutron_case import appear


@pytest.mark.slow
class TestGateways(Followed):
    def gateways(self, action: str, router: str, *networks: str) -> None:
        body = {"router": {"external_gateways": [{"network_id": each} for each in networks]}}
        getattr(self.l3, f"{action}_external_gateways")(get_admin_context(), router, body)

    def route(self, router: str, **hops: str) -> None:
        routes = [{"destination": to, "nexthop": hop} for to, hop in hops.items()]
        self.cloud.update("router", router, routes=routes)

    def routes_in_plait(self) -> list[list[str]]:
        """Return the routes of each router, those of Neutron's own first."""

        def text(route: StaticRoute) -> str:
            return " ".join((route.destination, *(route.next_hops or ["peer"])))

        assert self.agree() == []
        routers = sorted(self.do(self.plait.routers.list()), key=lambda each: each.name.startswith("gateway"))
        return [sorted(map(text, each.routes)) for each in routers]

    def test_a_further_gateway_takes_its_prefixes_and_routes_and_becomes_the_first(self) -> None:
        place: dict[str, Any] = {"provider:network_type": "vlan", "provider:physical_network": "physnet2"}
        partner = self.cloud.create("network", name="partner", **{"router:external": True}, **place)["id"]
        self.add_subnet(partner, "198.51.100")
        self.do(appear(self.plait, "host1", "physnet2"))
        router = self.add_router()
        self.gateways("add", router, partner)
        assert self.routes_in_plait() == [["198.51.100.0/24 peer"], []]
        self.route(router, **{"172.16.0.0/12": "198.51.100.1", "10.9.0.0/16": "10.0.0.9"})
        floating = self.cloud.create("floatingip", floating_network_id=partner, port_id=self.machine())["id"]
        wanted = [
            ["10.9.0.0/16 10.0.0.9", "172.16.0.0/12 peer", "198.51.100.0/24 peer"],
            ["10.9.0.0/16 peer", "172.16.0.0/12 198.51.100.1"],
        ]
        assert self.routes_in_plait() == wanted
        assert self.l3.get_floatingip(get_admin_context(), floating)["status"] == "ACTIVE"
        overlapping = self.add_subnet(self.cloud.create("network", name="same")["id"], "198.51.100")
        with pytest.raises(Exception, match="overlaps"):
            self.l3.add_router_interface(get_admin_context(), router, {"subnet_id": overlapping})

        self.store = MemoryStore()
        self.problems = Problems(self.store, "openstack")
        self.follow_registered_kinds()
        for host in self.hosts:
            self.do(self.plait.hosts.create(host))
        assert self.do(self.audit.settle(self.do(self.audit.differing()))) == {}
        assert self.routes_in_plait() == wanted

        self.cloud.delete("floatingip", floating)
        self.gateways("remove", router, self.outside)
        assert self.routes_in_plait() == [["10.9.0.0/16 10.0.0.9", "172.16.0.0/12 198.51.100.1"]]
        self.route(router)  # Neutron adds no gateway on another network while a route uses the first one.
        self.gateways("add", router, self.outside, self.outside)
        assert len(self.routes_in_plait()) == 3
        self.l3.remove_router_interface(get_admin_context(), router, {"subnet_id": self.subnet_id})
        self.cloud.delete("router", router)
        assert self.routes_in_plait() == []

    def test_a_floating_ip_behind_a_second_router_waits_for_the_routes_of_both(self) -> None:
        admin, outer, inner = (
            get_admin_context(),
            self.add_router(),
            self.cloud.create("router", name="in")["id"],
        )
        deep = self.cloud.create("network", name="deep")["id"]
        self.l3.add_router_interface(admin, inner, {"subnet_id": self.add_subnet(deep, "10.3.0")})
        link = self.cloud.create("port", network_id=self.inside, fixed_ips=[{"ip_address": "10.0.0.99"}])
        self.l3.add_router_interface(admin, inner, {"port_id": link["id"]})
        fields = {"floating_network_id": self.outside, "port_id": self.machine(network_id=deep)}
        floating = self.cloud.create("floatingip", router_id=outer, **fields)["id"]

        self.do(appear(self.plait, "host1", "physnet1"))

        def state() -> tuple[int, str]:
            return len(self.agree()), self.l3.get_floatingip(admin, floating)["status"]

        assert state() == (1, "DOWN")
        self.route(outer, **{"10.3.0.0/24": "10.0.0.99"})
        assert state() == (1, "DOWN")
        self.route(inner, **{"0.0.0.0/0": "10.0.0.1"})
        assert state() == (0, "ACTIVE")
        self.route(outer)
        assert state() == (1, "DOWN")
