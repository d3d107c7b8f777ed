"""Changes to the network beyond a lab's uplinks: addresses of its gateway, and further machines."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager

from tests.support.tagged import speak_vlan

from plait.lab import netns
from plait.lab.outside import BRIDGE, FORWARDING, Outside


def add_gateway_address(outside: Outside, *addresses: str) -> None:
    """Give the gateway further addresses, with prefix length."""
    netns.ip_batch(
        [f"addr add {each} dev {BRIDGE}{' nodad' if ':' in each else ''}" for each in addresses],
        namespace=outside.namespace,
    )


def remove_gateway_address(outside: Outside, *addresses: str) -> None:
    """Remove addresses of the gateway."""
    netns.ip_batch([f"addr del {each} dev {BRIDGE}" for each in addresses], namespace=outside.namespace)


def add_on_link(outside: Outside, *prefixes: str) -> None:
    """From now on the gateway expects addresses of these prefixes on the network itoutside."""
    netns.ip_batch([f"route replace {each} dev {BRIDGE}" for each in prefixes], namespace=outside.namespace)


def forget_neighbours(outside: Outside) -> None:
    """Make the gateway ask again for the MAC of each address."""
    netns.ip_batch([f"neigh flush dev {BRIDGE}"], namespace=outside.namespace)


def neighbour_mac(outside: Outside, address: str) -> str | None:
    """Return the MAC that the gateway has for an address; None: it has none."""
    shown = outside.run("ip", "neigh", "show", address, "dev", BRIDGE).split()
    return shown[shown.index("lladdr") + 1] if "lladdr" in shown else None


@contextmanager
def outside_machine(outside: Outside, name: str, *addresses: str, vlan: int | None = None) -> Iterator[str]:
    """Put a machine that Plait does not know on the physical network; yields its namespace.

    `addresses` have a prefix length. Between the machine and the hosts frames are tagged with `vlan`.
    """
    with outside_router(outside, name, {vlan: addresses}) as namespace:
        yield namespace


@contextmanager
def outside_router(outside: Outside, name: str, places: Mapping[int | None, Sequence[str]]) -> Iterator[str]:
    """Put such a machine into several VLANs: `eth0` is in the first, with its addresses, and so on. It
    routes between them."""
    namespace = outside.settings.namespace(name)
    outside.journal.namespace(namespace)
    netns.ip_batch([f"netns add {namespace}"], journal=outside.journal.path)
    try:
        netns.ip_batch(["link set lo up"], namespace=namespace)
        netns.configure(namespace, FORWARDING)
        for number, (vlan, addresses) in enumerate(places.items()):
            _plug(outside, namespace, f"eth{number}", f"{name}{number or ''}", vlan, addresses)
        yield namespace
    finally:
        netns.ip_batch([f"netns del {namespace}"])


def _plug(
    outside: Outside, namespace: str, device: str, far_end: str, vlan: int | None, addresses: Sequence[str]
) -> None:
    netns.ip_batch(
        [f"link add {far_end} netns {outside.namespace} type veth peer name {device} netns {namespace}"]
    )
    for end, at in ((far_end, outside.namespace), (device, namespace)):
        netns.configure(
            at, {"ipv6/conf/default/accept_dad": 0}, checksums_off=outside.settings.without_offload(end)
        )
    netns.ip_batch([f"link set {far_end} master {BRIDGE} up"], namespace=outside.namespace)
    if vlan is not None:
        speak_vlan(namespace, device, vlan)
    given = [f"addr add {each} dev {device}{' nodad' if ':' in each else ''}" for each in addresses]
    netns.ip_batch([*given, f"link set {device} up"], namespace=namespace)
