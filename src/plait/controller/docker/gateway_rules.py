"""The rules for each port of Docker's gateway bridge, as a function of the host's links. Pure.

Rule 1: a port is guarded if its container has the automatic gateway, and no network with
`plait.gateway=docker`. All other ports are open: they only can't reach a guarded one, or use its addresses.
Rule 2: a guarded port is bound to its first MAC and IPv4 address, and exchanges packets only with the host.
Rule 3: while a container with the automatic gateway has no bound port, the host accepts nothing from unknown
ports. Docker creates the port after its last call to a plugin, and does not wait for the relay.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import NamedTuple

from plait.model.docker import GATEWAY_BRIDGE
from plait.net.bridge_ports import Addresses, Link
from plait.net.nftables import chain
from plait.wire.internet import PROTO_GRE

TABLE_NAME = "plait-relay"
TABLES = BRIDGE_TABLE, IP_TABLE, ARP_TABLE = f"bridge {TABLE_NAME}", f"inet {TABLE_NAME}", f"arp {TABLE_NAME}"
AUTOMATIC, CHOSEN = 0x706C0001, 0x706C0002
"""The device groups of Plait's links whose containers get the bridge: automatically, or by the option."""

_ALIAS = re.compile(r"plait: bound to ((?:[0-9a-f]{2}:){5}[0-9a-f]{2}) ([0-9.]+)")
_KNOWN = 0x08000000
"""A bit of the packet mark, from a known port up to the host's first hook. The family `bridge` can't tell
the bridge of an unknown port without an optional module, and the other families can't tell the port."""
_ONLY_THE_BRIDGE = f'iifname != "{GATEWAY_BRIDGE}" accept'


class Plan(NamedTuple):
    """The known ports by their index. `holds_unknown`: rule 3 applies."""

    bound: Mapping[int, Addresses]
    open: Mapping[int, Addresses | None]
    holds_unknown: bool


def alias_for(addresses: Addresses) -> str:
    """Return the alias that records a port's binding for as long as the port exists."""
    return f"plait: bound to {addresses.mac} {addresses.ip}"


def binding_of(port: Link) -> Addresses | None:
    match = _ALIAS.fullmatch(port.alias)
    return Addresses(*match.groups()) if match else None


def guarded_ports(ports: Iterable[Link], devices: Collection[Link]) -> list[Link]:
    """Apply rule 1. A bound port stays guarded without Plait's device, which a container may delete."""
    automatic, chosen = _namespaces(devices, AUTOMATIC), _namespaces(devices, CHOSEN)
    candidates = (port for port in ports if port.namespace is not None and port.namespace not in chosen)
    return [port for port in candidates if port.namespace in automatic or binding_of(port)]


def plan(ports: Collection[Link], devices: Collection[Link], behind: Mapping[Link, Addresses | None]) -> Plan:
    """Sort the bridge's `ports`. `behind` has all that have a carrier, with their containers' addresses."""
    guarded = guarded_ports(ports, devices)
    open_ports = {port.ifindex: behind[port] for port in behind.keys() - guarded}
    bound, served = {}, _namespaces(devices, CHOSEN)
    for port in guarded:
        if addresses := binding_of(port) or _unique_addresses(port, behind):
            bound[port.ifindex] = addresses
            served.add(port.namespace)
    is_awaited = any(device.group == AUTOMATIC and device.namespace not in served for device in devices)
    return Plan(bound, open_ports, holds_unknown=is_awaited or len(bound) < len(guarded))


def _namespaces(devices: Iterable[Link], group: int) -> set[int | None]:
    return {device.namespace for device in devices if device.group == group} - {None}


def _unique_addresses(port: Link, behind: Mapping[Link, Addresses | None]) -> Addresses | None:
    if (claimed := behind.get(port)) is None:
        return None
    for other, addresses in behind.items():
        if other != port and addresses and (addresses.mac == claimed.mac or addresses.ip == claimed.ip):
            return None
    return claimed


def tables(plan: Plan, udp_ports: Iterable[int]) -> dict[str, list[str]]:
    """Return the chains of each table. They need one transaction, or a port would pass half guarded."""
    return {
        BRIDGE_TABLE: [
            chain("sent", _sent(plan)),
            chain("ingress", ["jump sent", *_marking(plan)], hook="filter hook prerouting priority filter"),
            chain("between", _between(plan), hook="filter hook forward priority filter"),
            chain("egress", _received(plan), hook="filter hook output priority filter"),
        ],
        IP_TABLE: [
            # This priority is before the reassembly of fragments, and before other programs read the mark.
            chain("sources", _sources(plan, "ip saddr"), hook="filter hook prerouting priority -450"),
            chain("closed", _closed(udp_ports)),
            chain("tunnels", _tunnels(plan), hook="filter hook prerouting priority filter"),
            chain("neighbours", _routed(plan), hook="filter hook forward priority filter"),
        ],
        ARP_TABLE: [chain("sources", _sources(plan, "arp saddr ip"), hook="filter hook input priority 0")],
    }


