"""An EVPN fabric of FRR on a lab's last hosts: eBGP, automatic targets, an anycast gateway, an L3 VNI.

    Plait's hosts -- two spines --+-- leaf 1: `near` in VNI 100
                                  +-- leaf 2: `judge` in VNI 100, `office` in VNI 300

Not every kernel has VRFs, so a leaf's own routes are the tenant's. All VTEPs are on one link, and the spines
carry only BGP.
"""

from collections.abc import Iterable
from ipaddress import ip_interface

from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.host import LabHost
from plait.lab.lab import Lab
from plait.lab.rack import ASN, VNI, Rack

SWITCHES = 4
CLUSTER_ASN, OFFICE_VNI, ROUTER_VNI = 65100, 300, 5000
MACHINES = {1: (("near", VNI, 201),), 2: (("judge", VNI, 202), ("office", OFFICE_VNI, 203))}
"""By leaf: each machine's name, VNI and number."""

_LEAF_ASNS = 4_200_000_000
_ANYCAST_MAC = "02:aa:00:00:00:01"


def addresses_in(vni: int, number: int) -> tuple[str, str]:
    """Return a machine's addresses with their prefix lengths. Number 1 is the gateway."""
    return f"10.{vni // 100}.0.{number}/24", f"fd00:{vni // 100}::{number}/64"


class Spine(Rack):
    """Passes routes on between neighbours of any other AS."""

    asn = ASN

    def _config(self) -> list[str]:
        return [
            "frr defaults datacenter",
            f"router bgp {self.asn}",
            f" bgp router-id {self.host.address}",
            " no bgp default ipv4-unicast",
            " neighbor fabric peer-group",
            " neighbor fabric remote-as external",
            " neighbor fabric timers connect 1",
            *(f" neighbor {address} peer-group fabric" for address in self._neighbours),
            " address-family l2vpn evpn",
            "  neighbor fabric activate",
        ]


class Leaf(Spine):
    """A VTEP in its own AS, and the gateway of its machines."""

    def __init__(self, host: LabHost, spines: Iterable[str], number: int) -> None:
        super().__init__(host, spines)
        self.asn = _LEAF_ASNS + number
        self.machines = MACHINES[number]

    def start(self) -> None:
        namespace = self.host.namespace
        netns.configure(namespace, {"ipv4/ip_forward": 1, "ipv6/conf/all/forwarding": 1})
        self.segment(ROUTER_VNI)
        for _, vni, _ in self.machines:
            self.segment(vni, *addresses_in(vni, 1), mac=_ANYCAST_MAC)
        super().start()

    def _config(self) -> list[str]:
        defaults, *bgp = super()._config()
        announced = (
            "advertise-all-vni",
            "advertise-default-gw",
            "advertise ipv4 unicast",
            "advertise ipv6 unicast",
        )
        lines = [defaults, f"vni {ROUTER_VNI}", *bgp, *announced]
        for _, vni, _ in self.machines:
            for gateway in map(ip_interface, addresses_in(vni, 1)):
                lines += [
                    "exit-address-family",
                    f"address-family ipv{gateway.version} unicast",
                    f"network {gateway.network}",
                ]
        return lines


class Fabric:
    """The switches of a lab with `rack=SWITCHES`."""

    def __init__(self, lab: Lab) -> None:
        self._lab = lab
        hosts = [*lab.hosts.values()]
        spines = hosts[-SWITCHES:-2]
        self.addresses = [host.address for host in spines]
        self.spines = [
            Spine(spine, (host.address for host in hosts if host not in spines)) for spine in spines
        ]
        self.leaves = [Leaf(host, self.addresses, number) for number, host in enumerate(hosts[-2:], 1)]

    def start(self, leaves: int = 2) -> None:
        """Start the spines, and so many leaves."""
        for spine in self.spines:
            spine.start()
        for leaf in self.leaves[:leaves]:
            self.start_leaf(leaf)

    def start_leaf(self, leaf: Leaf) -> None:
        """Start a leaf with its machines, whose addresses it learns from their pings."""
        leaf.start()
        for name, vni, number in leaf.machines:
            machine = self.plug(leaf, name, vni=vni, number=number)
            for gateway in addresses_in(vni, 1):
                machine.reaches(gateway.partition("/")[0])

    def plug(self, leaf: Rack, name: str, *, vni: int, number: int) -> Endpoint:
        """Return a new machine. Its MTU is the largest that the fabric carries."""
        mac, addresses = f"02:aa:00:00:00:{number:02x}", addresses_in(vni, number)
        machine = self._lab.plain_endpoint(name, leaf.host.name, mac=mac, addresses=addresses, mtu_bytes=1450)
        leaf.plug(machine, vni)
        for gateway in addresses_in(vni, 1):
            machine.exec("ip", "route", "add", "default", "via", gateway.partition("/")[0])
        return machine

    def description(self) -> list[str]:
        """Return the lines that `plait lab up` prints."""
        join = f"plait bgp add {' '.join(self.addresses)} --as {ASN} --local-as {CLUSTER_ASN}"
        return [
            f"the spines await '{join}', and the leaves route in VNI {ROUTER_VNI}",
            f"'vtysh --vty_socket {self._lab.directory}/HOST/frr' asks a spine or a leaf",
            *(
                f"{name!r} at {leaf.host.name} has {' and '.join(addresses_in(vni, number))} in VNI {vni}"
                for leaf in self.leaves
                for name, vni, number in leaf.machines
            ),
        ]
