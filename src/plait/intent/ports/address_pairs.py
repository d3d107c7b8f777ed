"""Address pairs: addresses that a port may send from, besides its own.

A pair of a single address also lets the endpoint receive for it, once it announces it. So nothing else may
have that address: every change of pairs writes the network's record again, and every new address compares
that record. A wider prefix only lets the endpoint send: it may cover gateways and other ports. With
`Port.has_unknown_addresses` its host learns the free ones that it uses (`agent/punts/learning.py`).
"""

from collections.abc import Iterable, Sequence

from plait.intent.errors import Taken
from plait.intent.lookup import names
from plait.intent.lookup.network_view import NetworkView
from plait.model import checks
from plait.model.checks import Invalid, IPAddress
from plait.model.entities import AddressPair, Port
from plait.store import keys
from plait.store.api import Compare, Store

_FREE = "leave it out, or choose an address that no port has"


def parse_pair(text: str) -> AddressPair:
    """`PREFIX` or `PREFIX,MAC`; an address counts as the prefix of it alone. Raises Invalid."""
    prefix, comma, mac = text.partition(",")
    return AddressPair(str(checks.prefix(prefix)), checks.mac(mac) if comma else None)


def canonical_pairs(pairs: Iterable[AddressPair], own_mac: str) -> tuple[AddressPair, ...]:
    """Return each pair once, sorted, without the port's own MAC. Raises Invalid for unusable addresses."""
    found = {AddressPair(each.prefix, None if each.mac == own_mac else each.mac) for each in pairs}
    for pair in found:
        prefix = checks.prefix(pair.prefix)
        if prefix.is_multicast or prefix.is_loopback:
            raise Invalid(
                f"address pair {pair.prefix} has addresses that no endpoint can have", "leave it out"
            )
    return tuple(sorted(found, key=lambda each: (each.prefix, each.mac or "")))


async def refuse_covered(
    store: Store, view: NetworkView, address: IPAddress, what: str, *, but_for: str = ""
) -> None:
    """Raises Taken if a port, other than `but_for`, may receive for `address`, which is `what`."""
    for port, pair in view.pairs:
        if port != but_for and pair.address == str(address):
            holder = await names.describe_port(store, port.encode())
            raise Taken(
                f"{what} is one that {holder} may send as (address pair {pair.prefix})",
                "choose another, or remove the address pair",
            )


async def check_port(store: Store, view: NetworkView, port: Port) -> list[Compare]:
    """Return compares that hold while no port can receive another port's packets. Raises Taken, Invalid.

    Reads nothing for a port without address pairs. The network's record has to be compared besides, and
    written if the pairs change.
    """
    if port.is_bare_metal and view.network.physical is None:
        raise Invalid(
            f"bare-metal port {port.name!r} can't be in network {view.network.name!r}, which is in tunnels",
            "choose a physical network",
        )
    for fixed in port.addresses if view.pairs else ():
        what = f"address {fixed.address}"
        await refuse_covered(store, view, checks.ip(fixed.address), what, but_for=port.id)
    for other, pair in view.pairs:
        if other != port.id and pair.mac == port.mac:
            holder = await names.describe_port(store, other.encode())
            raise Taken(f"MAC {port.mac} is one that {holder} may send as", "choose another or leave it out")
    compares: list[Compare] = []
    for pair in port.address_pairs:
        refuse_gateways(view, pair)
        if pair.mac is not None:
            key, what = keys.mac(port.network, pair.mac), f"MAC {pair.mac} of an address pair"
            compares.append(await names.refuse_claimed(store, key, what, _FREE))
        if pair.address is None or pair.address in port.ips:
            continue
        for subnet in view.subnets:
            if checks.ip(pair.address) in checks.prefix(subnet.prefix):
                key, what = (
                    keys.address(subnet.id, pair.address),
                    f"address {pair.address} of an address pair",
                )
                compares.append(await names.refuse_claimed(store, key, what, _FREE))
    return compares


def check_among(ports: Sequence[Port]) -> None:
    """Raises Taken if of ports that are made together one could receive for another."""
    for one in ports:
        for pair in one.address_pairs:
            for other in ports:
                if other is one or other.network != one.network:
                    continue
                if pair.address in other.ips or pair.mac == other.mac:
                    raise Taken(
                        f"address pair {pair.prefix} of port {one.name!r} overlaps port {other.name!r}",
                        _FREE,
                    )


def refuse_gateways(view: NetworkView, pair: AddressPair) -> None:
    """Raises Invalid if a pair is the address of a gateway, a resolver or a router alone."""
    for subnet in view.subnets:
        if pair.address in {subnet.gateway, subnet.resolver} - {None, subnet.port_gateway}:
            what = "gateway" if pair.address == subnet.gateway else "resolver"
            raise Invalid(f"address pair {pair.prefix} is the {what} of {subnet.prefix}", _FREE)
    for interface in view.interfaces:
        if pair.address == interface.address:
            raise Invalid(
                f"address pair {pair.prefix} is the address that a router has in {interface.prefix}", _FREE
            )
