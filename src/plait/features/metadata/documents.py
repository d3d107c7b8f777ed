"""Documents that a guest reads about itself, in the two forms that cloud-init and most images know.

    /latest/meta-data/…          EC2: a tree of small texts, whose folders list what is in them
    /latest/user-data            also under /1.0/ and /2009-04-04/
    /openstack/latest/…          OpenStack: meta_data.json, network_data.json, user_data, vendor_data.json

A name such as `0=laptop` in a list is found by the part before its '='.
Sources: cloud-init, DataSourceEc2.py and helpers/openstack.py; the EC2 user guide, "Instance metadata".
"""

import ipaddress
from collections.abc import Iterable, Mapping
from typing import Any, Union

import msgspec

from plait.model.entities import HostRoute, Ipv6Mode, Subnet

Folder = Mapping[str, Union[bytes, "Folder"]]

EC2_VERSIONS = ("1.0", "2009-04-04", "latest")
OPENSTACK_VERSIONS = ("2012-08-10", "2015-10-15", "latest")
"""The first one, and the first with network_data.json."""


class GuestInterface(msgspec.Struct, frozen=True):
    """A port of the guest; `addresses` with their subnets and the gateway that each leads to."""

    id: str
    mac: str
    mtu_bytes: int | None
    addresses: tuple[tuple[str, Subnet, str | None], ...]


class Guest(msgspec.Struct, frozen=True):
    """All that a guest may read about itself. The first of `interfaces` is the one by which it asks."""

    instance: str
    hostname: str
    project: str
    ssh_keys: tuple[str, ...]
    user_data: bytes
    interfaces: tuple[GuestInterface, ...]


def find(guest: Guest, path: str) -> bytes | None:
    """Return the document or list at a path; None if there is none."""
    found: bytes | Folder = _root(guest)
    for part in filter(None, path.split("/")):
        if isinstance(found, bytes):
            return None
        named = {name.partition("=")[0]: each for name, each in found.items()}
        if part not in named:
            return None
        found = named[part]
    return found if isinstance(found, bytes) else _listed(found)


def _listed(folder: Folder) -> bytes:
    """The names, a line each; folders end with '/', but those of keys, which say their name instead."""
    names = (
        f"{name}/" if not isinstance(each, bytes) and "=" not in name else name
        for name, each in folder.items()
    )
    return "\n".join(names).encode()


def _root(guest: Guest) -> Folder:
    user_data = {"user-data": guest.user_data} if guest.user_data else {}
    ec2: Folder = {"meta-data": _ec2(guest), **user_data}
    return {
        **dict.fromkeys(EC2_VERSIONS, ec2),
        "openstack": dict.fromkeys(OPENSTACK_VERSIONS, _openstack(guest)),
    }


def _ec2(guest: Guest) -> Folder:
    asking = guest.interfaces[0]
    texts = {
        "instance-id": guest.instance,
        "hostname": guest.hostname,
        "local-hostname": guest.hostname,
        "mac": asking.mac,
    }
    for address, subnet, _ in reversed(asking.addresses):
        texts["local-ipv4" if subnet.version == 4 else "ipv6"] = address
    keys = {f"{n}=key-{n}": {"openssh-key": key.encode()} for n, key in enumerate(guest.ssh_keys)}
    return {
        **{name: text.encode() for name, text in texts.items()},
        **({"public-keys": keys} if keys else {}),
    }


def _openstack(guest: Guest) -> Folder:
    about = {
        "uuid": guest.instance,
        "name": guest.hostname,
        "hostname": guest.hostname,
        "project_id": guest.project,
        "launch_index": 0,
        "public_keys": {f"key-{n}": key for n, key in enumerate(guest.ssh_keys)},
        "keys": [{"name": f"key-{n}", "type": "ssh", "data": key} for n, key in enumerate(guest.ssh_keys)],
    }
    return {
        "meta_data.json": msgspec.json.encode(about),
        "network_data.json": msgspec.json.encode(_network_data(guest.interfaces)),
        **({"user_data": guest.user_data} if guest.user_data else {}),
        "vendor_data.json": b"{}",
    }


def _network_data(interfaces: Iterable[GuestInterface]) -> dict[str, Any]:
    links: list[dict[str, Any]] = []
    networks: list[dict[str, Any]] = []
    servers: dict[str, None] = {}
    for each in interfaces:
        links.append({"id": each.id, "type": "phy", "ethernet_mac_address": each.mac, "mtu": each.mtu_bytes})
        automatic = {how: None for _, subnet, _ in each.addresses if (how := _automatic(subnet)) is not None}
        found = [{"type": how} for how in automatic]
        for address, subnet, gateway in each.addresses:
            if _automatic(subnet) is None:
                found.append(_static(address, subnet, gateway))
                servers |= dict.fromkeys(subnet.dns)
        networks += ({"id": f"{each.id}-{n}", "link": each.id, **one} for n, one in enumerate(found))
    return {
        "links": links,
        "networks": networks,
        "services": [{"type": "dns", "address": server} for server in servers],
    }


def _automatic(subnet: Subnet) -> str | None:
    """How a guest gets its address by itself; None: it has to be given one."""
    if subnet.version == 4:
        return "ipv4_dhcp" if subnet.dhcp else None
    return _IPV6_TYPES.get(subnet.ipv6_mode)


def _static(address: str, subnet: Subnet, gateway: str | None) -> dict[str, Any]:
    routes = list(subnet.routes)
    everywhere = "0.0.0.0/0" if subnet.version == 4 else "::/0"
    if gateway is not None and all(each.destination != everywhere for each in routes):
        routes.append(HostRoute(everywhere, gateway))
    return {
        "type": f"ipv{subnet.version}",
        "ip_address": address,
        "netmask": str(ipaddress.ip_network(subnet.prefix).netmask),
        "routes": [_route(each) for each in routes],
    }


_IPV6_TYPES = {
    Ipv6Mode.STATEFUL: "ipv6_dhcpv6-stateful",
    Ipv6Mode.STATELESS: "ipv6_dhcpv6-stateless",
    Ipv6Mode.SLAAC: "ipv6_slaac",
}


def _route(route: HostRoute) -> dict[str, str]:
    to = ipaddress.ip_network(route.destination)
    return {"network": str(to.network_address), "netmask": str(to.netmask), "gateway": route.next_hop}