def udp_ports_in(listing: str) -> tuple[int, ...]:
    """Return the tunnel ports in a listing of `IP_TABLE`."""
    return tuple(int(port) for port in re.findall(r"udp dport (\d+) ct direction", listing))


# -- the bridge


def _sent(plan: Plan) -> Iterator[str]:
    if plan.bound:
        of_ip = _set(f"{port} . {mac} . {ip}" for port, (mac, ip) in plan.bound.items())
        of_arp = _set(f"{port} . {mac} . {mac} . {ip}" for port, (mac, ip) in plan.bound.items())
        yield f"ether type ip iif . ether saddr . ip saddr {of_ip} return"
        yield f"ether type arp iif . ether saddr . arp saddr ether . arp saddr ip {of_arp} return"
        yield f"iif {_set(plan.bound)} drop"
        yield f"ether saddr {_macs(plan.bound)} drop"
    if plan.holds_unknown and any(plan.open.values()):
        yield f"iif != {_set(plan.open)} ether saddr {_macs(plan.open)} drop"


def _marking(plan: Plan) -> Iterator[str]:
    if known := [*plan.bound, *plan.open]:
        yield f"iif {_set(known)} meta mark set meta mark | {_KNOWN:#x}"


def _between(plan: Plan) -> Iterator[str]:
    if plan.bound:
        yield f"iif {_set(plan.bound)} drop"
        yield f"oif {_set(plan.bound)} drop"
    if plan.holds_unknown and plan.open:
        yield f"iif != {_set(plan.open)} oif {_set(plan.open)} drop"
        yield f"iif {_set(plan.open)} oif != {_set(plan.open)} drop"


def _received(plan: Plan) -> Iterator[str]:
    """A bridge floods the frames to a MAC that it has forgotten."""
    if plan.bound:
        owners = _set(f"{port} . {mac}" for port, (mac, _) in plan.bound.items())
        yield f"oif . ether daddr {owners} accept"
        yield f"ether daddr {_macs(plan.bound)} drop"
        yield f"oif {_set(plan.bound)} ether type != arp drop"
    if plan.holds_unknown and any(plan.open.values()):
        yield f"oif != {_set(plan.open)} ether daddr {_macs(plan.open)} drop"


# -- the host


def _sources(plan: Plan, source: str) -> Iterator[str]:
    # A bridge hands these frames to the host as packets of the port itself, past all other rules.
    yield "ether daddr & ff:ff:ff:ff:ff:f0 == 01:80:c2:00:00:00 drop"
    yield _ONLY_THE_BRIDGE
    if plan.holds_unknown:
        yield f"meta mark & {_KNOWN:#x} == 0 drop"
    yield f"meta mark set meta mark & {0xFFFFFFFF ^ _KNOWN:#x}"
    if plan.bound:
        yield f"{source} {_ips(plan.bound)} ether saddr != {_macs(plan.bound)} drop"


def _closed(udp_ports: Iterable[int]) -> Iterator[str]:
    """A packet of a tunnel could claim to be of any network."""
    yield f"meta l4proto {PROTO_GRE} drop"
    for port in udp_ports:
        yield f"udp dport {port} ct direction original drop"
    # Docker translates only its own subnet, and the direct transport trusts source addresses.
    yield "fib saddr . iif oif missing drop"


def _tunnels(plan: Plan) -> Iterator[str]:
    if plan.bound:
        yield _ONLY_THE_BRIDGE
        yield f"ip saddr {_ips(plan.bound)} jump closed"


def _routed(plan: Plan) -> Iterator[str]:
    """Tenants share the bridge, and a cloud's metadata service has the host's credentials."""
    if plan.bound:
        guarded = _ips(plan.bound)
        yield _ONLY_THE_BRIDGE
        yield "ct status dnat accept"
        yield f"ip daddr {guarded} drop"
        yield f'ip saddr {guarded} oifname "{GATEWAY_BRIDGE}" drop'
        yield "meta l4proto { tcp, udp } th dport 53 accept"
        yield f"ip saddr {guarded} ip daddr 169.254.0.0/16 drop"


def _macs(ports: Mapping[int, Addresses | None]) -> str:
    return _set(addresses.mac for addresses in ports.values() if addresses)


def _ips(ports: Mapping[int, Addresses]) -> str:
    return _set(addresses.ip for addresses in ports.values())


def _set(elements: Iterable[object]) -> str:
    return "{ " + ", ".join(sorted(set(map(str, elements)))) + " }"
