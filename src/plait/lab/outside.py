"""The network beyond the hosts' uplinks: it has a gateway, and an address one hop beyond the gateway.

    h1: br-int -- br-out --.
    h2: br-int -- br-out ---+-- bridge `outside`, 203.0.113.1 2001:db8:ffff::1 -- `far`: 198.51.100.10
                                                                                         2001:db8:1::10

An external network on the physical network `out` has its subnets there. The gateway has no route to prefixes
behind routers of Plait, unless a test adds one: what comes back has an address of the external subnets.
"""

from collections.abc import Sequence

from plait.lab import netns
from plait.lab.host import OUTSIDE_LINK, LabHost
from plait.lab.journal import Journal
from plait.lab.pinger import Pinger, PingReport
from plait.lab.settings import Settings
from plait.lab.switch import run

SUBNET_V4, SUBNET_V6 = "203.0.113.0/24", "2001:db8:ffff::/64"
GATEWAY_V4, GATEWAY_V6 = "203.0.113.1", "2001:db8:ffff::1"
FAR_V4, FAR_V6 = "198.51.100.10", "2001:db8:1::10"
BRIDGE = "outside"
FAR = "far"
"""The name of the namespace behind the gateway, for users."""
TO_FAR, FROM_FAR = "far", "eth0"
BEFORE_FAR = "198.51.100.1", "2001:db8:1::1"
_MAC = "02:ee:0f:00:00:01"
FORWARDING: dict[str, int | str] = {"ipv4/ip_forward": 1, "ipv6/conf/all/forwarding": 1}


class Outside:
    """The outside of a lab: `namespace` has the gateway, `far` is one hop behind it."""

    def __init__(self, settings: Settings, journal: Journal) -> None:
        self.namespace = settings.namespace("outside")
        self.far = settings.namespace("far")
        self.settings = settings
        self.journal = journal

    def make(self, hosts: Sequence[LabHost]) -> None:
        """Make the namespaces, and the links into those of the hosts. Raises LabError if one exists."""
        for namespace in (self.namespace, self.far):
            self.journal.new_namespace(namespace, of="lab")
        lines = [
            f"netns add {self.namespace}",
            f"netns add {self.far}",
            f"link add {BRIDGE} netns {self.namespace} address {_MAC} type bridge",
            f"link add {TO_FAR} netns {self.namespace} type veth peer name {FROM_FAR} netns {self.far}",
        ]
        netns.ip_batch(lines, journal=self.journal.path)
        self._settle_gateway()
        self._settle_far()
        self.join(hosts)

    def join(self, hosts: Sequence[LabHost]) -> None:
        """Make the links of hosts."""
        lines = []
        for host in hosts:
            ends = f"peer name {OUTSIDE_LINK} netns {host.namespace}"
            lines.append(f"link add {host.name} netns {self.namespace} type veth {ends}")
        netns.ip_batch(lines, journal=self.journal.path)
        netns.configure(
            self.namespace, {}, checksums_off=self.settings.without_offload(*(host.name for host in hosts))
        )
        netns.ip_batch(
            [f"link set {host.name} master {BRIDGE} up" for host in hosts], namespace=self.namespace
        )
        for host in hosts:
            host.set_up_quiet(OUTSIDE_LINK)

    def run(self, *command: str, timeout_s: float = 120) -> str:
        """Standard output of a command run at the gateway. Raises CommandError."""
        return run(("ip", "netns", "exec", self.namespace, *command), timeout_s=timeout_s)

    def ping(
        self, address: str, *, count: int = 3, interval_s: float = 0.02, wait_s: float = 1
    ) -> PingReport:
        """Send echo requests from the gateway, as `Endpoint.ping` does."""
        return Pinger(self.namespace, [address], interval_s=interval_s).run(count=count, wait_s=wait_s)

    def _settle_gateway(self) -> None:
        netns.configure(
            self.namespace,
            {**FORWARDING, "ipv6/conf/default/accept_dad": 0},
            checksums_off=self.settings.without_offload(BRIDGE, TO_FAR),
        )
        length_v4, length_v6 = (prefix.partition("/")[2] for prefix in (SUBNET_V4, SUBNET_V6))
        netns.ip_batch(
            [
                "link set lo up",
                f"link set {BRIDGE} up",
                f"addr add {GATEWAY_V4}/{length_v4} dev {BRIDGE}",
                f"addr add {GATEWAY_V6}/{length_v6} dev {BRIDGE} nodad",
                *addressed(TO_FAR, *BEFORE_FAR),
            ],
            namespace=self.namespace,
        )

    def _settle_far(self) -> None:
        netns.configure(
            self.far,
            {"ipv6/conf/default/accept_dad": 0},
            checksums_off=self.settings.without_offload(FROM_FAR),
        )
        connect_far(self.far)


def connect_far(namespace: str) -> None:
    """Give `far` its addresses and its default routes."""
    routes = (f"route add default via {each}" for each in BEFORE_FAR)
    netns.ip_batch(["link set lo up", *addressed(FROM_FAR, FAR_V4, FAR_V6), *routes], namespace=namespace)


def addressed(device: str, v4: str, v6: str) -> list[str]:
    return [f"addr add {v4}/24 dev {device}", f"addr add {v6}/64 dev {device} nodad", f"link set {device} up"]
