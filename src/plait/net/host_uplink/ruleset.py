"""The host uplink's table of nftables, as text. Pure.

    to a published port of the host   DNAT to the switch's address; the client's address stays
    from the switch                   masquerade, by whichever route the host has
    back into the switch              SNAT to GATEWAY from loopback, to PROXY from the host's own endpoints

Other programs' firewalls accept everything of the link (`firewalls.py`), so this table does the dropping.
Source: nft(8).
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from ipaddress import ip_address

from plait.model.host_address import LINK_LOCAL_V4
from plait.model.host_uplink import (
    EVERY_ADDRESS,
    GATEWAY,
    PROXY,
    SUBNETS,
    Listener,
    version_of,
)
from plait.model.policy import Protocol
from plait.net.conntrack import Connection
from plait.net.host_uplink.link import DEVICE
from plait.wire.internet import PROTO_TCP, PROTO_UDP

TABLE = "inet plait-host"
HOST_NETWORKS = "to-*"
"""The host's own interfaces in networks (option host_networks)."""
_IP = {4: "ip", 6: "ip6"}
_PROTOCOLS = {PROTO_TCP: Protocol.TCP, PROTO_UDP: Protocol.UDP}
_IN, _OUT = f'iifname "{DEVICE}"', f'oifname "{DEVICE}"'


@dataclass(frozen=True, slots=True, kw_only=True)
class Ruleset:
    """`exits`: the switch's SNAT addresses by IP version. `published`: its port for each of the host's.

    Endpoints open no connections to `tunnel_ports`, into the prefix `mesh`, or out of `closed_devices`.
    `guarded`: see `forwarding.py`. `docker_dns`: see `docker_dns.py`.
    """

    exits: Mapping[int, str]
    published: Mapping[Listener, int] = field(default_factory=dict)
    tunnel_ports: tuple[int, ...] = ()
    mesh: str | None = None
    closed_devices: tuple[str, ...] = ()
    guarded: Mapping[int, tuple[str, ...]] = field(default_factory=dict)
    docker_dns: str | None = None

    def text(self) -> str:
        """Return a script that replaces the table's rules in one transaction."""
        dnat = "fib daddr type local jump published", *self._docker_dns()
        chains = {
            "published": self._published(),
            # A neighbour can send packets to 127.0.0.1, and must not reach ports that are published there.
            "prerouting": [_hook("nat", "prerouting", -105), "ip daddr 127.0.0.0/8 return", *dnat],
            "output": [_hook("nat", "output", -105), "ip6 daddr ::1 return", *dnat],
            "postrouting": [_hook("nat", "postrouting", 95), *self._sources()],
            "egress": [_hook("filter", "prerouting", -150), *self._egress()],
            "forward": [_hook("filter", "forward", -5), *self._forward()],
        }
        body = "".join(
            f"  chain {name} {{\n" + "".join(f"    {rule}\n" for rule in rules) + "  }\n"
            for name, rules in chains.items()
        )
        return f"add table {TABLE}\nflush table {TABLE}\ntable {TABLE} {{\n{body}}}\n"

    def is_stale(self, connection: Connection, own: set[str]) -> bool:
        """Return whether a connection has another translation than these rules give. `own`: the host's.

        The kernel decides by a connection's first packet, and a UDP client that keeps sending never has
        another first one.
        """
        exit = self.exits.get(version_of(connection.source))
        is_to_host = connection.destination in own or ip_address(connection.destination).is_loopback
        if not is_to_host:
            return connection.source == exit == connection.reply_destination
        protocol = _PROTOCOLS.get(connection.protocol)
        addresses = (connection.destination, EVERY_ADDRESS[version_of(connection.destination)])
        is_published = protocol is not None and any(
            Listener(protocol, each, connection.destination_port) in self.published for each in addresses
        )
        if connection.reply_source == exit:
            return not is_published
        return is_published and protocol is Protocol.UDP and connection.destination != "::1"

    def _published(self) -> Iterator[str]:
        ports: dict[tuple[str, Protocol, int | None], list[int]] = {}
        for at, number in sorted(self.published.items()):
            other = None if number == at.number else number
            ports.setdefault((at.address, at.protocol, other), []).append(at.number)
        for (address, protocol, other), numbers in ports.items():
            version = version_of(address)
            ip, exit = _IP[version], self.exits[version]
            to = (
                f"meta nfproto ipv{version}" if address == EVERY_ADDRESS[version] else f"{ip} daddr {address}"
            )
            target = exit if other is None else f"{exit}:{other}" if version == 4 else f"[{exit}]:{other}"
            yield f"{to} {protocol} dport {_set(numbers)} dnat {ip} to {target}"

    def _docker_dns(self) -> Iterator[str]:
        if self.docker_dns is not None:
            query = f"ip daddr {LINK_LOCAL_V4} meta l4proto {{ tcp, udp }} th dport 53"
            for device in self.guarded.get(4, ()):
                yield f'iifname "{device}" return'
            yield f'{query} oifname != "{HOST_NETWORKS}" dnat ip to {self.docker_dns}'

    def _sources(self) -> Iterator[str]:
        yield f"{_OUT} ip saddr 127.0.0.0/8 snat ip to {GATEWAY[4]}"
        for version, exit in self.exits.items():
            ip = _IP[version]
            yield f"{_OUT} {ip} saddr {exit} snat {ip} to {PROXY[version]}"
            yield f"{ip} saddr {exit} masquerade"

    def _egress(self) -> Iterator[str]:
        # Every packet of the host meets these rules, so each begins with the match that fails soonest.
        opening = f"{_IN} ct direction original"
        yield f"meta l4proto gre {_IN} drop"
        if self.tunnel_ports:
            yield f"udp dport {_set(self.tunnel_ports)} {opening} drop"
        if self.mesh is not None:
            yield f"ip daddr {self.mesh} {opening} drop"

    def _forward(self) -> Iterator[str]:
        yield "ct state established,related accept"
        # Only the host may have the addresses of the link. The kernel checks that for IPv4 alone.
        yield f'{_OUT} iifname != "{DEVICE}" ip6 saddr {_set((SUBNETS[6], PROXY[6]))} drop'
        yield "ct status dnat accept"
        yield f"{_OUT} drop"
        yield f"{_IN} ct state invalid drop"  # It would leave untranslated.
        for device in self.closed_devices:
            yield f'{_IN} oifname "{device}" drop'
        for version, devices in self.guarded.items():
            for device in devices:
                yield f'meta nfproto ipv{version} iifname "{device}" drop'


def _hook(kind: str, hook: str, priority: int) -> str:
    return f"type {kind} hook {hook} priority {priority}; policy accept;"


def _set(elements: Iterable[object]) -> str:
    return f"{{ {', '.join(map(str, elements))} }}"
