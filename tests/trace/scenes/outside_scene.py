"""Two hosts with a way out, and what they remember of connections: the world that north-south is tried in.

wan        VNI 900, 198.51.100.0/24 and 2001:db8:1::/64, their gateways .1 and ::1; h1 is .11 there, h2 .12
router r1  web (10.1.0.0/24, fd00:1::/64): a and c on h1, b on h2; IPv6 is translated
router r2  twin, of another tenant: web's prefixes and addresses, x on h1; IPv6 is routed
floating   198.51.100.100 and 2001:db8:1::100 are c's
published  8080/tcp leads to port 80 of a, 8081/tcp to port 80 of b, at every host; 9000/udp to b at h2
"""

from collections.abc import Mapping
from functools import cache

import msgspec
from tests.trace.declared import check

from plait.compile import Compiler, compile_all
from plait.flows.flow import Flow
from plait.flows.packet import Packet
from plait.flows.trace import End, Sent, Switch, Trace
from plait.flows.tracker import Tracker
from plait.model.entities import FixedAddress, LiveHost, Network, Subnet, Transport
from plait.model.routing.external import (
    FloatingAddress,
    HostSnatAddresses,
    Publication,
    RouterGateway,
    V6Egress,
)
from plait.model.routing.routers import Router, RouterInterface
from plait.model.security.policy import Protocol
from plait.model.view.numbering import renumber
from plait.model.view.records import Change, Neighbour, Tunnels, Uplinks
from plait.model.view.view import View

from .scene import SceneEndpoint, known

VTEPS = {"h1": "172.16.0.1", "h2": "172.16.0.2"}
TUNNELS = {Transport.VXLAN: 101}
UPLINK, TUNNEL = 64001, 101
WAN_VNI = 900
NETWORKS = (
    Network(id="wan", name="wan", vni=WAN_VNI, physical="wan"),
    Network(id="web", name="web", vni=100, mtu_bytes=1450),
    Network(id="twin", name="twin", vni=400, mtu_bytes=1400),
)
PREFIXES = {"wan": ("198.51.100.0/24", "2001:db8:1::/64"), "web": ("10.1.0.0/24", "fd00:1::/64")}
PREFIXES["twin"] = PREFIXES["web"]
ROUTER_MAC = "02:99:00:00:00:01"
GATEWAY_MAC = "02:0f:00:00:00:01"
EXITS = {"h1": ("198.51.100.11", "2001:db8:1::11"), "h2": ("198.51.100.12", "2001:db8:1::12")}
EXIT_MAC = {"h1": "02:ee:00:00:00:11", "h2": "02:ee:00:00:00:12"}
FLOATING = ("198.51.100.100", "2001:db8:1::100")
FLOATING_MAC = {4: "02:f0:00:00:00:04", 6: "02:f0:00:00:00:06"}
CLIENT = ("203.0.113.9", "2001:db8:9::9")


class Inside(SceneEndpoint, frozen=True):
    """An endpoint; those of web and twin have the same addresses."""

    @property
    def ip(self) -> str:
        return f"10.1.0.{self.number}"

    @property
    def ip6(self) -> str:
        return f"fd00:1::{self.number:x}"


A = Inside("a", "web", 10, host="h1", ofport=1)
C = Inside("c", "web", 12, host="h1", ofport=2)
X = Inside("x", "twin", 10, host="h1", ofport=3)
B = Inside("b", "web", 11, host="h2", ofport=1)
ENDPOINTS = (A, B, C, X)


def of(version: int, both: tuple[str, str]) -> str:
    return both[version == 6]


def _external(host: str) -> list[Change]:
    changes = [Change(Uplinks, "", Uplinks((("wan", UPLINK),)))]
    if host in EXITS:
        addresses = tuple(FixedAddress(f"wan{v}", of(v, EXITS[host])) for v in (4, 6))
        exit = HostSnatAddresses(host=host, network="wan", mac=EXIT_MAC[host], addresses=addresses)
        changes.append(Change(HostSnatAddresses, exit.id, exit))
    for version in (4, 6):
        floating = FloatingAddress(
            id=f"f{version}",
            name=f"f{version}",
            network="wan",
            subnet=f"wan{version}",
            address=of(version, FLOATING),
            mac=FLOATING_MAC[version],
            port="c",
            port_network="web",
            inside=of(version, (C.ip, C.ip6)),
        )
        changes.append(Change(FloatingAddress, floating.id, floating))
        for address in (of(version, PREFIXES["wan"]).split("/")[0].removesuffix("0"),):
            neighbour = Neighbour("wan", f"{address}1", GATEWAY_MAC)
            changes.append(Change(Neighbour, neighbour.id, neighbour))
    changes += [Change(Publication, each.id, each) for each in PUBLICATIONS]
    return changes


