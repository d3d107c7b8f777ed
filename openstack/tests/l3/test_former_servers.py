"""The DHCP and metadata ports that ML2/OVS and ML2/OVN leave behind."""

from typing import Any

from neutron.db.models.dns import PortDNS
from neutron.db.models_v2 import Port
from neutron.plugins.ml2.models import PortBindingLevel
from neutron_lib.context import get_admin_context
from neutron_lib.db import api as db_api
from oslo_config import cfg

from plait.intent.networks.subnet_options import MAX_FORMER_SERVERS
from plait.model.entities import MAX_LEASE_S, MIN_LEASE_S, FormerRole, FormerServer, Ipv6Mode, Subnet
from plait_neutron.config import project_types_option
from plait_neutron.sync.former_leases import former_ports
from plait_neutron.sync.unsupported import unsupported
from tests.l3.followed import Followed

DHCP = {"device_owner": "network:dhcp", "device_id": "reserved_dhcp_port"}
OVN = {"device_owner": "network:distributed", "device_id": "ovnmeta-1"}


class TestFormerServers(Followed):
    def former(self, owner: dict[str, str], *addresses: str, network: str | None = None) -> Any:
        fixed = [{"ip_address": each} for each in addresses]
        return self.cloud.create("port", network_id=network or self.inside, fixed_ips=fixed, **owner)

    def another_subnet(self, prefix: str, network: str | None = None, **fields: object) -> str:
        fields |= {"ip_version": 6 if ":" in prefix else 4, "cidr": prefix}
        return str(self.cloud.create("subnet", network_id=network or self.inside, **fields)["id"])

    def settled(self, subnet: str) -> Subnet:
        assert self.agree() == []
        return self.do(self.plait.subnets.get(subnet))

    def warned(self) -> list[str]:
        return [line.partition(":")[0] for line in unsupported(get_admin_context())]

    def name(self, port: str, name: str) -> None:
        admin = get_admin_context()
        unused = {f"{when}_dns_{what}": "" for when in ("current", "previous") for what in ("name", "domain")}
        with db_api.CONTEXT_WRITER.using(admin):
            admin.session.add(PortDNS(port_id=port, dns_name=name, **unused))

    def test_a_subnet_has_its_former_servers_while_their_ports_exist(self) -> None:
        assert self.settled(self.subnet_id).former_servers == ()
        dnsmasq, ovn = self.former(DHCP, "10.0.0.2"), self.former(OVN, "10.0.0.3")
        self.former({"device_owner": "network:distributed", "device_id": "ovn-lb-hm-1"}, "10.0.0.4")
        assert self.settled(self.subnet_id).former_servers == (
            FormerServer("10.0.0.2", dnsmasq["mac_address"], FormerRole.DNS),
            FormerServer("10.0.0.3", ovn["mac_address"], FormerRole.METADATA),
        )
        assert self.warned() == []
        assert former_ports(get_admin_context()) == {dnsmasq["id"]: None, ovn["id"]: None}
        self.cloud.delete("port", dnsmasq["id"])
        assert [each.address for each in self.settled(self.subnet_id).former_servers] == ["10.0.0.3"]
        self.cloud.update("port", ovn["id"], device_owner="")
        assert self.settled(self.subnet_id).former_servers == ()

    def test_servers_beyond_the_limit_are_reported(self) -> None:
        for number in range(MAX_FORMER_SERVERS + 1):
            self.former(DHCP, f"10.0.0.{10 + number}")
        (warning,) = self.agree()
        assert f"no host answers at 10.0.0.{10 + MAX_FORMER_SERVERS}," in warning

    def test_ports_stay_for_a_subnet_without_gateway_or_advertisements(self) -> None:
        self.another_subnet("10.0.1.0/24", gateway_ip=None)
        v6 = self.another_subnet("fd00::/64")
        assert self.settled(v6).ipv6_mode is Ipv6Mode.OFF
        of_ovn = self.former(OVN, "10.0.1.3")["id"]
        self.cloud.update("subnet", self.subnet_id, dns_nameservers=["10.0.0.2"])
        kept = {self.former(DHCP, each)["id"] for each in ("10.0.0.2", "10.0.1.2", "fd00::2")}
        assert self.settled(v6).ipv6_mode is Ipv6Mode.STATEFUL
        reasons = former_ports(get_admin_context())
        assert ({id for id, reason in reasons.items() if reason}, reasons[of_ovn]) == (kept, None)

    def test_a_port_stays_as_a_next_hop_to_the_metadata_until_the_guests_are_restarted(self) -> None:
        self.add_router()
        self.another_subnet("10.0.1.0/24")
        self.another_subnet("fd00::/64", ipv6_ra_mode="dhcpv6-stateful", ipv6_address_mode="dhcpv6-stateful")
        hops = {self.former(DHCP, "10.0.0.2")["id"], self.former(OVN, "10.0.0.3")["id"]}
        self.former(DHCP, "10.0.1.2", "fd00::2")

        def kept(**options: bool) -> set[str]:
            return {id for id, reason in former_ports(get_admin_context(), **options).items() if reason}

        assert kept() == set()
        self.machine("10.0.0.5", "fd00::5")
        assert (kept(), kept(are_guests_restarted=True)) == (hops, set())

    def test_leases_keep_neutrons_duration(self) -> None:
        for duration_s, lease_s in ((300, 300), (-1, MAX_LEASE_S), (0, MIN_LEASE_S), (2**32, MAX_LEASE_S)):
            cfg.CONF.set_override("dhcp_lease_duration", duration_s)
            self.follow_registered_kinds()  # As after a restart.
            assert self.do(self.audit.settle(self.do(self.audit.differing()))) == {}
            assert self.do(self.plait.subnets.get(self.subnet_id)).lease_s == lease_s

    def test_a_port_stays_if_another_subnet_of_its_network_names_it(self) -> None:
        port = self.former(DHCP, "10.0.0.2")["id"]
        subnet = self.another_subnet("10.0.1.0/24", dns_nameservers=["10.0.0.2"])
        assert subnet in (former_ports(get_admin_context())[port] or "")

    def test_a_port_stays_if_a_dhcp_option_of_a_port_in_its_network_names_it(self) -> None:
        self.another_subnet("fd00::/64", ipv6_ra_mode="dhcpv6-stateful", ipv6_address_mode="dhcpv6-stateful")
        dns, hop, v6, unused = (
            self.former(DHCP, each)["id"] for each in ("10.0.0.2", "10.0.0.3", "fd00::2", "10.0.0.4")
        )

        def port(network: str, *options: tuple[int, str, str]) -> str:
            extra = [{"ip_version": at, "opt_name": name, "opt_value": value} for at, name, value in options]
            return str(self.cloud.create("port", network_id=network, extra_dhcp_opts=extra)["id"])

        user = port(
            self.inside,
            (4, "dns-server", "{10.0.0.40, 10.0.0.2}"),
            (4, "classless-static-route", "10.0.0.4/32,10.0.0.3"),
            (6, "dns-server", "[FD00:0::2]"),
        )
        port(self.outside, (4, "dns-server", "10.0.0.4"))
        reasons = former_ports(get_admin_context())
        assert reasons.pop(unused) is None
        assert reasons == {
            id: f"port {user} names {address} in a DHCP option"
            for id, address in ((dns, "10.0.0.2"), (hop, "10.0.0.3"), (v6, "fd00::2"))
        }

    def test_a_port_with_a_multicast_mac_is_no_former_server_and_stops_no_sync(self) -> None:
        port, admin = self.former(DHCP, "10.0.0.2")["id"], get_admin_context()
        with db_api.CONTEXT_WRITER.using(admin):  # Other drivers accept it.
            admin.session.query(Port).filter_by(id=port).update({"mac_address": "01:00:5e:00:00:01"})
        assert self.warned() == []
        assert self.settled(self.subnet_id).former_servers == ()

    def test_a_port_without_a_name_has_dnsmasqs_for_each_address(self) -> None:
        self.another_subnet("1::/64")
        id = self.machine("1::5", "10.0.0.5", "10.0.0.6")
        assert self.agree() == []
        port = self.in_plait(id)
        assert (port.hostname, port.aliases) == ("host-10-0-0-5", ("host-10-0-0-6", "host-1--5"))

    def test_subnets_that_only_dnsmasqs_routes_join_are_reported(self) -> None:
        second, router = self.another_subnet("10.0.1.0/24"), self.add_router()
        assert self.warned() == []
        self.former(DHCP, "10.0.0.2", "10.0.1.2")
        assert self.warned() == [f"network {self.inside}"]
        self.l3.add_router_interface(get_admin_context(), router, {"subnet_id": second})
        assert self.warned() == []

    def test_a_dns_server_that_is_another_networks_dhcp_port_is_reported(self) -> None:
        network, router = self.cloud.create("network", name="other")["id"], self.add_router()
        subnet = self.another_subnet("10.0.1.0/24", network, dns_nameservers=["10.0.0.2"])
        self.former(DHCP, "10.0.0.2")
        self.former(DHCP, "10.0.1.2", network=network)
        assert self.warned() == []
        self.l3.add_router_interface(get_admin_context(), router, {"subnet_id": subnet})
        assert self.warned() == [f"subnet {subnet}"]

    def test_a_projects_vlan_behind_a_physical_router_is_reported(self) -> None:
        place = {"provider:network_type": "vlan", "provider:physical_network": "physnet2"}
        network = self.cloud.create("network", name="vlan", **place)["id"]
        subnet = self.another_subnet("10.0.1.0/24", network)
        self.former(DHCP, "10.0.1.2", network=network)
        assert self.warned() == []
        cfg.CONF.set_override(project_types_option(), ["vlan"], group="ml2")
        assert self.warned() == [f"subnet {subnet}"]

    def test_the_name_of_a_virtual_address_is_reported(self) -> None:
        virtual = self.machine("10.0.0.50", host="")
        self.name(virtual, "db")
        self.former(DHCP, "10.0.0.2")
        assert self.warned() == []
        self.machine(pairs=["10.0.0.50"])
        assert self.warned() == [f"port {virtual}"]

    def test_names_on_ovn_without_a_metadata_port_are_reported_before_the_move(self) -> None:
        admin, port = get_admin_context(), self.machine()
        self.name(port, "db")
        with db_api.CONTEXT_WRITER.using(admin):
            admin.session.query(PortBindingLevel).update({"driver": "ovn"})
        assert self.warned() == []
        with db_api.CONTEXT_WRITER.using(admin):
            admin.session.query(PortBindingLevel).update({"host": "not-moved"})
        assert self.warned() == [f"subnet {self.subnet_id}"]
        self.former(OVN, "10.0.0.2")
        assert self.warned() == []
