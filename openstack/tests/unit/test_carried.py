"""Neutron's networks and ports, as Plait has them."""

import json

import pytest
from neutron.db.models.securitygroup import SecurityGroupRule
from neutron.plugins.ml2.models import PortBinding, PortBindingLevel
from neutron.tests.unit.plugins.ml2 import test_plugin as ml2
from neutron_lib.db import api as db_api
from neutron_lib.exceptions import DriverCallError
from neutron_lib.plugins import constants as plugins
from neutron_lib.plugins import directory
from oslo_config import cfg

from plait.intent.cluster.host_states import HostState
from plait.model.entities import Host, LiveHost
from plait.model.security.policy import Action, Group, Logged
from plait_neutron.ml2.agents import agent_of, map_segments
from plait_neutron.ml2.zones import offer_zones
from plait_neutron.sync.audit import Audit
from plait_neutron.sync.settler import Settler
from plait_neutron.sync.unsupported import unsupported
from tests.unit.neutron_case import Cloud, WithPlait, agent, with_settler

INSTANCE = "6a1f4f0e-3c53-4b8b-9d0c-1d1a7d3c8f11"


class TestCarried(WithPlait, ml2.Ml2PluginV2TestCase):
    """One server."""

    def get_additional_service_plugins(self) -> dict[str, str]:
        return {"revisions": "revisions", "log": "log", "segments": "segments"}

    def setUp(self) -> None:
        super().setUp()
        self.cloud = Cloud(self)

    @pytest.mark.slow
    def test_a_machine_on_a_vlan(self) -> None:
        vlan = {"provider:network_type": "vlan", "provider:physical_network": "physnet1"}
        network = self.cloud.create("network", name="Office 3", **vlan, **{"provider:segmentation_id": 7})
        self.cloud.create("subnet", network_id=network["id"], ip_version=4, cidr="10.0.0.0/24", name="a/b")
        machine = {"device_owner": "compute:nova", "device_id": INSTANCE, "binding:host_id": "host1"}
        port = self.cloud.create("port", network_id=network["id"], name="web\u00a01", **machine)
        assert port.get("binding:vif_type") == "tap", port

        async def work(settler: Settler) -> None:
            plait, audit = settler.plait, Audit(settler)

            async def settled() -> None:
                assert await settler.settle(await audit.differing()) == {}
                assert await audit.differing() == []

            await settled()
            there = await plait.networks.get("Office 3")
            assert (there.name, there.physical, there.vlan) == (network["id"], "physnet1", 7)
            assert [subnet.title for subnet in await plait.subnets.list()] == ["a/b"]
            before = await plait.ports.get("web 1")
            assert before.mac == port["mac_address"]
            metadata = await plait.metadata.get(before.id)
            assert (metadata.instance, metadata.tenant) == (INSTANCE, "p")
            assert (await plait.ports.get(port["id"])).tenant == "p"

            mac = "fa:16:3e:00:00:99"
            self.cloud.update("port", port["id"], **{"binding:host_id": ""})
            self.cloud.update(
                "port", port["id"], mac_address=mac, admin_state_up=False, device_owner="", device_id=""
            )
            self.cloud.update("port", port["id"], **{"binding:host_id": "host2"})
            await settled()
            after = await plait.ports.get("web 1")
            assert (after.id, after.mac, after.enabled, after.has_metadata) == (before.id, mac, False, False)

        with_settler(self.hosts, work)

    def test_rules_that_plait_can_not_match_are_refused_and_never_allow_more(self) -> None:
        group = self.cloud.create("security_group", name="web")["id"]
        dccp = {"security_group_id": group, "direction": "ingress", "ethertype": "IPv4", "protocol": "dccp"}
        ports = {"port_range_min": 5000, "port_range_max": 5001}
        refused = Cloud(self, may_refuse=True).create("security_group_rule", **dccp, **ports)
        assert "ports of dccp can't be matched" in refused["NeutronError"]["message"]
        old = self.cloud.create("security_group_rule", **dccp)["id"]
        with db_api.CONTEXT_WRITER.using(self.context) as session:
            session.query(SecurityGroupRule).filter_by(id=old).update(ports)  # as from before Plait

        async def work(settler: Settler) -> None:
            assert await settler.settle(await Audit(settler).differing()) == {}
            assert old not in {rule.name for rule in await settler.plait.rules.list(group)}

        with_settler(self.hosts, work)

    def test_a_security_group_leaves_dns_open(self) -> None:
        group = self.cloud.create("security_group", name="web")["id"]

        async def work(settler: Settler) -> None:
            assert await settler.settle(await Audit(settler).differing()) == {}
            stored = await settler.plait.groups.get(group)
            assert (stored.egress, stored.dns_choice) == (Action.DENY, False)
            assert await Audit(settler).differing() == []

        with_settler(self.hosts, work)

    @pytest.mark.slow
    def test_a_security_group_is_logged_as_its_logs_say(self) -> None:
        group = self.cloud.create("security_group", name="web", stateful=False)["id"]

        async def work(settler: Settler) -> None:
            audit = Audit(settler)

            async def found() -> Group:
                assert await settler.settle(await audit.differing()) == {}
                return await settler.plait.groups.get("web")

            assert ((await found()).stateful, (await found()).log) == (False, None)
            accepted = self._log(resource_id=group, event="ACCEPT")
            assert (await found()).log is Logged.ACCEPTED
            self._log(event="DROP")
            assert (await found()).log is Logged.ALL
            directory.get_plugin(plugins.LOG_API).delete_log(self.context, accepted)
            assert (await found()).log is Logged.DROPPED

        with_settler(self.hosts, work)

    @pytest.mark.slow
    def test_availability_zones_are_those_of_hosts(self) -> None:
        live = LiveHost(name="host9", vtep="192.0.2.9")
        there = agent_of(HostState(host=Host(name="host9", labels={"zone": "east"}), live=live))
        plugin = directory.get_plugin()
        plugin.create_or_update_agent(self.context, there)
        offer_zones()
        zones = plugin.get_availability_zones(self.context, filters={"resource": ["network"]})
        assert {zone["name"] for zone in zones} == {"east", "nova"}
        network = self.cloud.create("network", name="net", availability_zone_hints=["east"])
        assert network["availability_zones"] == ["east"]
        refused = Cloud(self, may_refuse=True).create("network", name="net", availability_zone_hints=["west"])
        assert "west" in refused["NeutronError"]["message"]

    @pytest.mark.slow
    def test_a_port_is_logged_by_a_group_that_allows_everything(self) -> None:
        network = self.cloud.create("network", name="net")["id"]
        web = self.cloud.create("security_group", name="web", stateful=False)["id"]
        port = self.cloud.create(
            "port", network_id=network, security_groups=[web], **{"binding:host_id": "host1"}
        )["id"]

        async def work(settler: Settler) -> None:
            plait, audit = settler.plait, Audit(settler)

            async def logged_by() -> list[tuple[bool, Logged | None]]:
                """Return the port's groups besides its security groups: whether stateful, and their log."""
                assert await settler.settle(await audit.differing()) == {}
                groups = [await plait.groups.get(id) for id in (await plait.ports.get(port)).groups]
                others = [each for each in groups if each.name not in (web, other)]
                assert all(each.ingress is each.egress is Action.ALLOW for each in others)
                return [(each.stateful, each.log) for each in others]

            other = ""
            assert await logged_by() == []
            self._log(target_id=port, event="ACCEPT")
            assert await logged_by() == [(False, Logged.ACCEPTED)]
            with_group = self._log(target_id=port, resource_id=web, event="DROP")
            assert await logged_by() == [(False, Logged.ALL)]
            other = self.cloud.create("security_group", name="other")["id"]
            self.cloud.update("port", port, security_groups=[other])
            assert await logged_by() == [(True, Logged.ACCEPTED)], "the port has left the group of one log"
            self.cloud.update("port", port, security_groups=[web])
            plugin = directory.get_plugin(plugins.LOG_API)
            plugin.update_log(self.context, with_group, {"log": {"enabled": False}})
            assert await logged_by() == [(False, Logged.ACCEPTED)]

        with_settler(self.hosts, work)

    @pytest.mark.slow
    def test_a_port_in_16_groups_has_no_log_of_its_own(self) -> None:
        network = self.cloud.create("network", name="net")["id"]
        cfg.CONF.set_override("quota_security_group", -1, "QUOTAS")
        groups = [self.cloud.create("security_group", name=f"g{number}")["id"] for number in range(16)]
        port = self.cloud.create("port", network_id=network, security_groups=groups[1:])["id"]
        self._log(target_id=port)
        self.cloud.update("port", port, security_groups=groups, **{"binding:host_id": "host1"})
        with pytest.raises(DriverCallError) as refused:
            self._log(target_id=port)
        assert "log one of them" in str(refused.value.inner_exceptions[0])

        async def work(settler: Settler) -> None:
            assert await settler.settle(await Audit(settler).differing()) == {}
            assert len((await settler.plait.ports.get(port)).groups) == 16, "filters go before the log"

        with_settler(self.hosts, work)

    def _log(self, **fields: str) -> str:
        log = {"name": "", "event": "ALL", "resource_type": "security_group", "project_id": "p", **fields}
        plugin = directory.get_plugin(plugins.LOG_API)
        return str(plugin.create_log(self.context, {"log": {"enabled": True, **log}})["id"])

    def test_a_binding_to_a_host_without_an_agent_adds_no_host(self) -> None:
        network = self.cloud.create("network", name="net")["id"]
        for host in ("host1", "host1.example.org"):
            self.cloud.create("port", network_id=network, **{"binding:host_id": host})
        with db_api.CONTEXT_WRITER.using(self.context) as session:  # as before ML2 has tried
            session.query(PortBinding).update({"vif_type": "unbound"})

        async def work(settler: Settler) -> None:
            assert await settler.settle(await Audit(settler).differing()) == {}
            assert [port.host for port in await settler.plait.ports.list()] == ["host1"]
            assert {state.host.name for state in await settler.plait.hosts.list()} == set(self.hosts)

        with_settler(self.hosts, work)

    @pytest.mark.slow
    def test_a_machine_behind_a_linux_bridge_is_plugged_in_directly_on_its_next_host(self) -> None:
        network = self.cloud.create("network", name="net")["id"]
        port = self.cloud.create("port", network_id=network, **{"binding:host_id": "host1"})["id"]
        with db_api.CONTEXT_WRITER.using(self.context) as session:  # as ML2/OVS bound it
            hybrid = {"vif_type": "ovs", "vif_details": json.dumps({"ovs_hybrid_plug": True})}
            session.query(PortBinding).filter_by(port_id=port).update(hybrid)
            session.query(PortBindingLevel).filter_by(port_id=port).update({"driver": "openvswitch"})

        async def work(settler: Settler) -> None:
            async def device() -> str | None:
                assert await settler.settle(await Audit(settler).differing()) == {}
                return (await settler.plait.ports.get(port)).device

            assert await device() is None, "the agent finds it by its iface-id, and refuses it"
            moved = self.cloud.update("port", port, **{"binding:host_id": "host2"})
            assert moved["binding:vif_type"] == "tap"
            assert moved["binding:vif_details"]["ovs_hybrid_plug"] is False
            assert await device() == f"tap{port}"[:14]

        with_settler(self.hosts, work)

    @pytest.mark.slow
    def test_a_host_with_an_uplink_serves_a_bare_metal_port(self) -> None:
        vlan = {"provider:network_type": "vlan", "provider:physical_network": "physnet1"}
        rack, tunnel = (self.cloud.create("network", name="net", **kind)["id"] for kind in (vlan, {}))
        metal = {
            "binding:vnic_type": "baremetal",
            "binding:host_id": "node-7",
            "device_owner": "compute:nova",
        }
        port, cut_off = (self.cloud.create("port", network_id=each, **metal)["id"] for each in (rack, tunnel))
        plugin = directory.get_plugin()

        async def work(settler: Settler) -> None:
            audit, hosts = Audit(settler), []
            for _ in self.hosts:
                assert await settler.settle(await audit.differing()) == {}
                assert await audit.differing() == []
                (served,) = await settler.plait.ports.list()
                assert (served.name, served.is_bare_metal, served.device) == (port, True, None)
                assert [ref.id for ref in audit.left_out] == [cut_off]
                hosts.append(served.host)
                (own,) = plugin.get_agents(self.context, {"host": [served.host]})
                plugin.update_agent(self.context, own["id"], {"agent": {"admin_state_up": False}})
            assert sorted(hosts) == self.hosts, "it moves to the next host when its agent is disabled"
            assert await settler.settle(await audit.differing()) == {}
            assert await settler.plait.ports.list() == []
            assert {ref.id for ref in audit.left_out} == {port, cut_off}

        with_settler(self.hosts, work)
        assert unsupported(self.context) == []

    @pytest.mark.slow
    def test_a_port_is_not_bound_where_its_physical_network_does_not_lead(self) -> None:
        flat = {"provider:network_type": "flat", "provider:physical_network": "physnet3"}
        network = self.cloud.create("network", name="far", **flat)["id"]
        port = self.cloud.create("port", network_id=network, **{"binding:host_id": "host1"})
        assert port["binding:vif_type"] == "binding_failed"

    @pytest.mark.slow
    def test_a_network_of_two_racks(self) -> None:
        """Its second segment comes later, a port gets its address with its host, and a tag changes."""
        reached = {"host1": ("physnet1",), "host2": ("physnet2",), "host3": ("physnet1", "physnet2")}
        for host, uplinks in reached.items():
            directory.get_plugin().create_or_update_agent(self.context, agent(host, *uplinks))
        vlan = {"provider:network_type": "vlan", "provider:physical_network": "physnet1"}
        network = self.cloud.create("network", name="racks", **vlan, **{"provider:segmentation_id": 7})["id"]
        place = {"network_type": "vlan", "physical_network": "physnet2", "segmentation_id": 8}
        self.cloud.create("segment", network_id=network, **place)
        map_segments(self.context, reached)
        plugin = directory.get_plugin("segments")
        segments = {each["physical_network"]: each for each in plugin.get_segments(self.context)}
        hosts = {physical: sorted(each["hosts"]) for physical, each in segments.items()}
        assert hosts == {"physnet1": ["host1", "host3"], "physnet2": ["host2", "host3"]}
        for cidr, physical in (("10.1.0.0/24", "physnet1"), ("10.2.0.0/24", "physnet2")):
            in_segment = {"segment_id": segments[physical]["id"]}
            self.cloud.create("subnet", network_id=network, ip_version=4, cidr=cidr, **in_segment)
        port = self.cloud.create("port", network_id=network)
        assert (port["ip_allocation"], port["fixed_ips"]) == ("deferred", [])
        self.cloud.update("port", port["id"], **{"binding:host_id": "host2"})
        # A host with uplinks to both racks uses the first.
        for address, bound_as in (("10.1.0.77", "tap"), ("10.2.0.77", "binding_failed")):
            there = {"fixed_ips": [{"ip_address": address}], "binding:host_id": "host3"}
            assert self.cloud.create("port", network_id=network, **there)["binding:vif_type"] == bound_as

        async def work(settler: Settler) -> None:
            audit = Audit(settler)

            async def places() -> tuple[str, ...]:
                assert await settler.settle(await audit.differing()) == {}
                assert await audit.differing() == []
                return (await settler.plait.networks.get("racks")).segments

            assert await places() == ("physnet1/7", "physnet2/8")
            subnets = {each.prefix: each.physical for each in await settler.plait.subnets.list()}
            assert subnets == {"10.1.0.0/24": "physnet1", "10.2.0.0/24": "physnet2"}
            ips = {each.host: each.ips for each in await settler.plait.ports.list()}
            assert ips == {"host2": (ips["host2"][0],), "host3": ("10.1.0.77",)}
            assert ips["host2"][0].startswith("10.2.0.")

        with_settler(self.hosts, work)

    @pytest.mark.slow
    def test_a_vlan_gets_another_tag(self) -> None:
        vlan = {"provider:network_type": "vlan", "provider:physical_network": "physnet1"}
        network = self.cloud.create("network", name="office", **vlan, **{"provider:segmentation_id": 7})["id"]
        (segment,) = directory.get_plugin("segments").get_segments(self.context)
        self.cloud.create(
            "subnet", network_id=network, ip_version=4, cidr="10.0.0.0/24", segment_id=segment["id"]
        )

        async def work(settler: Settler) -> None:
            audit = Audit(settler)
            assert await settler.settle(await audit.differing()) == {}
            before = await settler.plait.networks.get("office")
            self.cloud.update("network", network, **{"provider:segmentation_id": 8})
            assert await settler.settle(await audit.differing()) == {}
            after = await settler.plait.networks.get("office")
            assert (before.id, before.vlan) == (after.id, 7)
            assert after.vlan == 8

        with_settler(self.hosts, work)

    @pytest.mark.slow
    def test_impossible_networks_are_refused_with_a_way_out(self) -> None:
        vlan = {"provider:network_type": "vlan", "provider:physical_network": "physnet1"}
        network = self.cloud.create("network", name="office", **vlan)["id"]
        subnet = {"ip_version": 4, "cidr": "10.0.0.0/24"}
        cloud = Cloud(self, may_refuse=True)
        segment = {"network_type": "vlan", "physical_network": "physnet1", "segmentation_id": 88}
        wan, tunnels = {"router:external": True}, {"provider:network_type": "vxlan"}
        outside = cloud.create("network", name="wan", **vlan, **wan)["id"]
        segments = directory.get_plugin("segments").get_segments(self.context)
        of = {each["network_id"]: each["id"] for each in segments}
        self.cloud.create("subnet", network_id=network, **subnet, segment_id=of[network])
        for answer, reason in (
            (cloud.create("network", name="wan", **wan), "choose flat or vlan"),
            (cloud.create("network", segments=[vlan, tunnels]), "in tunnels to others"),
            (cloud.create("network", segments=[vlan, vlan]), "'physnet1' has two of them"),
            (cloud.create("segment", network_id=network, **segment), "'physnet1' has two of them"),
            (cloud.create("subnet", network_id=outside, **subnet, segment_id=of[outside]), "in one segment"),
            (cloud.update("network", network, **wan), "in one segment alone"),
        ):
            assert reason in answer["NeutronError"]["message"]
