"""The addresses at which other hosts may reach this one, and those of theirs that are worth trying.

Bridges of engines, VPNs and Plait's own devices are no paths between hosts, unless they have the default
route or the operator names their address. All calls read the kernel's tables, and send nothing.
"""

from collections.abc import Collection, Sequence
from ipaddress import ip_address

from plait.model.security.domains import is_public
from plait.model.underlay.mesh import MOST_ADDRESSES
from plait.net.devices import links
from plait.net.ip import netlink
from plait.net.ip.source_address import ANY_HOST, source_towards


def announced(first: str, advertised: Sequence[str], *, discovers: bool) -> list[str]:
    """Return a host's addresses. It `discovers` more, unless it has an advertised one. Raises OSError."""
    more = discover() if discovers and not any(map(netlink.device_with_address, advertised)) else []
    return list(dict.fromkeys(str(ip_address(each)) for each in (*advertised, first, *more)))[:MOST_ADDRESSES]


def discover() -> list[str]:
    """Return one address of each IP version for each NIC; those of default routes first. Raises OSError."""
    sources = [each for each in map(source_towards, ANY_HOST) if each and "%" not in each]
    defaults = {(netlink.device_with_address(each), ":" in each) for each in sources}
    found: dict[tuple[str, bool], str] = {}
    for device, address in sorted(netlink.stable_addresses(), key=lambda each: each[1] not in sources):
        if (device, ":" in address) in defaults or _is_nic(device):
            found.setdefault((device, ":" in address), address)
    return [found[key] for key in sorted(found, key=lambda key: (key not in defaults, key[1], key[0]))]


def worth_trying(theirs: Sequence[str], own: Collection[str]) -> list[str]:
    """Return the addresses of another host to which a route leads.

    A private one counts only from a private one of `own`, or if there is no other: providers complain of
    packets to private addresses on the internet, and the route may lead into a container's network.
    """
    sources = {each: source for each in theirs if (source := source_towards(each)) not in (None, each)}
    private = {each for each in own if not is_public(each)}
    return [each for each, source in sources.items() if is_public(each) or source in private] or [*sources]


def _is_nic(device: str) -> bool:
    found = links.state(device)
    if found is None or not found.is_up:
        return False
    # A host that is itself a container has veths.
    is_of_guest = found.kind == "veth" and device.startswith(("eth", "en", "host"))
    return is_of_guest or found.kind in ("", "bond", "team", "vlan")
