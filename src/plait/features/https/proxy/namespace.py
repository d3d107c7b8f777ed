"""The links, routes, translations and counters in the proxy's namespace.

    leaving    SOURCE --> alias          becomes   the proxy's port --> the service, on its network's link
    arriving   the service --> the port  becomes   alias --> SOURCE

Rule 1: this translation has no state, so it survives any restart, and equal addresses can't be mixed.
Rule 2: only answers and the requests of devices arrive from a network, and the namespace forwards nothing.
Rule 3: the port that Caddy dials becomes the service's by DNAT, so a change of it moves only new connections.
Rule 4: the kernel counts the backends' answers by their status lines, which begin a segment in HTTP/1.
Source: nft(8), "payload statement".
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from ipaddress import ip_address
from itertools import product
from typing import NamedTuple

from plait.features.https.model import HTTP_PORT, HTTPS_PORT
from plait.features.https.proxy.addresses import ALIASES, GATEWAY, PUBLIC, SOURCE
from plait.features.https.proxy.answers import Answers
from plait.features.https.proxy.caddy_config import Target
from plait.model.routing.host_uplink import version_of
from plait.net.devices import namespaces
from plait.net.devices.links import End
from plait.net.host_uplink import link
from plait.net.ip import sysctl
from plait.net.netfilter import nftables

PUBLIC_INTERFACE = "public"
CHECK_PORTS = range(2100, 8000)
"""The source ports of the checks' requests, whose answers are not counted. Caddy's are higher."""
_TABLE = "plait-proxy"
_FIRST_DIGITS = {"errors": hex(ord("5")), "others": f"{hex(ord('2'))}-{hex(ord('4'))}"}
_HEADER_WORDS = 8, 5
"""The length of a TCP header with and without timestamps. `@ih` would need Linux 5.16."""
_IP = {4: "ip", 6: "ip6"}
_SETTINGS = {
    # A new namespace inherits the host's forwarding.
    "ipv4/ip_forward": "0",
    "ipv6/conf/all/forwarding": "0",
    "ipv6/conf/default/accept_ra": "0",
    "ipv6/conf/default/accept_dad": "0",
    "ipv4/ip_local_port_range": "10000 65535",
    "ipv4/ip_unprivileged_port_start": "0",
    "ipv4/tcp_tw_reuse": "1",
    # At a reload Caddy closes its listening sockets, which would reset the connections in their queues.
    "ipv4/tcp_migrate_req": "1",
    "netfilter/nf_conntrack_tcp_be_liberal": "1",
    "netfilter/nf_conntrack_tcp_timeout_time_wait": "10",
}


class Upstream(NamedTuple):
    """A service, backend or device behind its alias, and the proxy's interface and address towards it."""

    alias: str
    address: str
    mac: str
    interface: str
    source: str
    is_device: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Wiring:
    """The desired state. `ends`: the settings of each interface. `peers`: the other proxies' addresses.

    `ports`: the service's port for each target of Caddy's. Connections to other targets are dropped.
    """

    ends: Mapping[str, End]
    upstreams: tuple[Upstream, ...] = ()
    peers: tuple[str, ...] = ()
    ports: Mapping[Target, int] = field(default_factory=dict)

    def chains(self) -> list[str]:
        """Return the chains and sets of the namespace's table of nftables."""
        leaving, arriving = list[str](), ['iifname "lo" accept']
        for version, ip in _IP.items():
            arriving.append(f'iifname "{PUBLIC_INTERFACE}" {ip} saddr {ALIASES[version]} drop')
            if own := [each for each in self.upstreams if version_of(each.alias) == version]:
                sources = ", ".join(f"{each.alias} : {each.source}" for each in own)
                targets = ", ".join(f"{each.alias} : {each.address}" for each in own)
                aliases = ", ".join(f'"{each.interface}" . {each.address} : {each.alias}' for each in own)
                devices = ", ".join(f'"{each.interface}" . {each.address}' for each in own if each.is_device)
                requests = f"iifname . {ip} saddr {{ {devices} }} tcp dport {{ {HTTP_PORT}, {HTTPS_PORT} }}"
                leaving += (
                    f"{condition} {ip} saddr set {ip} daddr map {{ {sources} }} "
                    f"{ip} daddr set {ip} daddr map {{ {targets} }} accept"
                    for condition in ("ct mark 1", "ct direction reply")
                )
                arriving += (
                    f"{condition} {ip} saddr set iifname . {ip} saddr map {{ {aliases} }} "
                    f"{ip} daddr set {SOURCE[version]} accept"
                    for condition in ("tcp flags & (syn | ack) != syn", *([requests] if devices else ()))
                )
        leaving.insert(0, f'oifname {{ "lo", "{PUBLIC_INTERFACE}" }} accept')
        arriving.append(f'iifname "{PUBLIC_INTERFACE}" accept')
        return [
            nftables.chain("ports", self._dnat(), hook="nat hook output priority -100"),
            # The connection tracker must see only aliases, so both chains are on its far side.
            nftables.chain("leaving", leaving, hook="filter hook postrouting priority 200; policy drop"),
            nftables.chain("arriving", arriving, hook="filter hook prerouting priority raw; policy drop"),
            *_counters(),
        ]

    def _dnat(self) -> Iterator[str]:
        """The mark lets a connection leave. Its status would lack `dnat` if both ports are equal."""
        for (alias, dialled), port in self.ports.items():
            ip = _IP[version_of(alias)]
            yield f"{ip} daddr {alias} tcp dport {dialled} ct mark set 1 dnat {ip} to {Target(alias, port)}"

    def routes(self) -> dict[str, str]:
        """Return the arguments of the route to each alias and peer. Without one, connections fail at once."""
        found = dict.fromkeys(self.peers, f"dev {PUBLIC_INTERFACE}")
        for each in self.upstreams:
            found[each.alias] = f"dev {each.interface} src {SOURCE[version_of(each.alias)]}"
        return found


