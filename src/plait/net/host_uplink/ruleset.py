"""The host uplink's table of nftables, as text. Pure.

    to a published port of the host   DNAT to a routed endpoint, or to the switch; the source stays
    from the switch                   masquerade, by whichever route the host has
    back into the switch              SNAT to the gateway from loopback, to PROXY from the host's endpoints;
                                      all other forwarded packets keep their source

The kernel takes the first translation that any chain makes. So the first two come behind the priorities of
iptables, and the operator's NAT wins. The third comes first of all, because security groups rely on its
addresses: a masquerade of libvirt or of a VPN would give its clients the host's. Kubernetes' ports come
before iptables, too, because a kube-proxy that still runs would forward their clients as the node.

No rule names a routed subnet, so only a container with published ports changes the table.

Docker's chain accepts everything of the link (`firewalls.py`), so this table does the dropping.
Source: nft(8).
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from ipaddress import ip_address
from typing import NamedTuple

from plait.flows.alias import FIRST_CHECK_PORT
from plait.model.messages import socket_text
from plait.model.networks.host_address import LINK_LOCAL_V4
from plait.model.routing.host_uplink import (
    DNS_CLIENT,
    EVERY_ADDRESS,
    GATEWAY,
    HAIRPIN_PORTS,
    PROXY,
    SUBNETS,
    Listener,
    version_of,
)
from plait.model.routing.topology import span
from plait.model.security.policy import Protocol
from plait.net.host_uplink.docker_dns import QUERY
from plait.net.host_uplink.link import DEVICE
from plait.net.netfilter.conntrack import Connection
from plait.net.netfilter.nftables import chain
from plait.wire.internet import PROTO_GRE, PROTO_TCP, PROTO_UDP

TABLE = "inet plait-host"
HOST_NETWORKS = "to-*"
"""The host's own interfaces in networks (option host_networks)."""
_IP = {4: "ip", 6: "ip6"}
_PROTOCOLS = {PROTO_TCP: Protocol.TCP, PROTO_UDP: Protocol.UDP}
_IN, _OUT = f'iifname "{DEVICE}"', f'oifname "{DEVICE}"'
_WITH_PORTS = "meta l4proto { tcp, udp }"
_FIRST_NAT = -199
"""The kernel accepts no earlier priority for a chain of type nat."""
OWN_PORTS = range(HAIRPIN_PORTS.stop, FIRST_CHECK_PORT)
"""The source ports of the host as a gateway. The switch takes replies to higher ones for health checks."""
_HAIRPIN_PORTS, _OWN_PORTS = (f"{ports[0]}-{ports[-1]}" for ports in (HAIRPIN_PORTS, OWN_PORTS))


class Target(NamedTuple):
    """The address and port behind a published port, and the host's address that loopback clients get.

    If a routed endpoint `is_unfiltered`, the host's routed endpoints get that address, too, as on a bridge.
    Security groups have to tell them from the host. `routed_from`: see `Publication`.
    `is_of_pods`: it is a port of a Service of Kubernetes.
    """

    address: str
    number: int
    gateway: str
    is_unfiltered: bool = False
    routed_from: tuple[str, ...] = ()
    is_of_pods: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Guard:
    """Keeps a host from routing for others in the IP `versions` that it forwards only for Plait.

    `routers`: the devices that forward an IP version by a setting of their own. `bridges`: names and MACs.
    `former`: see `migrations/forwarding.py`.
    """

    versions: tuple[int, ...] = ()
    routers: tuple[tuple[int, str], ...] = ()
    bridges: tuple[tuple[str, str], ...] = ()
    former: Mapping[int, tuple[str, ...]] = field(default_factory=dict)

    def rules(self) -> Iterator[str]:
        """Yield the rules for packets that neither come from the link nor go to it."""
        for version, device in self.routers:
            yield f'meta nfproto ipv{version} iifname "{device}" return'
        # With br_netfilter, a bridge's own frames pass this hook, too. Only routed ones have its MAC.
        for name, mac in self.bridges:
            yield f'iifname "{name}" ether daddr {mac} drop'
            yield f'oifname "{name}" iifname != "{name}" drop'
        # An engine that creates a bridge while no agent runs has switched forwarding on for it.
        yield 'meta iifkind "bridge" return'
        yield 'meta oifkind "bridge" ct status snat,dnat return'
        yield "drop"


