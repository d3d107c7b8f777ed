"""The network namespace that joins one WireGuard device to a veth for each device.

    from a client   WireGuard checks the source --> a rule by source --> the device's table --> its veth
    to a client     its veth --> the default route --> WireGuard finds the peer by the destination

Rule 1: the filter lets a device's packets pass only between WireGuard and the device's own veth. So two
devices meet only through the switch, and projects may have equal subnets.
Rule 2: the namespace has no address but link-local ones, and no route to the host. WireGuard's UDP socket
stays in the host's namespace, where the device was made.
Rule 3: the filter has the times of expiry, so they hold without the agent.
Rule 4: the translation for a device's other networks has no state, and the filter sees the client's side.

Only differences are written, so a repair disturbs no packet. All calls block, and raise `host.UNUSABLE`.
Source: ip-rule(8), ip-route(8), nft(8); wireguard.com/netns.
"""

import json
import socket
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import partial
from time import monotonic, sleep

from plait.features.devices.view import Desired, DeviceLink, DeviceRoute
from plait.model.entities import DEVICE_LINK_PREFIX
from plait.model.routing.topology import host_prefix, span
from plait.net.devices import links, namespaces, wireguard
from plait.net.devices.links import End
from plait.net.devices.namespaces import NamespaceUnusable, inside, output, run
from plait.net.devices.wireguard import DeviceState, WireguardUnusable
from plait.net.host_uplink.link import versions
from plait.net.ip import sysctl
from plait.net.netfilter import nftables
from plait.net.transport.sockets import in_use

_MTU_BYTES = 65000
"""The host fragments the tunnel of a large packet, because the namespace has no address for ICMP errors."""
_FIRST_TABLE = 1000
"""A device's routing table has this number plus the index of its veth."""
_LISTENS_WITHIN_S = 3.0
_SETTINGS = {
    "ipv4/ip_forward": "1",
    "ipv4/conf/all/rp_filter": "0",
    "ipv4/conf/default/rp_filter": "0",
    "ipv6/conf/all/disable_ipv6": "0",
    "ipv6/conf/all/forwarding": "1",
}


