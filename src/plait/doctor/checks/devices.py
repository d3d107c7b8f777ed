"""The devices of endpoints, and the devices and files that were left behind."""

import re
import socket
from asyncio import to_thread
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from plait.doctor import faults
from plait.doctor.facts import Facts, Finding, Results
from plait.features.fastpath.bpf import veth
from plait.intent.errors import counted, some
from plait.net.devices import links
from plait.net.devices.host_services import digest_of, place_of
from plait.net.devices.isolation import is_sealed, seal
from plait.net.devices.namespaces import NAMED, NoSuchNamespace, inside
from plait.net.devices.offloads import checksum_offload_off, has_checksum_offload
from plait.net.ip.netlink import device_mtu_bytes
from plait.net.ovs.ovsdb import OvsdbConnection
from plait.net.ovs.vswitch.plan import moved_ports
from plait.net.ovs.vswitch.types import Interface
from plait.runtime.tasks import closed_after

_SETTINGS = Path("/proc/sys")


async def endpoints(facts: Facts) -> Results:
    """Endpoints' devices have the settings that the datapath needs; inside, those of named namespaces."""
    config, is_userspace = facts.config, facts.is_userspace()
    if not facts.is_switch_local:
        yield "on another machine"
        return
    on_bridge = facts.need_database().on_bridge(config.bridge)
    plugged = {each.name for each in on_bridge if each.port_id and each.is_device and each.is_attached}
    yield counted(len(plugged), "device")
    for finding in crowded_neighbour_tables(len(plugged)):
        yield finding
    fast = facts.until_change(veth.existing, f"{config.ovsdb} {config.bridge} {config.host}")
    if is_userspace and (unsealed := sorted(each for each in plugged | fast if not is_sealed(each))):
        fault = faults.ENDPOINTS_REACH_HOST(devices=some("device", unsealed))
        yield Finding(fault, partial(to_thread, seal, unsealed))
    states = facts.until_change(links.states)
    for name in sorted((plugged | fast) & states.keys()):
        if states[name].leads_away and not states[name].is_up:
            fix = partial(to_thread, links.set_state, name, is_up=True)
            yield Finding(faults.ENDPOINT_LINK_DOWN(device=name), fix)
    own = digest_of(ovsdb=config.ovsdb, bridge=config.bridge, host=config.host)
    if all(own in namespace.name for namespace in NAMED.glob("*")):
        return  # Docker names no namespace, so its hosts save these processes at each self-check.
    names = {each["nsid"]: each.get("name") for each in await facts.links("netns", "list-id")}
    for link in await facts.links("link", "show", "type", "veth"):
        if link["ifname"] in plugged | fast and (namespace := names.get(link.get("link_netnsid"))):
            takes_offloads = not is_userspace or link["ifname"] in fast
            with suppress(NoSuchNamespace, OSError):  # The endpoint has just left.
                for finding in await to_thread(
                    list, _inner_end(link, namespace, takes_offloads=takes_offloads)
                ):
                    yield finding


def crowded_neighbour_tables(count: int) -> Iterator[Finding]:
    """Each container needs an entry for its gateway and for each peer, and a full table drops its packets.

    The limit is one for all network namespaces, and only the first shows it. Source: ip-sysctl, gc_thresh3.
    """
    settings = []
    for name in ("net.ipv4.neigh.default.gc_thresh3", "net.ipv6.neigh.default.gc_thresh3"):
        limit = _SETTINGS / name.replace(".", "/")
        if limit.exists() and 2 * count > int(limit.read_text()):
            settings.append(f"{name}={16 * count}")
    if settings:
        yield Finding(faults.NEIGHBOUR_TABLE_CROWDED(count=count, settings=" ".join(settings)))


async def leftovers(facts: Facts) -> Results:
    """No file, port, bridge or namespace remains from a device or an agent that is gone."""
    config = facts.config
    if (corrupt := Path(config.state_dir, "view.corrupt")).exists():
        yield Finding(faults.CACHE_CORRUPT(file=corrupt), partial(to_thread, corrupt.unlink))
    index = facts.need_database()
    for each in index.interfaces.values():
        is_lost = each.is_gone or (each.is_device and each.error is not None)
        if is_lost and each.bridge and not each.is_owned and not each.port_id:
            # The operator's bridges may wait for a device; the agent's has no use for one without a port.
            fault = faults.LEFTOVER_PORT(bridge=each.bridge, device=each.name)
            yield Finding(
                fault, partial(remove_ports, facts, [each]) if each.bridge == config.bridge else None
            )
    tunnels = (index.interfaces[name] for name in index.tunnels)
    for bridge in sorted({each.bridge or "" for each in tunnels if each.is_owned} - {config.bridge, ""}):
        yield Finding(faults.LEFTOVER_BRIDGE(bridge=bridge))
    own = place_of(ovsdb=config.ovsdb, bridge=config.bridge, host=config.host).device
    for name in sorted(links.aliases("plait-").keys() - index.interfaces.keys() - {own}):
        if re.fullmatch("plait-[0-9a-f]{8}", name):
            yield Finding(faults.LEFTOVER_NAMESPACE(name=name))


def _inner_end(link: dict[str, Any], namespace: str, *, takes_offloads: bool) -> Iterator[Finding]:
    name = inside(namespace, partial(socket.if_indextoname, link["link_index"]))
    if not takes_offloads and inside(namespace, partial(has_checksum_offload, name)):
        fix = partial(to_thread, inside, namespace, partial(checksum_offload_off, name))
        yield Finding(faults.ENDPOINT_CHECKSUMS(device=name, namespace=namespace), fix)
    if (mtu_bytes := inside(namespace, partial(device_mtu_bytes, name))) > link["mtu"]:
        fault = faults.ENDPOINT_MTU_TOO_LARGE(
            device=name, namespace=namespace, mtu=mtu_bytes, limit=link["mtu"]
        )
        yield Finding(fault)


async def remove_ports(facts: Facts, interfaces: Sequence[Interface]) -> None:
    """Take these interfaces out of their bridges, in one transaction."""
    removals = [
        operation
        for name, (bridge, _) in facts.need_database().bridges.items()
        for operation in moved_ports(
            bridge,
            added=[],
            removed=[each.port_uuid for each in interfaces if each.bridge == name and each.port_uuid],
        )
    ]
    async with closed_after(await OvsdbConnection.connect(facts.config.ovsdb, facts.config.tls)) as database:
        await database.transact(*removals)