@dataclass(frozen=True, slots=True, kw_only=True)
class Ruleset:
    """`exits`: the switch's SNAT addresses by IP version. `published`: the target of each port.

    The ports that are `closed` take no forwarded connection.
    Endpoints open no connections to `tunnel_ports`, into the prefix `mesh`, or out of `closed_devices`.
    The containers on `engines_bridges` get the same addresses at published ports as the host's endpoints.
    `docker_dns`: see `docker_dns.py`; with `resolved_bridges`, the queries from these and from the host go to
    Plait's resolver instead.
    """

    exits: Mapping[int, str]
    published: Mapping[Listener, Target] = field(default_factory=dict)
    closed: frozenset[Listener] = frozenset()
    tunnel_ports: tuple[int, ...] = ()
    mesh: str | None = None
    closed_devices: tuple[str, ...] = ()
    engines_bridges: tuple[str, ...] = ()
    guard: Guard = field(default_factory=Guard)
    docker_dns: str | None = None
    resolved_bridges: tuple[str, ...] | None = None

    def chains(self) -> list[str]:
        """Return the chains of the table. A chain keeps its priority, so a new one needs a new name."""
        dnat = *self._routed_ports(), "fib daddr type local jump published", *self._docker_dns()
        return [
            chain("published", self._published()),
            *self._before_kube_proxy(),
            chain("unrelated", self.guard.rules()),
            # A namespace inside an endpoint may not know the MTU, and a server may never get the ICMP error.
            chain("mss", (f"{link} tcp option maxseg size set rt mtu" for link in (_IN, _OUT))),
            # A neighbour can send packets to 127.0.0.1, and must not reach ports that are published there.
            chain(
                "dnat_arriving", ("ip daddr 127.0.0.0/8 return", *dnat), hook=_hook("nat", "prerouting", -95)
            ),
            chain("dnat_local", ("ip6 daddr ::1 return", *dnat), hook=_hook("nat", "output", -95)),
            chain("snat_entering", self._sources(), hook=_hook("nat", "postrouting", _FIRST_NAT)),
            chain("snat_leaving", [f"{_IN} masquerade"], hook=_hook("nat", "postrouting", 105)),
            chain("egress", self._egress(), hook=_hook("filter", "prerouting", -150)),
            chain("forward", self._forward(), hook=_hook("filter", "forward", -5)),
        ]

    def is_stale(self, connection: Connection, own: set[str], routed: Iterable[str] = ()) -> bool:
        """Return whether a connection has another translation than these rules give.

        `own`: the host's addresses. `routed`: the prefixes that are routed into the switch, or just were.
        The kernel decides by a connection's first packet, and a UDP client that keeps sending never has
        another first one.
        """
        version, protocol = version_of(connection.source), _PROTOCOLS.get(connection.protocol)
        exit = self.exits.get(version)

        def is_inside(address: str) -> bool:
            is_routed = address not in own and any(span(each).covers(span(address)) for each in routed)
            return address == exit or is_routed

        def target_at(address: str, number: int) -> Target | None:
            addresses = address, EVERY_ADDRESS[version]
            found = (self.published.get(Listener(protocol, each, number)) for each in addresses if protocol)
            return next(filter(None, found), None)

        if connection.destination not in own and not ip_address(connection.destination).is_loopback:
            if connection.source == connection.reply_destination:
                return is_inside(connection.source)
            # A server that has sent from its published port would keep that peer from its successor.
            target = target_at(connection.reply_destination, connection.reply_destination_port)
            is_replaced = target is not None and target.address not in (exit, connection.source)
            return protocol is Protocol.UDP and is_replaced and is_inside(connection.source)
        target = target_at(connection.destination, connection.destination_port)
        if connection.reply_source != connection.destination and is_inside(connection.reply_source):
            return target is None or connection.reply_source not in (exit, target.address)
        return target is not None and protocol is Protocol.UDP and connection.destination != "::1"

    def _before_kube_proxy(self) -> Iterator[str]:
        if ports := {at: to for at, to in self.published.items() if to.is_of_pods}:
            of_pods = Ruleset(exits=self.exits, published=ports)
            local = (f"fib daddr type local {rule}" for rule in of_pods._published())
            rules = "ip daddr 127.0.0.0/8 return", *of_pods._routed_ports(), *local
            yield chain("dnat_pods", rules, hook=_hook("nat", "prerouting", -105))

    def _published(self) -> Iterator[str]:
        ports: dict[tuple[str, Protocol, str], list[int]] = {}
        own = ((at, to) for at, to in self.published.items() if not to.routed_from)
        for at, (inside, number, *_) in sorted(own):
            target = inside if number == at.number else socket_text(inside, number)
            ports.setdefault((at.address, at.protocol, target), []).append(at.number)
        for (address, protocol, target), numbers in ports.items():
            version = version_of(address)
            ip = _IP[version]
            to = (
                f"meta nfproto ipv{version}" if address == EVERY_ADDRESS[version] else f"{ip} daddr {address}"
            )
            yield f"{to} {protocol} dport {_set(numbers)} dnat {ip} to {target}"

    def routed_addresses(self) -> set[str]:
        """Return the addresses with published ports that the host need not have."""
        return {at.address for at, to in self.published.items() if to.routed_from}

    def _routed_ports(self) -> Iterator[str]:
        for at, to in sorted(each for each in self.published.items() if each[1].routed_from):
            version = version_of(at.address)
            ip, inside = _IP[version], to.address if version == 4 else f"[{to.address}]"
            asked = f"{ip} daddr {at.address} {at.protocol} dport {at.number}"
            for clients in (each for each in to.routed_from if version_of(each) == version):
                yield f"{asked} {ip} saddr {clients} dnat {ip} to {inside}:{to.number}"
            yield f"{asked} drop"

    def _docker_dns(self) -> Iterator[str]:
        if self.docker_dns is not None:
            for device in self.guard.former.get(4, ()):
                yield f'iifname "{device}" return'
            query = f'{QUERY} oifname != "{HOST_NETWORKS}"'
            if self.resolved_bridges is not None and 4 in self.exits:
                for source in ("meta iif 0", *(f'iifname "{each}"' for each in self.resolved_bridges)):
                    yield f"{query} {source} dnat ip to {self.exits[4]}"
            yield f"{query} dnat ip to {self.docker_dns}"

    def _sources(self) -> Iterator[str]:
        if self.resolved_bridges is not None:
            yield f"{_OUT} ct original ip daddr {LINK_LOCAL_V4} ip daddr {SUBNETS[4]} snat ip to {DNS_CLIENT}"
        loopback = f"{_OUT} ip saddr 127.0.0.0/8"
        # A bridge's subnet may also be that of a network in Plait, so its addresses can't stay.
        names = (f'"{device}"' for device in (DEVICE, *self.engines_bridges))
        hairpin = f"{_OUT} iifname {_set(names)}" if self.engines_bridges else f"{_OUT} {_IN}"
        for to in sorted({each._replace(number=0) for each in self.published.values()}):
            version = version_of(to.address)
            ip, gateway = _IP[version], to.gateway if version == 4 else f"[{to.gateway}]"
            as_gateway = f"{ip} daddr {to.address} {_WITH_PORTS} snat {ip} to {gateway}"
            if version == 4 and to.gateway != GATEWAY[4]:
                yield f"{loopback} {as_gateway}:{_OWN_PORTS}"
            if to.is_unfiltered:
                yield f"{hairpin} {ip} saddr != {SUBNETS[version]} {as_gateway}:{_HAIRPIN_PORTS}"
        yield f"{loopback} snat ip to {GATEWAY[4]}"
        for version in self.exits:
            ip = _IP[version]
            yield f"{hairpin} meta nfproto ipv{version} snat {ip} to {PROXY[version]}"
            yield f"{_OUT} meta iif != 0 snat {ip} to {ip} saddr"
        yield f"{_OUT} meta iif 0 {_WITH_PORTS} th sport >= {FIRST_CHECK_PORT} snat to :{_OWN_PORTS}"

    def _egress(self) -> Iterator[str]:
        # Every packet of the host meets these rules, so each begins with the match that fails soonest.
        opening = f"{_IN} ct direction original"
        yield f"meta l4proto {PROTO_GRE} {_IN} drop"  # nft knows the name only from /etc/protocols.
        if self.tunnel_ports:
            yield f"udp dport {_set(self.tunnel_ports)} {opening} drop"
        if self.mesh is not None:
            yield f"ip daddr {self.mesh} {opening} drop"

    def _forward(self) -> Iterator[str]:
        # Every forwarded packet meets the rules up to the first `accept`, so they are few.
        yield "tcp flags & syn == syn jump mss"
        for version in self.guard.versions:
            yield f'meta nfproto ipv{version} iifname != "{DEVICE}" oifname != "{DEVICE}" jump unrelated'
        yield "ct state established,related accept"
        # Only the host may have the addresses of the link. The kernel checks that for IPv4 alone.
        yield f'{_OUT} iifname != "{DEVICE}" ip6 saddr {_set((SUBNETS[6], PROXY[6]))} drop'
        yield f"{_OUT} meta nfproto ipv6 fib saddr type local drop"
        yield f"{_OUT} ip saddr {DNS_CLIENT} drop"
        closed: dict[tuple[str, Protocol], set[int]] = {}
        for at in sorted(self.closed):
            closed.setdefault((self.published[at].address, at.protocol), set()).add(self.published[at].number)
        for (address, protocol), numbers in closed.items():
            to = f"{_IP[version_of(address)]} daddr {address}"
            yield f"{_OUT} {to} {protocol} dport {_set(sorted(numbers))} drop"
        yield "ct status dnat accept"
        yield f"{_OUT} drop"
        yield f"{_IN} ct state invalid drop"  # It would leave untranslated.
        for device in self.closed_devices:
            yield f'{_IN} oifname "{device}" drop'
        for version, devices in self.guard.former.items():
            for device in devices:
                yield f'meta nfproto ipv{version} iifname "{device}" drop'


def _hook(kind: str, hook: str, priority: int) -> str:
    return f"{kind} hook {hook} priority {priority}; policy accept"


def _set(elements: Iterable[object]) -> str:
    return f"{{ {', '.join(map(str, elements))} }}"