class DeviceNamespace:
    """The namespace of the agent with this `digest` (`host_services.digest_of`). It is not thread-safe.

    `tunnel` is the WireGuard device. Its name is unique on the machine, because `wg` finds some by a socket.
    """

    def __init__(self, digest: str) -> None:
        self.name = f"plait-devices-{digest}"
        self.tunnel = f"wgd-{digest}"
        self._key = ""
        self._forwarded: tuple[DeviceLink, ...] | None = None

    def apply(self, desired: Desired, *, key: str, port: int) -> DeviceState:
        """Make the namespace as desired, with this private key and UDP port; return WireGuard's state."""
        if not self._key and links.exists(self.tunnel, self.name):  # The device is a previous agent's.
            inside(self.name, partial(wireguard.remove_if_outdated, self.tunnel))
        state = self._state() if links.exists(self.tunnel, self.name) else None
        if state is None or state.port != port:
            self._add_tunnel(key, port)
            state = self._state()
        # The peers come first, because a deleted device must be cut off whatever else fails.
        is_changed = self._set_peers(desired.peers, state)
        if key != self._key:
            inside(self.name, partial(wireguard.set_device, self.tunnel, key=key))
            self._key, is_changed = key, True
        if desired.links != self._forwarded or self._links().keys() != {each.name for each in desired.links}:
            self._forwarded = None
            self._forward(desired.links)
            self._forwarded = desired.links
        return self._state() if is_changed else state

    def add_link(self, name: str) -> None:
        """Create a device's veth if it is missing."""
        if name not in self._links():
            self._create()
            links.remove(name)
            links.make_veth(name, name, alias=self.name, namespace=self.name)

    def remove(self) -> None:
        """Remove the namespace with all its devices. `wireguard-go` ends with its device."""
        self._remove_tunnel()
        for name in self._links():
            links.remove(name)
        namespaces.remove(self.name)

    def _create(self) -> None:
        self._forwarded = None
        namespaces.make(self.name)
        # The filter comes first, because the namespace would route between the devices without it.
        if not inside(self.name, partial(output, "nft", "list", "tables")):
            self._write_filter(())
        inside(self.name, lambda: sysctl.write(_SETTINGS))

    def _links(self) -> dict[str, int]:
        """Return the devices' veths with their indexes in the namespace; none if that is missing."""
        found = inside(self.name, socket.if_nameindex) if namespaces.exists(self.name) else []
        return {name: index for index, name in found if name.startswith(DEVICE_LINK_PREFIX)}

    # -- WireGuard

    def _state(self) -> DeviceState:
        return inside(self.name, partial(wireguard.state, self.tunnel))

    def _add_tunnel(self, key: str, port: int) -> None:
        """Create the WireGuard device without peers, in place of an existing one."""
        self._remove_tunnel()
        wireguard.refuse_taken(port, "device_port")
        self._create()
        wireguard.make(self.tunnel)
        try:
            wireguard.set_device(self.tunnel, key=key, port=port)
            run("ip", "link", "set", self.tunnel, "mtu", str(_MTU_BYTES), "netns", self.name)
            run("ip", "-n", self.name, "link", "set", self.tunnel, "up")
        except (WireguardUnusable, NamespaceUnusable, OSError):
            self._remove_tunnel()
            raise
        self._key = key
        # wireguard-go takes up to a second to notice that its device is up in another namespace.
        until = monotonic() + _LISTENS_WITHIN_S
        while not in_use([port]) and monotonic() < until:
            sleep(0.02)
        wireguard.enlarge_buffers(self.tunnel)

    def _remove_tunnel(self) -> None:
        """Remove the WireGuard device, also one that a killed agent has left in the host's namespace."""
        wireguard.remove(self.tunnel)
        if namespaces.exists(self.name):
            inside(self.name, partial(wireguard.remove, self.tunnel))

    def _set_peers(self, desired: Mapping[str, tuple[str, ...]], actual: DeviceState) -> bool:
        """Return whether a peer has changed.

        A peer that loses all its addresses forgets its handshake, so that only a later one claims the port.
        """
        wanted = {key: frozenset(map(host_prefix, addresses)) for key, addresses in desired.items()}
        present = {key: peer.allowed_ips for key, peer in actual.peers.items()}
        changes = {key: wanted.get(key) for key in {*wanted, *present} if wanted.get(key) != present.get(key)}
        anew = [key for key, prefixes in changes.items() if not prefixes]
        inside(self.name, partial(wireguard.set_allowed_ips, self.tunnel, changes, anew=anew))
        return bool(changes)

    # -- forwarding

    def _forward(self, desired: Collection[DeviceLink]) -> None:
        """Forward between the tunnel and these veths, and remove all other veths."""
        self._write_filter(desired)
        for name in self._links().keys() - {each.name for each in desired}:
            links.remove(name)
        present = self._links()
        for each in desired:
            if each.name not in present:
                self.add_link(each.name)
            links.set_up(each.name, End(mac=each.mac, mtu_bytes=each.mtu_bytes), namespace=self.name)
        tables = {name: _FIRST_TABLE + index for name, index in self._links().items()}
        for version in versions():
            wanted = {
                line
                for each in desired
                for line in self._routing(each, tables[each.first or each.name], version)
            }
            actual = set(self._read_routing(version))
            lines = [
                "link set lo up",
                f"link set {self.tunnel} up",
                f"route replace default dev {self.tunnel}",
                *(each.replace(" ", " del ", 1) for each in sorted(actual - wanted)),
                *(each.replace(" ", " add ", 1) for each in sorted(wanted - actual)),
            ]
            run("ip", f"-{version}", "-n", self.name, "-batch", "-", lines="\n".join(lines) + "\n")

    def _routing(self, link: DeviceLink, table: int, version: int) -> Iterator[str]:
        """Yield a device's rules and routes of one IP version, as lines for ip(8) without their verb."""
        for address in link.addresses:
            if span(address).version == version:
                yield _rule(address, self.tunnel, table)
        for route in link.routes:
            if span(route.prefix).version == version:
                yield _route(route, link.name, table)

    def _read_routing(self, version: int) -> Iterator[str]:
        def read(*what: str) -> Iterator[dict[str, str]]:
            listed = json.loads(output("ip", f"-{version}", "-n", self.name, "-json", *what) or "[]")
            return (each for each in listed if each.get("table", "").isdigit())

        for each in read("rule", "show"):
            yield _rule(each["src"], each["iif"], int(each["table"]))
        for each in read("route", "show", "table", "all"):
            prefix = each["dst"] if "/" in each["dst"] else host_prefix(each["dst"])
            route = DeviceRoute(prefix, each.get("gateway"), each.get("type") != "unreachable")
            yield _route(route, each.get("dev", ""), int(each["table"]))

    def _write_filter(self, desired: Iterable[DeviceLink]) -> None:
        rules, leaving, arriving = list[str](), list[str](), list[str]()
        pairs: dict[str, list[str]] = {}
        for link in desired:
            for client, port in link.translations:
                ip = "ip6" if ":" in client else "ip"
                leaving.append(f'oifname "{link.name}" {ip} saddr {client} {ip} saddr set {port}')
                arriving.append(f'iifname "{link.name}" {ip} daddr {port} {ip} daddr set {client}')
            if link.expires_at is not None:
                expired = f'"{link.name}" meta time >= {link.expires_at} drop'
                rules += f"iifname {expired}", f"oifname {expired}"
            for address in link.addresses:
                pairs.setdefault("ip6" if ":" in address else "ip", []).append(f'"{link.name}" . {address}')
        for family, own in pairs.items():
            elements = f"{{ {', '.join(own)} }}"
            rules.append(f'iifname "{self.tunnel}" oifname . {family} saddr {elements} accept')
            rules.append(f'oifname "{self.tunnel}" iifname . {family} daddr {elements} accept')
        chains = (
            nftables.chain("forward", rules, hook="filter hook forward priority filter; policy drop"),
            nftables.chain("leaving", leaving, hook="filter hook postrouting priority srcnat"),
            nftables.chain("arriving", arriving, hook="filter hook prerouting priority raw"),
        )
        inside(self.name, partial(nftables.Table("inet plait-devices").write, *chains))


def _rule(source: str, tunnel: str, table: int) -> str:
    return f"rule priority {_FIRST_TABLE} from {source} iif {tunnel} lookup {table}"


def _route(route: DeviceRoute, link: str, table: int) -> str:
    if not route.is_reachable:
        return f"route unreachable {route.prefix} table {table}"
    via = "" if route.gateway is None else f" via {route.gateway} onlink"
    return f"route {route.prefix}{via} dev {link} table {table}"
