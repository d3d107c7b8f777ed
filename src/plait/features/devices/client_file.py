"""The configuration of a device's WireGuard client, as text. Pure.

It has only the keys that both wg-quick(8) and the apps for phones accept.
"""

from collections.abc import Iterator, Sequence

from plait.features.devices.model import Device, DeviceHost, split_endpoint, with_port
from plait.features.devices.view import resolvers_of, routes_of, subnets_of
from plait.model.entities import Port
from plait.model.topology import span
from plait.model.view.lens import Lens

NO_KEY = "PRIVATE_KEY"
"""The placeholder of a private key that only the device has. No client accepts the file with it."""
MTU_BYTES = 1280
"""IPv6's minimum passes mobile networks and other VPNs, and stays valid when a network's MTU shrinks."""
KEEPALIVE_S = 25
"""The interval that keeps a NAT open, so that endpoints can connect to the device. Source: wg(8)."""


def endpoint_of(device: Device, host: DeviceHost) -> str:
    """Return where the client reaches one of its hosts."""
    return with_port(device.endpoint or host.endpoint, split_endpoint(host.endpoint)[1])


def client_file(
    lens: Lens, device: Device, port: Port, hosts: Sequence[DeviceHost], *, private_key: str, has_dns: bool
) -> Iterator[str]:
    """Yield the lines of the file for the first of `hosts`. Comments have the lines for the others."""
    first, network = hosts[0], lens.network(port.network)
    yield "[Interface]"
    yield f"PrivateKey = {private_key}"
    yield f"Address = {', '.join(f'{each}/{span(each).bits}' for each in device.addresses)}"
    if has_dns and first.dns_zone and (resolvers := resolvers_of(lens, port)):
        own = (domain for each in subnets_of(lens, port) for domain in (each.domain, *each.search) if domain)
        yield f"DNS = {', '.join(dict.fromkeys((*resolvers, first.dns_zone, *own)))}"
    yield f"MTU = {min(MTU_BYTES, (network and lens.mtu_bytes(network)) or MTU_BYTES)}"
    yield ""
    yield "[Peer]"
    yield from _peer(device, first)
    yield f"AllowedIPs = {', '.join(each.prefix for each in routes_of(lens, port) if each.is_reachable)}"
    yield f"PersistentKeepalive = {KEEPALIVE_S}"
    for other in hosts[1:]:
        if differing := [line for line in _peer(device, other) if line not in _peer(device, first)]:
            yield f"# To use host {other.host}, replace above:"
            yield from (f"# {line}" for line in differing)


def _peer(device: Device, host: DeviceHost) -> tuple[str, str]:
    return f"PublicKey = {host.public_key}", f"Endpoint = {endpoint_of(device, host)}"