def _published(number: int, protocol: Protocol, to: SceneEndpoint, host: str | None = None) -> Publication:
    return Publication(
        id=f"p{number}",
        name=f"p{number}",
        network="wan",
        protocol=protocol,
        number=number,
        target_port=80,
        host=host,
        port=to.name,
        port_network=to.network,
        inside=(to.ip, to.ip6),
    )


PUBLICATIONS = (
    _published(8080, Protocol.TCP, A),
    _published(8081, Protocol.TCP, B),
    _published(9000, Protocol.UDP, B, "h2"),
)


def view_of(host: str, *more: Change) -> View:
    """Return the view of a host after the changes in `more`."""
    view = View(host)
    changes = [Change(Network, each.id, each) for each in NETWORKS]
    changes += [Change(LiveHost, name, LiveHost(name=name, vtep=vtep)) for name, vtep in VTEPS.items()]
    changes.append(Change(Tunnels, "", Tunnels(((Transport.VXLAN, TUNNEL),))))
    for network, both in PREFIXES.items():
        for version in (4, 6):
            prefix = of(version, both)
            gateway = prefix.split("/")[0].removesuffix("0") + "1"
            id = f"{network}{version}"
            subnet = Subnet(id=id, name=id, network=network, prefix=prefix, gateway=gateway)
            changes.append(Change(Subnet, id, subnet))
            if network == "wan":
                continue
            interface = RouterInterface(
                router="r2" if network == "twin" else "r1",
                network=network,
                subnet=id,
                prefix=prefix,
                address=gateway,
                mac=ROUTER_MAC,
            )
            changes.append(Change(RouterInterface, interface.id, interface))
    for name, vni, v6 in (("r1", 1001, V6Egress.NAT66), ("r2", 1002, V6Egress.ROUTED)):
        router = Router(id=name, name=name, vni=vni, gateway=RouterGateway(network="wan", v6=v6))
        changes.append(Change(Router, name, router))
    changes += _external(host)
    for each in ENDPOINTS:
        changes += known(each if each.host == host else msgspec.structs.replace(each, ofport=None))
    view.apply(renumber(view, view.apply([*changes, *more])))
    return view


@cache
def compiled(host: str) -> Compiler:
    return compile_all(view_of(host))


def switch_of(compiler: Compiler) -> Switch:
    """All flows do what their tables declare."""
    flows = [Flow(key, entry.instructions) for key, entry in compiler.flows.items()]
    for each in flows:
        check(each)
    groups = [entry.group for entry in compiler.groups.values()]
    return Switch(flows, groups, TUNNELS.values())


class Hosts:
    """Both switches, and what each remembers. `more` happened at a host since."""

    def __init__(self, more: Mapping[str, tuple[Change, ...]] = {}, vteps: Mapping[str, str] = VTEPS) -> None:
        self.vteps = vteps
        self.switches = {
            host: switch_of(compile_all(view_of(host, *more[host])) if host in more else compiled(host))
            for host in vteps
        }
        self.trackers = {host: Tracker() for host in vteps}

    def sent(self, host: str, ofport: int, packet: Packet) -> tuple[str, End]:
        """Where a packet ends that comes in by a port of a host; tunnels are followed."""
        trace = self.switches[host].trace(packet, ofport, tracker=self.trackers[host])
        end = the_end(trace)
        while isinstance(end, Sent):
            near, host = host, next(name for name, vtep in self.vteps.items() if _number(vtep) == end.vtep)
            trace = self.switches[host].trace(
                end.packet,
                end.ofport,
                tun_id=end.tun_id,
                tun_src=_number(self.vteps[near]),
                tracker=self.trackers[host],
            )
            end = the_end(trace)
        return host, end


def the_end(trace: Trace) -> End:
    (end,) = trace.ends
    return end


def _number(address: str) -> int:
    a, b, c, d = map(int, address.split("."))
    return a << 24 | b << 16 | c << 8 | d