def _counters() -> Iterator[str]:
    """Yield the sets that count by target, which outlast a write of the table, and their chains."""
    entries = [f'iifname "{PUBLIC_INTERFACE}" accept', f"tcp dport < {CHECK_PORTS.stop} accept"]
    for version, name in product(_IP, _FIRST_DIGITS):
        kind = f"type ipv{version}_addr . inet_service; flags dynamic, timeout; timeout 1d; size 65535"
        yield f"set {name}{version} {{ {kind}; }}"
    for words in _HEADER_WORDS:
        start, rules = 32 * words, []
        for (version, ip), (name, digits) in product(_IP.items(), reversed(_FIRST_DIGITS.items())):
            count = f"update @{name}{version} {{ {ip} saddr . tcp sport counter }}"
            rules.append(f"@th,{start + 72},8 {digits} {count} accept")
        yield nftables.chain(f"status{words}", rules)
        entries.append(f"tcp doff {words} @th,{start},56 0x{b'HTTP/1.'.hex()} goto status{words}")
    # The source port is the dialled one only after the reverse of the DNAT.
    yield nftables.chain("answers", entries, hook="filter hook input priority 200")


def answers() -> dict[Target, Answers]:
    """Return the answers of each target so far. It has to run in the namespace. Raises OSError."""
    counts: dict[Target, dict[str, int]] = {}
    for version, name in product(_IP, _FIRST_DIGITS):
        for key, packets in nftables.counted_elements(_TABLE, f"{name}{version}"):
            target = Target(str(ip_address(key[:-4])), int.from_bytes(key[-4:-2]))
            counts.setdefault(target, {})[name] = packets
    return {target: Answers(**by_name) for target, by_name in counts.items()}


def create(name: str) -> None:
    """Create the namespace, closed to all networks, unless it exists. Raises NamespaceUnusable, OSError."""
    if not namespaces.exists(name):
        namespaces.make(name)
        namespaces.inside(name, lambda: _apply(Wiring(ends={})))


def apply(name: str, wiring: Wiring) -> None:
    """Bring the namespace to the desired state; connections go on. Raises NamespaceUnusable, OSError."""
    namespaces.inside(name, lambda: _apply(wiring))


def _apply(wiring: Wiring) -> None:
    sysctl.write(_SETTINGS)
    nftables.Table(f"inet {_TABLE}").write(*wiring.chains())
    namespaces.batch(*_links(wiring), *_routes(wiring))


def _links(wiring: Wiring) -> Iterator[str]:
    yield "link set lo up"
    for version in link.versions():
        yield f"address replace {SOURCE[version]} dev lo scope host"
        yield f"route replace unreachable {ALIASES[version]}"
    yield f"route replace unreachable {PUBLIC[4]}"
    macs = {each["ifname"]: each["address"] for each in link.ip("link") if "address" in each}
    for interface, end in wiring.ends.items():
        # Setting a MAC, even the same one, would flush the neighbours.
        mac = "" if macs.get(interface) == end.mac else f"address {end.mac}"
        mtu = "" if end.mtu_bytes is None else f"mtu {end.mtu_bytes}"
        yield f"link set {interface} {mac} {mtu} up"
    for each in wiring.ends[PUBLIC_INTERFACE].addresses if wiring.ends else ():
        address = each.partition("/")[0]
        yield f"address replace {address} dev {PUBLIC_INTERFACE}"
        yield f"route replace default via {GATEWAY[version_of(address)]} dev {PUBLIC_INTERFACE} onlink"


def _routes(wiring: Wiring) -> Iterator[str]:
    wanted = wiring.routes()
    for version in link.versions():
        present = link.ip(f"-{version}", "route", "show", "protocol", "static")
        yield from (f"route del {route['dst']}" for route in present if route["dst"] not in wanted)
    # The kernel looks the neighbour up after the translation, and could not ask for it without an address.
    for each in wiring.upstreams:
        yield f"neighbour replace {each.address} lladdr {each.mac} dev {each.interface} nud permanent"
    yield from (f"route replace {address} {way} protocol static" for address, way in wanted.items())
