"""The network beyond the hosts' uplinks: it has a gateway, and an address one hop beyond the gateway.

    h1: br-int -- br-out --.
    h2: br-int -- br-out ---+-- bridge `outside`, 203.0.113.1 2001:db8:ffff::1 -- `far`: 198.51.100.10
                                                                                         2001:db8:1::10

An external network on the physical network `out` has its subnets there. The gateway has no route to prefixes
behind routers of Plait, unless a test adds one: what comes back has an address of the external subnets.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from plait.lab import netns
from plait.lab.errors import LabError
from plait.lab.host import OUTSIDE_LINK, LabHost
from plait.lab.journal import Journal
from plait.lab.settings import Settings
from plait.lab.switch import run
from plait.lab.tagged import speak_vlan
from plait.lab.traffic.capture import Capture
from plait.lab.traffic.pinger import Pinger, PingReport

SUBNET_V4, SUBNET_V6 = "203.0.113.0/24", "2001:db8:ffff::/64"
GATEWAY_V4, GATEWAY_V6 = "203.0.113.1", "2001:db8:ffff::1"
FAR_V4, FAR_V6 = "198.51.100.10", "2001:db8:1::10"
BRIDGE = "outside"
FAR = "far"
"""The name of the namespace behind the gateway, for users."""
_TO_FAR, _FROM_FAR = "far", "eth0"
_MAC = "02:ee:0f:00:00:01"
_FORWARDING: dict[str, int | str] = {"ipv4/ip_forward": 1, "ipv6/conf/all/forwarding": 1}


class Outside:
    """The outside of a lab: `namespace` has the gateway, `far` is one hop behind it."""

    def __init__(self, settings: Settings, *, directory: Path, journal: Journal) -> None:
        self.namespace = settings.namespace("outside")
        self.far = settings.namespace("far")
        self._settings = settings
        self._directory = directory
        self._journal = journal

    def make(self, hosts: Sequence[LabHost]) -> None:
        """Make the namespaces, and the links into those of the hosts. Raises LabError if one exists."""
        for namespace in (self.namespace, self.far):
            if netns.exists(namespace):
                raise LabError(
                    f"network namespace {namespace} exists already: choose another name for the lab"
                )
            self._journal.namespace(namespace)
        lines = [
            f"netns add {self.namespace}",
            f"netns add {self.far}",
            f"link add {BRIDGE} netns {self.namespace} address {_MAC} type bridge",
            f"link add {_TO_FAR} netns {self.namespace} type veth peer name {_FROM_FAR} netns {self.far}",
        ]
        netns.ip_batch(lines, journal=self._journal.path)
        self._settle_gateway()
        self._settle_far()
        self.join(hosts)

    def join(self, hosts: Sequence[LabHost]) -> None:
        """Make the links of hosts."""
        lines = []
        for host in hosts:
            ends = f"peer name {OUTSIDE_LINK} netns {host.namespace}"
            lines.append(f"link add {host.name} netns {self.namespace} type veth {ends}")
        netns.ip_batch(lines, journal=self._journal.path)
        netns.configure(
            self.namespace, {}, checksums_off=self._settings.without_offload(*(host.name for host in hosts))
        )
        netns.ip_batch(
            [f"link set {host.name} master {BRIDGE} up" for host in hosts], namespace=self.namespace
        )
        for host in hosts:
            # Only the switch uses the link: the host's kernel sends nothing there.
            quiet = {f"ipv6/conf/{OUTSIDE_LINK}/disable_ipv6": 1}
            netns.configure(host.namespace, quiet, checksums_off=self._settings.without_offload(OUTSIDE_LINK))
            netns.ip_batch([f"link set {OUTSIDE_LINK} arp off up"], namespace=host.namespace)

    def run(self, *command: str, timeout_s: float = 120) -> str:
        """Standard output of a command run at the gateway. Raises CommandError."""
        return run(("ip", "netns", "exec", self.namespace, *command), timeout_s=timeout_s)

    def add_address(self, *addresses: str) -> None:
        """Give the gateway further addresses, with prefix length."""
        netns.ip_batch(
            [f"addr add {each} dev {BRIDGE}{' nodad' if ':' in each else ''}" for each in addresses],
            namespace=self.namespace,
        )

    def remove_address(self, *addresses: str) -> None:
        """Remove addresses of the gateway."""
        netns.ip_batch([f"addr del {each} dev {BRIDGE}" for each in addresses], namespace=self.namespace)

    def add_on_link(self, *prefixes: str) -> None:
        """From now on the gateway expects addresses of these prefixes on the network itself."""
        netns.ip_batch([f"route replace {each} dev {BRIDGE}" for each in prefixes], namespace=self.namespace)

    def forget_neighbours(self) -> None:
        """Make the gateway ask again for the MAC of each address."""
        netns.ip_batch([f"neigh flush dev {BRIDGE}"], namespace=self.namespace)

    def mac_of(self, address: str) -> str | None:
        """Return the MAC that the gateway has for an address; None: it has none."""
        shown = self.run("ip", "neigh", "show", address, "dev", BRIDGE).split()
        return shown[shown.index("lladdr") + 1] if "lladdr" in shown else None

    @contextmanager
    def machine(self, name: str, *addresses: str, vlan: int | None = None) -> Iterator[str]:
        """Put a machine that Plait does not know on the physical network; yields its namespace.

        `addresses` have a prefix length. Between the machine and the hosts frames are tagged with `vlan`.
        """
        with self.between(name, {vlan: addresses}) as namespace:
            yield namespace

    @contextmanager
    def between(self, name: str, places: Mapping[int | None, Sequence[str]]) -> Iterator[str]:
        """Put such a machine into several VLANs: `eth0` is in the first, with its addresses, and so on. It
        routes between them."""
        namespace = self._settings.namespace(name)
        self._journal.namespace(namespace)
        netns.ip_batch([f"netns add {namespace}"], journal=self._journal.path)
        try:
            netns.ip_batch(["link set lo up"], namespace=namespace)
            netns.configure(namespace, _FORWARDING)
            for number, (vlan, addresses) in enumerate(places.items()):
                self._plug(namespace, f"eth{number}", f"{name}{number or ''}", vlan, addresses)
            yield namespace
        finally:
            netns.ip_batch([f"netns del {namespace}"])

    def _plug(
        self, namespace: str, device: str, far_end: str, vlan: int | None, addresses: Sequence[str]
    ) -> None:
        netns.ip_batch(
            [f"link add {far_end} netns {self.namespace} type veth peer name {device} netns {namespace}"]
        )
        for end, at in ((far_end, self.namespace), (device, namespace)):
            netns.configure(
                at, {"ipv6/conf/default/accept_dad": 0}, checksums_off=self._settings.without_offload(end)
            )
        netns.ip_batch([f"link set {far_end} master {BRIDGE} up"], namespace=self.namespace)
        if vlan is not None:
            speak_vlan(namespace, device, vlan)
        given = [f"addr add {each} dev {device}{' nodad' if ':' in each else ''}" for each in addresses]
        netns.ip_batch([*given, f"link set {device} up"], namespace=namespace)

    def ping(
        self, address: str, *, count: int = 3, interval_s: float = 0.02, wait_s: float = 1
    ) -> PingReport:
        """Send echo requests from the gateway, as `Endpoint.ping` does."""
        return Pinger(self.namespace, [address], interval_s=interval_s).run(count=count, wait_s=wait_s)

    def capture(self) -> Capture:
        """Start tcpdump on all that passes the gateway."""
        return Capture.start(
            {"outside": self.namespace},
            link=BRIDGE,
            fabric=(self.namespace, BRIDGE),
            directory=self._directory,
            journal=self._journal,
        )

    def _settle_gateway(self) -> None:
        netns.configure(
            self.namespace,
            {**_FORWARDING, "ipv6/conf/default/accept_dad": 0},
            checksums_off=self._settings.without_offload(BRIDGE, _TO_FAR),
        )
        length_v4, length_v6 = (prefix.partition("/")[2] for prefix in (SUBNET_V4, SUBNET_V6))
        netns.ip_batch(
            [
                "link set lo up",
                f"link set {BRIDGE} up",
                f"addr add {GATEWAY_V4}/{length_v4} dev {BRIDGE}",
                f"addr add {GATEWAY_V6}/{length_v6} dev {BRIDGE} nodad",
                f"addr add 198.51.100.1/24 dev {_TO_FAR}",
                f"addr add 2001:db8:1::1/64 dev {_TO_FAR} nodad",
                f"link set {_TO_FAR} up",
            ],
            namespace=self.namespace,
        )

    def _settle_far(self) -> None:
        netns.configure(
            self.far,
            {"ipv6/conf/default/accept_dad": 0},
            checksums_off=self._settings.without_offload(_FROM_FAR),
        )
        netns.ip_batch(
            [
                "link set lo up",
                f"addr add {FAR_V4}/24 dev {_FROM_FAR}",
                f"addr add {FAR_V6}/64 dev {_FROM_FAR} nodad",
                f"link set {_FROM_FAR} up",
                "route add default via 198.51.100.1",
                "route add default via 2001:db8:1::1",
            ],
            namespace=self.far,
        )
