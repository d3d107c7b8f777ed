"""Hierarchical port binding. host1 is in the rack physnet1, host2 and host3 in physnet2, and host in none."""

from typing import ClassVar
from unittest.mock import patch

import pytest
from neutron.db import segments_db
from neutron_lib.context import get_admin_context
from neutron_lib.plugins import directory
from rack_switches import RACKS

from plait_neutron.kinds.racks import is_anchor
from plait_neutron.ml2 import anchors
from plait_neutron.sync.audit import Audit
from plait_neutron.sync.settler import Settler
from tests.l3 import followed
from tests.unit.neutron_case import agent, with_settler

pytestmark = pytest.mark.slow


class TestRacks(followed.Followed):
    _mechanism_drivers: ClassVar = ["rack-switches", "plait"]

    def setUp(self) -> None:
        super().setUp()
        self.core = directory.get_plugin()
        for host in self.hosts:
            self.core.create_or_update_agent(get_admin_context(), agent(host, RACKS.get(host, "other")))

    def racks_of(self, network: str) -> list[str]:
        """Return the racks that Plait has a network in, whose VLANs must be all that Neutron allocates."""
        anchors.reconcile(get_admin_context())
        assert self.agree() == []
        allocated = segments_db.get_network_segments(get_admin_context(), network, filter_dynamic=True)
        vlans = sorted("{physical_network}/{segmentation_id}".format(**segment) for segment in allocated)
        assert list(self.do(self.plait.networks.get(network)).segments) == vlans
        return [vlan.partition("/")[0] for vlan in vlans]

    def anchored(self, network: str) -> list[str]:
        ports = self.core.get_ports(get_admin_context(), {"network_id": [network]})
        return sorted(port["binding:host_id"] for port in ports if is_anchor(port))

    def vif_type(self, port: str) -> str:
        return self.core.get_port(get_admin_context(), port)["binding:vif_type"]

    def routed_network(self) -> str:
        network, router = self.cloud.create("network")["id"], self.cloud.create("router")["id"]
        for subnet in (self.subnet_id, self.add_subnet(network, "10.0.1")):
            self.l3.add_router_interface(get_admin_context(), router, {"subnet_id": subnet})
        return network

    def test_a_rack_has_a_vlan_from_its_first_port_to_its_last(self) -> None:
        assert self.racks_of(self.inside) == []
        before = self.do(self.plait.networks.get(self.inside))
        one, two, three = (self.machine(host=host) for host in ("host1", "host2", "host3"))
        self.cloud.delete("port", three)
        assert self.racks_of(self.inside) == ["physnet1", "physnet2"]
        self.cloud.update("port", one, **{"binding:host_id": ""})
        assert self.racks_of(self.inside) == ["physnet2"]

        async def vni_in_a_new_store(settler: Settler) -> int:
            assert not await settler.settle(await Audit(settler).differing())
            return (await settler.plait.networks.get(self.inside)).vni

        assert with_settler(self.hosts, vni_in_a_new_store) == before.vni
        self.cloud.delete("port", two)
        assert self.racks_of(self.inside) == []
        assert self.do(self.plait.networks.get(self.inside)) == before

    def test_a_live_migration_has_the_vlans_of_both_racks(self) -> None:
        port = self.machine()
        assert self.racks_of(self.inside) == ["physnet1"]
        target = {"host": "host2", "vnic_type": "normal", "profile": {}}
        self.core.create_port_binding(get_admin_context(), port, {"binding": target})
        # Drivers hear of that only by Nova's next request, in which Neutron unbinds the port. Stop it there.
        with patch.object(self.core, "_bind_port_if_needed", lambda context, **_: context):
            profile = {"binding:profile": {"migrating_to": "host2"}}
            self.core.update_port(get_admin_context(), port, {"port": profile})
        assert self.vif_type(port) == "unbound"
        assert self.racks_of(self.inside) == ["physnet1", "physnet2"]

    def test_a_port_that_could_not_reach_the_others_is_not_bound(self) -> None:
        self.machine()
        assert self.vif_type(self.machine(host="host")) == "binding_failed"
        self.core.create_or_update_agent(get_admin_context(), agent("host2", "physnet1", "physnet2"))
        assert self.vif_type(self.machine(host="host2")) == "binding_failed"
        assert self.agree() == []
        assert len(self.do(self.plait.networks.get(self.inside)).segments) == 1

    def test_a_network_with_ports_in_tunnels_stays_there(self) -> None:
        first = self.machine(host="host")
        assert self.vif_type(self.machine()) == "tap"
        self.cloud.delete("port", first)
        self.cloud.update("network", self.inside, name="read again")
        assert self.agree() == []
        assert self.do(self.plait.networks.get(self.inside)).segments == ()

    def test_two_networks_exchange_their_vlans_unseen(self) -> None:
        networks = self.inside, self.cloud.create("network")["id"]
        for network in networks:
            self.machine(network_id=network)
        self.agree()
        vlans = [self.do(self.plait.networks.get(network)).segments for network in networks]
        for index, segments in ((0, ()), (1, vlans[0]), (0, vlans[1])):
            self.do(self.plait.networks.move(networks[index], segments))
        self.told.changed(self.do(self.audit.differing()))
        assert [self.racks_of(network) for network in networks] == [["physnet1"]] * 2

    def test_routers_bring_vlans_to_senders_and_gateway_hosts(self) -> None:
        other = self.routed_network()
        sender, receiver = self.machine(network_id=other), self.machine(host="host2")
        assert self.racks_of(self.inside) == self.racks_of(other) == ["physnet1", "physnet2"]
        assert (self.anchored(self.inside), self.anchored(other)) == (["host1"], ["host2"])
        self.cloud.delete("port", sender)
        assert (self.racks_of(self.inside), self.racks_of(other)) == (["physnet2"], [])
        (router,) = self.l3.get_routers(get_admin_context())
        self.cloud.update("router", router["id"], external_gateway_info={"network_id": self.outside})
        assert self.racks_of(self.inside) == ["physnet1", "physnet2"]
        self.cloud.delete("port", receiver)
        assert self.racks_of(self.inside) == []

    def test_a_static_route_brings_the_vlans_behind_the_next_router(self) -> None:
        transit, far = self.routed_network(), self.cloud.create("network")["id"]
        router = self.cloud.create("router")["id"]
        port = self.cloud.create("port", network_id=transit)["id"]
        for interface in ({"port_id": port}, {"subnet_id": self.add_subnet(far, "10.0.2")}):
            self.l3.add_router_interface(get_admin_context(), router, interface)
        self.machine()
        self.machine(network_id=far, host="host2")
        assert self.racks_of(self.inside) == ["physnet1"]
        self.cloud.update("router", router, routes=[{"destination": "10.0.0.0/24", "nexthop": "10.0.1.1"}])
        assert self.racks_of(self.inside) == ["physnet1", "physnet2"]

    def test_a_router_without_a_vlan_is_reported_until_it_has_one(self) -> None:
        self.machine(network_id=self.routed_network(), host="host")
        self.machine()
        anchors.reconcile(get_admin_context())
        (warning,) = self.agree()
        assert "it has no VLAN there" in warning
        self.core.create_or_update_agent(get_admin_context(), agent("host", "physnet2"))
        with patch.dict(RACKS, host="physnet2"):
            assert self.racks_of(self.inside) == ["physnet1", "physnet2"]

    def test_a_subport_brings_its_vlan_to_its_parents_rack(self) -> None:
        self.machine()
        parent = self.machine(network_id=self.cloud.create("network")["id"], host="host2")
        port = self.cloud.create("port", network_id=self.inside)["id"]
        subports = [{"port_id": port, "segmentation_type": "vlan", "segmentation_id": 7}]
        trunk = {"port_id": parent, "project_id": "p", "sub_ports": subports}
        directory.get_plugin("trunk").create_trunk(get_admin_context(), {"trunk": trunk})
        assert self.racks_of(self.inside) == ["physnet1", "physnet2"]
