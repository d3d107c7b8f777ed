"""The configuration of a device's WireGuard client, as text. Pure.

It has only the keys that both wg-quick(8) and the apps for phones accept. These send all DNS queries into
the tunnel, so split DNS is a command for systemd-resolved, which only wg-quick runs.

A client sends each prefix to one peer, knows that peer by one key, and resolves its endpoint once. A standby
can't call the client either, because a NAT drops that. So each host has a file of its own, unless the hosts
share their key and an address.
"""

import re
import shlex
from collections.abc import Iterator, Sequence

from plait.features.devices.model import Device, DeviceHost, split_endpoint, with_port
from plait.features.devices.view import resolvers_of, routes_by_port, subnets_of
from plait.model.checks import Invalid
from plait.model.entities import Port
from plait.model.routing.topology import host_prefix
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
    lens: Lens,
    device: Device,
    ports: Sequence[Port],
    host: DeviceHost,
    *,
    private_key: str,
    has_dns: bool,
    split_domains: Sequence[str] | None = None,
) -> Iterator[str]:
    """Yield the lines of the file for one of the device's hosts.

    With `split_domains`, the client asks the tunnel only for these and for the search domains.
    """
    networks = filter(None, (lens.network(port.network) for port in ports))
    routes = (route for own in routes_by_port(lens, ports) for route in own)
    yield "[Interface]"
    yield f"PrivateKey = {private_key}"
    yield f"Address = {', '.join(map(host_prefix, device.addresses))}"
    if has_dns and host.dns_zone and (resolvers := resolvers_of(lens, ports[0])):
        subnets = (subnet for port in ports for subnet in subnets_of(lens, port))
        own = (domain for each in subnets for domain in (each.domain, *each.search) if domain)
        search = dict.fromkeys((host.dns_zone, *own))
        if split_domains is None:
            yield f"DNS = {', '.join((*resolvers, *search))}"
        else:
            domains = (*search, *(f"~{each}" for each in split_domains))
            yield "PostUp = resolvectl default-route %i false"
            yield f"PostUp = resolvectl dns %i {shlex.join(resolvers)}"
            yield f"PostUp = resolvectl domain %i {shlex.join(domains)}"
    yield f"MTU = {min([MTU_BYTES, *filter(None, map(lens.mtu_bytes, networks))])}"
    yield ""
    yield "[Peer]"
    yield f"PublicKey = {host.public_key}"
    yield f"Endpoint = {endpoint_of(device, host)}"
    yield f"AllowedIPs = {', '.join(each.prefix for each in routes if each.is_reachable)}"
    yield f"PersistentKeepalive = {KEEPALIVE_S}"


def private_key_in(text: str) -> str:
    """Return the private key of a client's file. Raises Invalid without quoting the file."""
    found = re.search(r"(?mi)^[ \t]*PrivateKey[ \t]*=[ \t]*([A-Za-z0-9+/]{43}=)", text)
    if found is None:
        raise Invalid("the file of --key-from has no private key", "name a configuration of the device")
    return found[1]
