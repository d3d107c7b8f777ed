"""Requests that Neutron accepts by itself, and that conflict in Plait with another thing."""

import asyncio
from typing import Any
from unittest.mock import patch

import pytest
from neutron_lib.context import get_admin_context
from neutron_lib.exceptions import NeutronException
from neutron_lib.plugins import constants as plugins
from neutron_lib.plugins import directory

from plait.diagnose.problems import reported_problems
from plait.intent import PortSpec
from plait.intent.external.snat_addresses import claim_exit
from plait_neutron.sync import queue
from plait_neutron.sync.kind import Ref
from plait_neutron.sync.worker import Worker
from tests.l3.followed import Followed
from tests.unit.neutron_case import Cloud

VIRTUAL = "10.0.0.50"


def routes(*asked: tuple[str, str]) -> list[dict[str, str]]:
    return [{"destination": destination, "nexthop": hop} for destination, hop in asked]


class TestConflicts(Followed):
    @pytest.mark.slow
    def test_a_pair_is_left_out_while_another_port_has_its_address(self) -> None:
        sharing = self.machine(pairs=[VIRTUAL, "10.0.0.51"])
        self.agree()
        owner = self.machine(VIRTUAL)
        closed = self.cloud.create("security_group", name="closed")["id"]
        self.cloud.update("port", sharing, security_groups=[closed], admin_state_up=False)
        (warning,) = self.agree()
        assert f"{VIRTUAL} is left out, because that belongs to port {owner}" in warning
        port = self.in_plait(sharing)
        assert (port.enabled, port.shared_ips) == (False, ("10.0.0.51",))
        assert port.groups == (self.do(self.plait.groups.get(closed)).id,)
        assert self.in_plait(owner).ips == (VIRTUAL,)
        self.cloud.delete("port", owner)
        assert self.agree() == []
        assert self.in_plait(sharing).shared_ips == (VIRTUAL, "10.0.0.51")

    @pytest.mark.slow
    def test_a_machine_has_the_gateway_address_until_a_router_takes_it(self) -> None:
        firewall = self.machine(pairs=["10.0.0.1"])
        assert self.agree() == []
        subnet = self.do(self.plait.subnets.get(self.subnet_id))
        assert (subnet.port_gateway, subnet.routes) == ("10.0.0.1", ())
        assert self.in_plait(firewall).shared_ips == ("10.0.0.1",)
        self.add_router()
        assert len(self.agree()) == 1
        subnet = self.do(self.plait.subnets.get(self.subnet_id))
        assert (subnet.gateway, subnet.has_gateway_port) == ("10.0.0.1", False)

    def test_a_port_closes_although_plait_refuses_its_new_address(self) -> None:
        router, port = self.add_router(), self.machine(pairs=["10.0.0.51"])
        self.agree()
        self.do(self.plait.ports.create(PortSpec(network=self.inside, name="by-hand", addresses=(VIRTUAL,))))
        self.do(self.plait.routers.create("by-hand"))
        self.do(self.plait.gateways.set("by-hand", self.outside, hosts=["host1"], addresses=["203.0.113.9"]))
        closed = self.cloud.create("security_group", name="closed")["id"]
        closing = {"security_groups": [closed], "admin_state_up": False, "allowed_address_pairs": []}
        self.cloud.update("port", port, fixed_ips=[{"ip_address": VIRTUAL}], **closing)
        way_out = {"network_id": self.outside, "external_fixed_ips": [{"ip_address": "203.0.113.9"}]}
        self.cloud.update("router", router, external_gateway_info=way_out, admin_state_up=False)
        assert self.follow().keys() == {Ref("port", port), Ref("router", router)}
        now, group = self.in_plait(port), self.do(self.plait.groups.get(closed))
        assert (now.enabled, now.groups, now.address_pairs) == (False, (group.id,), ())
        assert not self.do(self.plait.routers.get(router)).enabled

    @pytest.mark.slow
    def test_a_lasting_refusal_is_reported_until_it_ends(self) -> None:
        self.agree()
        self.do(self.plait.ports.create(PortSpec(network=self.inside, name="by-hand", addresses=(VIRTUAL,))))
        port, worker = self.machine(VIRTUAL), Worker()
        worker.kinds = self.told.kinds

        async def watch() -> None:
            running = asyncio.create_task(worker.run(self.store, self.settler.neutron))
            async with asyncio.timeout(60):
                while not (notes := await self.problems.read()):  # noqa: ASYNC110
                    await asyncio.sleep(0.01)
                note = notes[Ref("port", port)]
                assert not note.is_warning
                assert "by-hand" in note.text
                assert [each.name for each in await reported_problems(self.store)] == [f"port {port}"]
                await self.plait.ports.delete("by-hand")
                while await self.problems.read():  # noqa: ASYNC110
                    await asyncio.sleep(0.01)
            running.cancel()
            await asyncio.wait([running])

        with patch.object(queue, "FIRST_RETRY_S", 0.001):
            self.do(watch())
        assert self.in_plait(port).ips == (VIRTUAL,)
        assert [each.name for each in self.do(reported_problems(self.store))] == ["servers"]

    @pytest.mark.slow
    def test_ports_get_and_lose_addresses_with_a_subnet_of_slaac(self) -> None:
        port, slaac = self.machine(VIRTUAL), {"ipv6_ra_mode": "slaac", "ipv6_address_mode": "slaac"}
        self.agree()
        subnet = self.cloud.create("subnet", network_id=self.inside, ip_version=6, cidr="fd00::/64", **slaac)
        self.agree()
        assert len(self.in_plait(port).ips) == 2
        self.cloud.delete("subnet", subnet["id"])
        self.agree()
        assert self.in_plait(port).ips == (VIRTUAL,)

    @pytest.mark.slow
    def test_a_rule_goes_with_its_remote_group(self) -> None:
        own, remote = (self.cloud.create("security_group", name=name)["id"] for name in ("own", "remote"))
        rule = {"security_group_id": own, "direction": "ingress", "remote_group_id": remote}
        self.cloud.create("security_group_rule", **rule)
        self.agree()
        assert len(self.do(self.plait.rules.list(own))) == 1
        self.cloud.delete("security_group", remote)
        self.agree()
        assert self.do(self.plait.rules.list(own)) == []

    @pytest.mark.slow
    def test_requests_that_plait_can_not_follow_are_refused(self) -> None:
        router, cloud = self.add_router(), Cloud(self, may_refuse=True)

        def refused(answer: dict[str, Any], says: str) -> None:
            assert says in answer["NeutronError"]["message"]

        two = routes(("198.51.100.0/24", "203.0.113.1"), ("198.51.100.0/24", "203.0.113.2"))
        refused(cloud.update("router", router, routes=two), "can't share the load")
        refused(
            cloud.update("router", router, routes=routes(("fd00::/64", "10.0.0.9"))), "different IP versions"
        )
        assert self.l3.get_router(get_admin_context(), router)["routes"] == []
        refused(cloud.create("subnet", network_id=self.outside, ip_version=4, cidr="10.0.0.0/16"), "overlaps")
        at_gateway = {"fixed_ips": [{"ip_address": "203.0.113.1"}], "binding:host_id": "host1"}
        refused(cloud.create("port", network_id=self.outside, **at_gateway), "gateway of an external")
        self.machine("203.0.113.9", network_id=self.outside)
        refused(cloud.update("subnet", self.external, gateway_ip="203.0.113.9"), "choose another gateway")
        self.add_subnet(self.outside, "10.0.1")
        subnet = {"subnet_id": self.add_subnet(self.inside, "10.0.1")}
        with pytest.raises(NeutronException, match="overlaps"):
            self.l3.add_router_interface(get_admin_context(), router, subnet)
        assert self.agree() == []

    def test_a_route_to_the_routers_own_subnet_is_accepted_with_a_warning(self) -> None:
        self.cloud.update("router", self.add_router(), routes=routes(("10.0.0.0/24", "10.0.0.9")))
        (warning,) = self.agree()
        assert "on 10.0.0.0/24 itself" in warning

    @pytest.mark.slow
    def test_a_route_is_left_out_once_the_router_is_on_its_destination(self) -> None:
        router = self.add_router()
        self.cloud.update("router", router, routes=routes(("10.0.1.0/24", "10.0.0.9")))
        self.agree()
        subnet = {"subnet_id": self.add_subnet(self.inside, "10.0.1")}
        self.l3.add_router_interface(get_admin_context(), router, subnet)
        self.cloud.update("router", router, admin_state_up=False)
        (warning,) = self.agree()
        assert warning.startswith("the route to 10.0.1.0/24 by 10.0.0.9 is left out")
        assert not self.do(self.plait.routers.get(router)).enabled

    @pytest.mark.slow
    def test_floating_ips_and_forwardings_follow_the_holders_of_a_virtual_address(self) -> None:
        self.add_router()
        at = {"floating_network_id": self.outside}
        whole = self.cloud.create("floatingip", port_id=self.machine(VIRTUAL, host=""), **at)["id"]
        forwarding = {"protocol": "tcp", "external_port": 80, "internal_port": 80}
        forwarding |= {
            "internal_port_id": self.machine("10.0.0.51", host=""),
            "internal_ip_address": "10.0.0.51",
        }
        directory.get_plugin(plugins.PORTFORWARDING).create_floatingip_port_forwarding(
            get_admin_context(), self.cloud.create("floatingip", **at)["id"], {"port_forwarding": forwarding}
        )
        self.agree()

        def leads_to(holder: str) -> None:
            assert self.agree() == []
            (published,) = self.do(self.plait.published.list())
            floating = self.do(self.plait.floating.get(whole))
            assert (published.inside, published.is_shared, floating.inside) == (("10.0.0.51",), True, VIRTUAL)
            assert published.port == floating.port == self.in_plait(holder).id

        first, second, third = (self.machine(pairs=[VIRTUAL, "10.0.0.51/32"]) for _ in range(3))
        leads_to(first)
        self.cloud.delete("port", first)
        leads_to(second)
        self.cloud.update("port", second, allowed_address_pairs=[])
        leads_to(third)

    def test_a_refused_association_of_a_floating_ip_leaves_nothing_behind(self) -> None:
        """Neutron refuses it after its UPDATE, and reads a trunk's parent in a second session before that."""
        self.add_router()
        forwarded, other = self.machine(VIRTUAL), self.machine()
        subport = {"port_id": self.machine(host=""), "segmentation_type": "vlan", "segmentation_id": 7}
        trunk = {"port_id": other, "project_id": "p", "sub_ports": [subport]}
        directory.get_plugin("trunk").create_trunk(get_admin_context(), {"trunk": trunk})
        floating = self.cloud.create("floatingip", floating_network_id=self.outside)["id"]
        forwarding = {"protocol": "tcp", "external_port": 80, "internal_port": 80}
        forwarding |= {"internal_port_id": forwarded, "internal_ip_address": VIRTUAL}
        directory.get_plugin(plugins.PORTFORWARDING).create_floatingip_port_forwarding(
            get_admin_context(), floating, {"port_forwarding": forwarding}
        )
        self.agree()
        answer = Cloud(self, may_refuse=True).update("floatingip", floating, port_id=other)
        assert answer["NeutronError"]["type"] == "FipInUseByPortForwarding"
        assert self.l3.get_floatingip(get_admin_context(), floating)["port_id"] is None
        assert self.agree() == []

    def test_hosts_take_no_address_of_an_external_network(self) -> None:
        self.cloud.create("subnet", network_id=self.outside, ip_version=6, cidr="2001:db8:ffff::/64")
        self.agree()
        network = self.do(self.plait.networks.get(self.outside))
        claimed = self.do(claim_exit(self.store, "host1", network.id, versions=(6,)))
        assert (claimed.exit and claimed.exit.addresses, claimed.problem) == ((), "")
