"""Routers in Plait have what Neutron's API shows of them."""

import asyncio
from itertools import cycle
from typing import Any, ClassVar
from unittest.mock import patch

import pytest
from neutron.db.models.l3_attrs import RouterExtraAttributes
from neutron.tests.unit.plugins.ml2 import test_plugin as ml2
from neutron_lib.db import api as db_api
from neutron_lib.exceptions.l3 import RouterInterfaceAttachmentConflict
from neutron_lib.plugins import constants as plugins
from neutron_lib.plugins import directory

from plait.intent import Intent
from plait.model.networks.qos import Qos
from plait.model.routing.external import RouterGateway
from plait.store import keys
from plait.store.memory import MemoryStore
from plait_neutron import sync
from plait_neutron.l3 import gateway_hosts
from plait_neutron.l3.gateway_hosts import follow_uplinks
from plait_neutron.sync import Impossible
from plait_neutron.sync.audit import Audit
from plait_neutron.sync.kind import Ref
from plait_neutron.sync.neutron import Neutron
from plait_neutron.sync.settler import Settler
from tests.l3.followed import Told
from tests.unit.neutron_case import Cloud, WithPlait, appear, with_settler
from tests.unit.test_histories import Inline


class TestRouters(WithPlait, ml2.Ml2PluginV2TestCase):
    """A network behind a router whose external network is a VLAN."""

    extensions: ClassVar = ["port_security", "qos"]
    l3_plugin = "plait_neutron.l3.plugin.PlaitRouterPlugin"

    def get_additional_service_plugins(self) -> dict[str, str]:
        forwarding = "plait_neutron.l3.port_forwarding_plugin.PlaitPortForwardingPlugin"
        return {"revisions": "revisions", "qos": "qos", "segments": "segments", "forwarding": forwarding}

    def setUp(self) -> None:
        super().setUp()
        self.cloud = cloud = Cloud(self)
        place = {"provider:network_type": "vlan", "provider:physical_network": "physnet1"}
        outside = cloud.create("network", name="outside", **{"router:external": True}, **place)["id"]
        cloud.create("subnet", network_id=outside, ip_version=4, cidr="203.0.113.0/24", enable_dhcp=False)
        inside = cloud.create("network", name="inside")["id"]
        self.inside, self.outside = inside, outside
        self.subnet = cloud.create("subnet", network_id=inside, ip_version=4, cidr="10.0.0.0/24")["id"]
        way_out = {"network_id": outside}
        self.router = cloud.create("router", name="edge", external_gateway_info=way_out)["id"]
        self._interface("add")

    @pytest.mark.slow
    def test_addresses_and_macs_are_those_that_the_api_shows(self) -> None:
        async def work(settler: Settler) -> None:
            audit = Audit(settler)
            assert await settler.settle(await audit.differing()) == {}
            assert await audit.differing() == []
            state = await settler.plait.routers.state(self.router)
            inside = self._port("network:router_interface")
            assert [(each.address, each.mac) for each in state.interfaces] == [
                (inside["fixed_ips"][0]["ip_address"], inside["mac_address"])
            ]
            way_out, outside = state.router.gateway, self._port("network:router_gateway")
            assert way_out is not None
            assert [each.address for each in way_out.addresses] == [outside["fixed_ips"][0]["ip_address"]]
            assert way_out.mac == outside["mac_address"]
            assert state.router.title == "edge"
            assert {inside["status"], outside["status"]} == {"ACTIVE"}

            self._interface("remove")
            self.cloud.update("router", self.router, admin_state_up=False)
            self._interface("add")
            assert await settler.settle(await audit.differing()) == {}
            assert self._port("network:router_interface")["status"] == "ACTIVE"

            self._interface("remove")
            self.cloud.update("router", self.router, external_gateway_info={})
            assert await settler.settle(await audit.differing()) == {}
            state = await settler.plait.routers.state(self.router)
            assert (state.interfaces, state.router.gateway, state.router.enabled) == ((), None, False)

        with_settler(self.hosts, work)

    @pytest.mark.slow
    def test_each_router_is_distributed_and_highly_available(self) -> None:
        both = {"distributed": True, "ha": True}
        with db_api.CONTEXT_WRITER.using(self.context) as session:
            session.query(RouterExtraAttributes).update({"distributed": False, "ha": False})  # before Plait
        asked = self.cloud.create("router", name="asked", **both)
        for router in (asked, self.cloud.update("router", self.router, **both)):
            assert {name: router[name] for name in both} == both
        cloud = Cloud(self, may_refuse=True)
        for attribute in both:
            for answer in (
                cloud.create("router", name="less", **{attribute: False}),
                cloud.update("router", self.router, **{attribute: False}),
            ):
                assert f"leave out '{attribute}'" in answer["NeutronError"]["message"]

    @pytest.mark.slow
    def test_gateway_hosts_are_those_with_an_uplink_whose_agents_are_enabled(self) -> None:
        async def work(settler: Settler) -> None:
            async def way_out() -> RouterGateway:
                assert await settler.settle(await audit.differing()) == {}
                gateway = (await settler.plait.routers.get(self.router)).gateway
                assert gateway is not None
                return gateway

            audit = Audit(settler)
            first, *others = (await way_out()).hosts
            assert {first, *others} == {*self.hosts}
            self._enable(first, is_enabled=False)
            assert (await way_out()).hosts[: len(others)] == tuple(others)
            for host in self.hosts:
                self._enable(host, is_enabled=False)
            none = await way_out()
            assert (none.hosts, none.addresses, none.snat) == ((), (), False)

        with_settler(self.hosts, work)

    @pytest.mark.slow
    def test_a_gateway_changes_in_place_with_its_hosts_and_its_snat(self) -> None:
        async def work(settler: Settler) -> None:
            async def way_out() -> RouterGateway:
                assert await settler.settle(await audit.differing()) == {}
                assert await audit.differing() == []
                gateway = (await settler.plait.routers.get(self.router)).gateway
                assert gateway is not None
                return gateway

            async def since() -> int:
                """Return the revision at which the router's claim of its address was written."""
                key = keys.address(before.addresses[0].subnet, before.addresses[0].address)
                return (await settler.plait.store.get([key])).items[key].revision

            audit = Audit(settler)
            before = await way_out()
            claimed = await since()
            self._enable(before.hosts[-1], is_enabled=False)
            assert before.hosts[-1] not in (await way_out()).hosts
            without_snat = {"network_id": self.outside, "enable_snat": False}
            self.cloud.update("router", self.router, external_gateway_info=without_snat)
            after = await way_out()
            assert all(map(after.is_routed, ("10.0.0.0/24", "fd00::/64", "2001:db8::/64")))
            assert (after.addresses, after.mac, await since()) == (before.addresses, before.mac, claimed)

        with_settler(self.hosts, work)

    @pytest.mark.slow
    def test_routers_that_lead_out_are_settled_when_an_agent_is_disabled_or_enabled(self) -> None:
        assert sync.worker.duties["follow_uplinks"] is follow_uplinks
        told = Told()

        async def run() -> None:
            # A second thread would share the one connection to SQLite.
            following = asyncio.create_task(follow_uplinks(Intent(MemoryStore()), Neutron(Inline())))
            async with asyncio.timeout(60):
                for is_enabled in cycle((False, True)):
                    self._enable("host1", is_enabled=is_enabled)
                    await asyncio.sleep(0.2)  # what came before its first look is no change
                    if told.refs:
                        break
            following.cancel()
            await asyncio.wait([following])

        with patch.object(gateway_hosts, "LOOK_AGAIN_S", 0.05), patch.object(sync, "worker", told):
            asyncio.run(run())
        assert set(told.refs) == {Ref("router", self.router)}

    def test_floating_addresses_lead_to_a_machine_once_it_is_plugged_in(self) -> None:
        machine = self.cloud.create("port", network_id=self.inside, device_owner="compute:nova")
        address, at = machine["fixed_ips"][0]["ip_address"], {"floating_network_id": self.outside}
        whole = self.cloud.create("floatingip", port_id=machine["id"], **at)
        other = self.cloud.create("port", network_id=self.inside, device_owner="compute:nova")["id"]
        shared = self.cloud.create("floatingip", **at)
        self._forward(shared["id"], other, external_port=8080, internal_port=80)

        async def work(settler: Settler) -> None:
            plait, audit = settler.plait, Audit(settler)

            async def settled() -> None:
                assert await settler.settle(await audit.differing()) == {}
                assert await audit.differing() == []

            await settled()
            assert [each.port for each in await plait.floating.list()] == [None, None]
            ports = directory.get_plugin().get_ports(
                self.context, filters={"device_owner": ["network:floatingip"]}
            )
            macs = {port["mac_address"] for port in ports}
            assert {each.mac for each in await plait.floating.list()} == macs
            for host in self.hosts:
                await appear(plait, host, "physnet1")
            for port in (machine["id"], other):
                self.cloud.update("port", port, **{"binding:host_id": "host1"})
            await settled()
            assert (await plait.floating.get(whole["floating_ip_address"])).inside == address
            (published,) = await plait.published.list()
            assert (published.number, published.target_port) == (8080, 80)
            assert published.port == (await plait.ports.get(other)).id
            statuses = directory.get_plugin(plugins.L3).get_floatingips(self.context, fields=["status"])
            assert [each["status"] for each in statuses] == ["ACTIVE", "ACTIVE"]

        with_settler(self.hosts, work)

    @pytest.mark.slow
    def test_a_range_is_forwarded_number_by_number(self) -> None:
        at = {"binding:host_id": "host1"}
        machine = self.cloud.create("port", network_id=self.inside, device_owner="compute:nova", **at)
        floating = self.cloud.create("floatingip", floating_network_id=self.outside)["id"]
        for outside, inside in (("8000:8029", "9000:9029"), ("100:101", "80:80")):
            self._forward(
                floating,
                machine["id"],
                internal_ip_address=machine["fixed_ips"][0]["ip_address"],
                external_port_range=outside,
                internal_port_range=inside,
            )

        async def work(settler: Settler) -> None:
            audit, published = Audit(settler), settler.plait.published

            async def numbers() -> list[tuple[int, int]]:
                assert await settler.settle(await audit.differing()) == {}
                assert await audit.differing() == []
                return [(each.number, each.target_port) for each in await published.list()]

            forwarded = [(100, 80), (101, 80), *((8000 + step, 9000 + step) for step in range(30))]
            assert await numbers() == forwarded
            await published.unpublish("8007/tcp")
            assert await numbers() == forwarded, "the missing number is back"
            plugin = directory.get_plugin(plugins.PORTFORWARDING)
            for forwarding in plugin.get_floatingip_port_forwardings(self.context, floating):
                if forwarding["external_port_range"] == "8000:8029":
                    shorter = {"external_port_range": "8000:8001", "internal_port_range": "9000:9001"}
                    plugin.update_floatingip_port_forwarding(
                        self.context, forwarding["id"], floating, {"port_forwarding": shorter}
                    )
                else:
                    plugin.delete_floatingip_port_forwarding(self.context, forwarding["id"], floating)
            assert await numbers() == [(8000, 9000), (8001, 9001)]

        with_settler(self.hosts, work)

    @pytest.mark.slow
    def test_a_floating_address_has_its_own_limits_or_those_of_its_network(self) -> None:
        policies = {rate: self.cloud.create("policy", name=f"{rate} kbit/s")["id"] for rate in (1000, 2000)}
        for rate, policy in policies.items():
            rule = {"bandwidth_limit_rule": {"max_kbps": rate, "max_burst_kbps": 0, "direction": "ingress"}}
            directory.get_plugin(plugins.QOS).create_policy_bandwidth_limit_rule(self.context, policy, rule)
        self.cloud.update("network", self.outside, qos_policy_id=policies[1000])
        floating = self.cloud.create("floatingip", floating_network_id=self.outside)

        async def work(settler: Settler) -> None:
            audit = Audit(settler)

            async def limits() -> Qos | None:
                assert await settler.settle(await audit.differing()) == {}
                return (await settler.plait.floating.get(floating["id"])).qos

            assert await limits() == Qos(ingress_kbit_s=1000)
            self.cloud.update("floatingip", floating["id"], qos_policy_id=policies[2000])
            assert await limits() == Qos(ingress_kbit_s=2000)

        with_settler(self.hosts, work)

    @pytest.mark.slow
    def test_port_forwardings_that_plait_can_not_do_are_refused(self) -> None:
        with pytest.raises(Impossible, match="choose tcp or udp"):
            self._forward("some", "port", protocol="sctp", external_port=1, internal_port=1)

    def _forward(self, floating: str, port: str, **fields: Any) -> None:
        request = {"protocol": "tcp", "internal_port_id": port, **fields}
        plugin = directory.get_plugin(plugins.PORTFORWARDING)
        plugin.create_floatingip_port_forwarding(self.context, floating, {"port_forwarding": request})

    @pytest.mark.slow
    def test_a_router_is_on_no_subnet_in_one_segment_alone(self) -> None:
        place = {"provider:network_type": "vlan", "provider:physical_network": "physnet2"}
        network = self.cloud.create("network", name="racks", **place)["id"]
        (segment,) = directory.get_plugin("segments").get_segments(self.context, {"network_id": [network]})
        there = {"network_id": network, "ip_version": 4}
        cloud = Cloud(self, may_refuse=True)
        before = self.subnet
        self.subnet = cloud.create("subnet", cidr="10.9.0.0/24", **there)["id"]
        self._interface("add")
        refused = cloud.update("subnet", self.subnet, segment_id=segment["id"])
        assert "routers are on every host" in refused["NeutronError"]["message"]
        self._interface("remove")
        assert cloud.update("subnet", self.subnet, segment_id=segment["id"])["segment_id"] == segment["id"]
        with pytest.raises(RouterInterfaceAttachmentConflict, match="routers are on every host"):
            self._interface("add")
        self.subnet = before

    def _port(self, owner: str) -> dict[str, Any]:
        (port,) = directory.get_plugin().get_ports(self.context, filters={"device_owner": [owner]})
        return dict(port)

    def _enable(self, host: str, *, is_enabled: bool) -> None:
        plugin = directory.get_plugin()
        (agent,) = plugin.get_agents(self.context, filters={"host": [host]})
        plugin.update_agent(self.context, agent["id"], {"agent": {"admin_state_up": is_enabled}})

    def _interface(self, action: str) -> None:
        act = getattr(directory.get_plugin(plugins.L3), f"{action}_router_interface")
        act(self.context, self.router, {"subnet_id": self.subnet})
