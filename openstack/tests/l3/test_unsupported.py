"""Objects that Plait does not carry out: the API refuses them, or `plait-neutron sync` names them."""

from importlib.metadata import distribution
from pathlib import Path

import pytest
import sqlalchemy
from neutron.db import models_v2
from neutron.db.extra_dhcp_opt.models import ExtraDhcpOpt
from neutron.db.models.dns import PortDNS
from neutron.db.models.l3 import RouterPort
from neutron.db.models.l3_attrs import RouterExtraAttributes
from neutron.db.models.pvlan import NetworkPVLAN
from neutron.db.qos.models import QosMinimumBandwidthRule
from neutron.plugins.ml2.models import PortBinding, PortBindingLevel
from neutron_lib.context import get_admin_context
from neutron_lib.db import api as db_api
from neutron_lib.exceptions.qos import QosRuleNotSupported
from neutron_lib.plugins import directory

from plait_neutron.sync.unsupported import _SERVICES, unsupported
from tests.l3.followed import Followed

GUIDE = Path(__file__).parents[3] / "docs/how-to/openstack.md"
WORKING = {"auto_allocate", "log", "network_ip_availability", "network_segment_range", "qos", "revisions"}
WORKING |= {"segments", "tag", "timestamp", "trunk"}
REPLACED = {"router", "ovn-router", "port_forwarding"}
FOR_TESTS = {"dummy", "loki"}
MISSING = {
    "conntrack_helper": "conntrack helpers",
    "evpn": "EVPN routers",
    "flavors": "router flavors",
    "local_ip": "local IPs",
    "metering": "metering labels",
    "ndp_proxy": "NDP proxies",
    "ovn-bgp": "native BGP",
    "placement": "minimum bandwidth",
    "pvlan": "private VLANs",
}


def test_the_guide_lists_each_plugin_of_neutron_and_each_checked_service_that_plait_lacks() -> None:
    listed = " ".join(GUIDE.read_text().partition("\n## Not supported")[2].lower().split())
    plugins = distribution("neutron").entry_points.select(group="neutron.service_plugins").names
    assert plugins - WORKING - REPLACED - FOR_TESTS == MISSING.keys()
    features = (*MISSING.values(), *(what.removeprefix("ports in ") for what in _SERVICES.values()))
    assert [feature for feature in features if feature.lower() not in listed] == []


