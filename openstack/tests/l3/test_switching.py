"""Settings of Plait that give networks and ports the meaning that they have with ML2/OVN."""

from oslo_config import cfg

from plait_neutron.config import project_types_option
from plait_neutron.kinds.network import VRF
from tests.l3.followed import Followed


class TestSwitching(Followed):
    def test_provider_networks_share_a_vrf_unless_they_may_be_private(self) -> None:
        def vrf_of_new(**fields: object) -> str | None:
            place = {"provider:network_type": "vlan", "provider:physical_network": "physnet2"}
            id = self.cloud.create("network", name="vlan", **place, **fields)["id"]
            assert self.follow() == {}
            return self.do(self.plait.networks.get(id)).vrf

        assert vrf_of_new() == VRF
        assert self.do(self.plait.networks.get(self.inside)).vrf is None
        cfg.CONF.set_override(project_types_option(), ["vlan"], group="ml2")
        assert (vrf_of_new(), vrf_of_new(shared=True)) == (None, VRF)

    def test_ports_have_unknown_addresses_without_port_security_or_with_a_prefix_pair(self) -> None:
        ports = [
            self.machine(pairs=["10.0.0.50"]),
            self.machine(pairs=["10.0.0.192/28"]),
            self.machine(port_security_enabled=False),
        ]
        assert self.agree() == []
        assert [self.in_plait(each).has_unknown_addresses for each in ports] == [False, True, True]
        self.cloud.update("port", ports[1], allowed_address_pairs=[])
        assert self.agree() == []
        assert not self.in_plait(ports[1]).has_unknown_addresses
