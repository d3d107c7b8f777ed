"""The devices of endpoints, and the devices and files that were left behind."""

import re
import socket
from asyncio import to_thread
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from plait.doctor.facts import Facts, Finding, Results, error, ip, warning
from plait.features.fastpath.bpf import veth
from plait.intent.errors import counted, some
from plait.net import links
from plait.net.host_services import digest_of, place_of
from plait.net.isolation import is_sealed, seal
from plait.net.namespaces import NAMED, NoSuchNamespace, inside
from plait.net.netlink import device_mtu_bytes
from plait.net.offloads import checksum_offload_off, has_checksum_offload
from plait.net.ovsdb import OvsdbConnection
from plait.net.vswitch.plan import moved_ports
from plait.net.vswitch.types import Interface
from plait.tasks import closed_after


async def endpoints(facts: Facts) -> Results:
    """Endpoints' devices have the settings that the datapath needs; inside, those of named namespaces."""
    config, is_userspace = facts.config, facts.is_userspace()
    if not facts.is_switch_local:
        yield "on another machine"
        return
    on_bridge = facts.need_database().on_bridge(config.bridge)
    plugged = {each.name for each in on_bridge if each.port_id and each.is_device and each.is_attached}
    yield counted(len(plugged), "device")
    fast = veth.existing(f"{config.ovsdb} {config.bridge} {config.host}")
    if is_userspace and (unsealed := sorted(each for each in plugged | fast if not is_sealed(each))):
        problem = f"the endpoints at {some('device', unsealed)} can reach this host's own programs"
        remedy = (
            "set rp_filter=1, arp_ignore=8 and disable_ipv6=1 on them, and find the tool that resets these"
        )
        yield error(problem, remedy, partial(to_thread, seal, unsealed))
    own = digest_of(ovsdb=config.ovsdb, bridge=config.bridge, host=config.host)
    if all(own in namespace.name for namespace in NAMED.glob("*")):
        return  # Docker names no namespace, so its hosts save these processes at each self-check.
    names = {each["nsid"]: each.get("name") for each in await ip("netns", "list-id")}
    for link in await ip("link", "show", "type", "veth"):
        if link["ifname"] in plugged | fast and (namespace := names.get(link.get("link_netnsid"))):
            takes_offloads = not is_userspace or link["ifname"] in fast
            with suppress(NoSuchNamespace, OSError):  # The endpoint has just left.
                for finding in await to_thread(
                    list, _inner_end(link, namespace, takes_offloads=takes_offloads)
                ):
                    yield finding


async def leftovers(facts: Facts) -> Results:
    """No file, port, bridge or namespace remains from a device or an agent that is gone."""
    config = facts.config
    if (corrupt := Path(config.state_dir, "view.corrupt")).exists():
        problem = f"{corrupt} is a state cache that the agent could not read"
        yield warning(problem, "check the disk, and remove the file", partial(to_thread, corrupt.unlink))
    index = facts.need_database()
    for each in index.interfaces.values():
        is_lost = each.is_gone or (each.is_device and each.error is not None)
        if is_lost and each.bridge and not each.is_owned and not each.port_id:
            # The operator's bridges may wait for a device; the agent's has no use for one without a port.
            yield warning(
                f"bridge {each.bridge} has a port for {each.name}, a device that does not exist",
                f"ovs-vsctl del-port {each.bridge} {each.name}, or bring the device back",
                partial(_remove, facts, each) if each.bridge == config.bridge else None,
            )
    tunnels = (index.interfaces[name] for name in index.tunnels)
    for bridge in sorted({each.bridge or "" for each in tunnels if each.is_owned} - {config.bridge, ""}):
        problem = f"bridge {bridge} has tunnels of Plait, from an agent with another value of option bridge"
        yield warning(problem, f"unless that agent still runs, ovs-vsctl del-br {bridge}")
    own = place_of(ovsdb=config.ovsdb, bridge=config.bridge, host=config.host).device
    for name in sorted(links.aliases("plait-").keys() - index.interfaces.keys() - {own}):
        if re.fullmatch("plait-[0-9a-f]{8}", name):
            problem = f"device and namespace {name} remain from an agent with another host name or bridge"
            yield warning(problem, f"unless that agent still runs, ip link del {name}; ip netns del {name}")


def _inner_end(link: dict[str, Any], namespace: str, *, takes_offloads: bool) -> Iterator[Finding]:
    name = inside(namespace, partial(socket.if_indextoname, link["link_index"]))
    there = f"ip netns exec {namespace}"
    if not takes_offloads and inside(namespace, partial(has_checksum_offload, name)):
        problem = f"{name} in {namespace} leaves checksums to the switch, so pings work and TCP does not"
        fix = partial(to_thread, inside, namespace, partial(checksum_offload_off, name))
        yield error(problem, f"{there} ethtool -K {name} tx off", fix)
    if (mtu_bytes := inside(namespace, partial(device_mtu_bytes, name))) > link["mtu"]:
        problem = f"{name} in {namespace} has an MTU of {mtu_bytes}, but its port carries {link['mtu']}"
        yield error(problem, f"{there} ip link set {name} mtu {link['mtu']}")


async def _remove(facts: Facts, interface: Interface) -> None:
    assert interface.port_uuid is not None
    bridge, _ = facts.need_database().bridges[facts.config.bridge]
    async with closed_after(await OvsdbConnection.connect(facts.config.ovsdb, facts.config.tls)) as database:
        await database.transact(*moved_ports(bridge, added=[], removed=[interface.port_uuid]))