class TestUnsupported(Followed):
    extensions = ["port_security", "qos"]  # noqa: RUF012

    def get_additional_service_plugins(self) -> dict[str, str]:
        return {**super().get_additional_service_plugins(), "qos": "qos"}

    def policy_of_a_machine(self) -> str:
        policy = {"name": "fast", "project_id": "p", "shared": False, "is_default": False}
        id: str = directory.get_plugin("QOS").create_policy(get_admin_context(), {"policy": policy})["id"]
        self.machine(qos_policy_id=id)
        return id

    def test_a_minimum_bandwidth_is_refused(self) -> None:
        rule = {"minimum_bandwidth_rule": {"min_kbps": 1000, "direction": "egress"}}
        policy, plugin = self.policy_of_a_machine(), directory.get_plugin("QOS")
        with pytest.raises(QosRuleNotSupported):
            plugin.create_policy_minimum_bandwidth_rule(get_admin_context(), policy, rule)

    def test_a_private_vlan_is_reported_because_its_ports_would_reach_each_other(self) -> None:
        admin = get_admin_context()
        with db_api.CONTEXT_WRITER.using(admin):
            admin.session.add(NetworkPVLAN(network_id=self.inside, pvlan=True))
            admin.session.add(NetworkPVLAN(network_id=self.outside, pvlan=False))
        assert [line.partition(":")[0] for line in unsupported(admin)] == [f"network {self.inside}"]

    def test_a_floating_ip_is_reported_if_a_machine_may_hold_its_address_without_a_pair(self) -> None:
        def named() -> list[str]:
            return [line.partition(":")[0] for line in unsupported(get_admin_context())]

        def floating_ip(port: str) -> str:
            return str(self.cloud.create("floatingip", floating_network_id=self.outside, port_id=port)["id"])

        self.add_router()
        vip = self.cloud.create("port", network_id=self.inside)
        address, floating = vip["fixed_ips"][0]["ip_address"], floating_ip(vip["id"])
        floating_ip(self.machine(host="", device_owner="Octavia", device_id="lb-1"))
        floating_ip(secured := self.machine(pairs=["192.0.2.0/24"]))
        assert named() == []
        holder = self.machine(port_security_enabled=False, security_groups=[])
        assert named() == [f"floatingip {floating}"]
        self.cloud.delete("port", holder)
        self.cloud.update("port", secured, allowed_address_pairs=[{"ip_address": "0.0.0.0/0"}])
        assert named() == [f"floatingip {floating}"]
        self.machine(pairs=[address])
        assert named() == []

    def test_needs_for_broadcasts_and_dns_servers_are_named(self) -> None:
        admin, group = get_admin_context(), self.cloud.create("security_group", name="printers")["id"]
        rule = {"direction": "ingress", "protocol": "udp", "port_range_min": 5353, "port_range_max": 5353}
        self.cloud.create("security_group_rule", security_group_id=group, **rule)
        asking = self.machine(extra_dhcp_opts=[{"opt_name": "dns-server", "opt_value": "192.0.2.53"}])
        v6 = {"ip_version": 6, "cidr": "2001:db8::/64", "ipv6_ra_mode": "slaac", "ipv6_address_mode": "slaac"}
        subnet = self.cloud.create("subnet", network_id=self.outside, **v6)["id"]
        assert unsupported(admin) == []
        printer = self.machine(security_groups=[group])
        self.cloud.delete("subnet", self.external)
        unused = {f"{when}_dns_{what}": "" for when in ("current", "previous") for what in ("name", "domain")}
        with db_api.CONTEXT_WRITER.using(admin):
            admin.session.add(PortDNS(port_id=printer, dns_name="printer", **unused))
        named = [line.partition(":")[0] for line in unsupported(admin)]
        assert named == [f"port {asking}", f"subnet {subnet}", f"security group {group}"]

    def test_objects_from_before_a_migration_are_named(self) -> None:
        admin, router, policy = get_admin_context(), self.add_router(), self.policy_of_a_machine()
        parent, child, fast, booting = (self.machine(host=each) for each in ("host1", "", "host1", "host1"))
        subport = {"port_id": child, "segmentation_type": "vlan", "segmentation_id": 7}
        fields = {"port_id": parent, "project_id": "p", "sub_ports": [subport]}
        self.cloud.update("port", child, device_owner="")
        trunk = directory.get_plugin("trunk").create_trunk(admin, {"trunk": fields})["id"]
        assert unsupported(admin) == []
        balancer = self.cloud.create("port", network_id=self.outside, name="ovn-lb-vip-1")["id"]
        with db_api.CONTEXT_WRITER.using(admin):
            session = admin.session
            session.query(models_v2.Network).filter_by(id=self.inside).update({"vlan_transparent": True})
            session.query(PortBinding).filter_by(port_id=fast).update({"vif_type": "vhostuser"})
            session.query(PortBindingLevel).filter_by(port_id=parent).update({"driver": "ovn"})
            session.add(ExtraDhcpOpt(port_id=booting, opt_name="odd", opt_value="1", ip_version=4))
            session.add(RouterPort(router_id=router, port_id=balancer, port_type="network:router_gateway"))
            session.query(RouterExtraAttributes).update({"enable_default_route_ecmp": True})
            session.add(QosMinimumBandwidthRule(qos_policy_id=policy, min_kbps=1000, direction="egress"))
            session.execute(sqlalchemy.text("CREATE TABLE bgpvpns AS SELECT 1 AS id"))
        named = [line.partition(":")[0] for line in unsupported(admin)]
        with db_api.CONTEXT_WRITER.using(admin):
            admin.session.execute(sqlalchemy.text("DROP TABLE bgpvpns"))
        assert named == [
            *(f"network {self.inside}", f"port {fast}", f"port {balancer}", f"trunk {trunk}"),
            *(f"port {booting}", f"router {router}", f"QoS policy {policy}", "BGP VPNs"),
        ]

    def test_ironic_sets_its_options_beside_an_unfit_one_from_before(self) -> None:
        admin, port = get_admin_context(), self.machine()
        with db_api.CONTEXT_WRITER.using(admin):
            admin.session.add(ExtraDhcpOpt(port_id=port, opt_name="odd", opt_value="1", ip_version=4))
        files = {"tag:!ipxe,67": "snponly.efi", "tag:ipxe,67": "http://10.0.0.9/boot.ipxe"}
        options = [{"opt_name": name, "opt_value": value} for name, value in files.items()]
        self.cloud.update("port", port, extra_dhcp_opts=options)
        assert self.agree() == []
        assert [each.for_ipxe for each in self.in_plait(port).dhcp_options] == [True, False]
