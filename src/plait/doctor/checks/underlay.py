"""The underlay: this host's address, its device, and other software that has taken addresses or ports."""

import asyncio
import re
import socket
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from plait.agent.api.calls import NoAgent
from plait.doctor import faults
from plait.doctor.facts import Facts, Finding, Results, Skipped, ip, output_of
from plait.features.encryption.kernel import mesh_path
from plait.model.underlay.tunnels import own_ports
from plait.net.devices import namespaces
from plait.net.devices.host_services import digest_of
from plait.net.ip.netlink import device_with_address
from plait.net.ovs.vswitch.tunnels import tunnel_ofports
from plait.net.ovs.vswitch.types import Underlay, UnderlayUnusable
from plait.net.ovs.vswitch.underlay import find_underlay
from plait.net.transport.sockets import in_use
from plait.reach.opening import Plane
from plait.wire.errors import MalformedMessage
from plait.wire.internet import ETH_ARP, ETH_IPV6
from plait.wire.resolution import Sender, decode_answer, encode_question

_SYSCTL = Path("/proc/sys/net/ipv4/conf")
_ANSWERS_WITHIN_S = 0.3


async def underlay(facts: Facts) -> Results:
    """This host has its address, alone, on a device that tunnels can leave by."""
    address = facts.address
    if isinstance(address, Exception):
        yield Finding(faults.UNDERLAY_UNKNOWN.quoting(address))
        return
    if not facts.is_switch_local:
        yield f"{address}, on another machine"
        return
    device = device_with_address(address)
    if device is None:
        yield Finding(faults.UNDERLAY_MISSING(address=address))
        return
    yield f"{address} on {device}"
    if isinstance(facts.vswitchd, Exception):
        raise Skipped("ovs-vswitchd gives no answer")  # Its bridges are down without it.
    links = {each["ifname"]: each for each in await facts.links("-details", "link", "show")}
    if device in links and "LOWER_UP" not in links[device]["flags"]:
        yield Finding(faults.UNDERLAY_DOWN(device=device))
    elif device in links and facts.may_send and (rival := await _rival(address, links[device], links)):
        yield Finding(faults.UNDERLAY_DUPLICATE(address=address, mac=rival))
    for name in _second_receivers(links.get(device, {}), links) if ":" not in address else ():
        yield Finding(faults.UNDERLAY_RECEIVED_TWICE(device=device, nic=name))
    async for finding in _mesh(facts) if facts.is_encrypted else _tunnels_leave(facts, address, links):
        yield finding


async def udp_ports(facts: Facts) -> Results:
    """No other program has a UDP port that the agent needs. One that runs reports this itself."""
    config, here = facts.config, facts.living.get(facts.config.host)
    others = [each for each in facts.living.values() if each is not here]
    tunnels = own_ports(config.transports, config.tunnel_ports, here, others)
    wanted = {port: f"{transport}_port" for transport, port in tunnels.items() if port}
    wanted |= {config.gossip_port: "gossip_port"} if Plane.GOSSIP in config.reach else {}
    yield ", ".join(map(str, wanted))
    if not isinstance(facts.agent, NoAgent) or not facts.is_switch_local:
        return
    with suppress(Skipped):
        if not facts.is_userspace():
            # The kernel has a socket for each of the switch's own tunnels.
            own = {each.port for each in tunnel_ofports(facts.need_database(), config.bridge)}
            wanted = {port: option for port, option in wanted.items() if port not in own}
    if facts.is_encrypted and not Path(config.state_dir, "mesh-key").exists():
        wanted[config.mesh_port] = "mesh_port"
    for port in sorted(in_use(wanted)):
        holder = re.search(r'"(.+?)",pid=(\d+)', await output_of("ss", "-Hulpn", f"sport = :{port}"))
        program = f"{holder[1]} (pid {holder[2]})" if holder else "another program"
        yield Finding(faults.UDP_PORT_TAKEN(program=program, port=port, option=wanted[port]))


async def _mesh(facts: Facts) -> Results:
    config = facts.config
    digest = digest_of(ovsdb=config.ovsdb, bridge=config.bridge, host=config.host)
    if (route := facts.until_change(mesh_path.rival, config.mesh, digest)) is not None:
        yield Finding(faults.MESH_OVERLAPPED(prefix=route.prefix, device=route.device, mesh=config.mesh))


async def _tunnels_leave(facts: Facts, address: str, links: dict[str, dict[str, Any]]) -> Results:
    try:
        found = find_underlay(facts.need_database(), facts.need_bridge(), address)
    except UnderlayUnusable as refusal:
        yield Finding(faults.UNDERLAY_UNUSABLE.quoting(refusal))
        return
    here = facts.living.get(facts.config.host)
    if here is not None and here.vtep != address:
        yield Finding(faults.UNDERLAY_CHANGED(host=here.name, known=here.vtep, address=address))
    elif here is not None and here.underlay_mtu_bytes != found.mtu_bytes:
        yield Finding(faults.UNDERLAY_MTU_CHANGED(mtu=found.mtu_bytes, known=here.underlay_mtu_bytes))
    nics = [links[name] for name in found.links if name in links]
    if nics and not any("LOWER_UP" in each["flags"] for each in nics):
        name = nics[0]["ifname"]
        yield Finding(faults.UNDERLAY_LINK_DOWN(nic=name, device=found.device))
    for name in (each["ifname"] for each in nics if _answers_arp(each, found)):
        command = "ip", "link", "set", name, "arp", "off"
        is_unused = not any(each["addr_info"] for each in await ip("-4", "address", "show", "dev", name))
        fault = faults.UNDERLAY_ARP(nic=name, address=address, device=found.device)
        yield Finding(fault, partial(asyncio.to_thread, namespaces.run, *command) if is_unused else None)


def _second_receivers(bridge: dict[str, Any], links: dict[str, dict[str, Any]]) -> list[str]:
    """Return the NICs that have the MAC of this userspace bridge, and whose packets the kernel accepts.

    The switch only copies a NIC's frames. WireGuard replies on the device of the last packet, so a duplicate
    makes it bypass the bridge. Any reverse path filter drops them, because the NIC has no address.
    """
    if bridge.get("linkinfo", {}).get("info_kind") != "tun":
        return []
    return [
        name
        for name, link in links.items()
        if link is not bridge and "address" in link and link["address"] == bridge.get("address")
        if "PROMISC" in link["flags"] and "master" not in link and not _setting(name, "rp_filter")
    ]


def _setting(device: str, name: str) -> int:
    return max(int((_SYSCTL / each / name).read_text()) for each in ("all", device))


def _answers_arp(link: dict[str, Any], found: Underlay) -> bool:
    """Whether the kernel answers on a NIC for the address of its bridge. Source: ip-sysctl."""
    if ":" in found.address or "NOARP" in link["flags"]:
        return False
    setting = partial(_setting, link["ifname"])
    return setting("arp_ignore") not in (1, 2, 8) and not setting("arp_filter") and setting("rp_filter") != 1


async def _rival(address: str, link: dict[str, Any], links: dict[str, dict[str, Any]]) -> str | None:
    """Return the MAC of another machine that answers for this address (RFC 5227, 2.1.1; RFC 4862, 5.4.2)."""
    if link["link_type"] != "ether":
        return None
    unspecified, protocol = ("::", ETH_IPV6) if ":" in address else ("0.0.0.0", ETH_ARP)
    own, loop = {each.get("address") for each in links.values()}, asyncio.get_running_loop()
    with (
        socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK) as wire,
        suppress(TimeoutError),
    ):
        wire.bind((link["ifname"], protocol))
        wire.send(encode_question(Sender(link["address"], unspecified), address))
        async with asyncio.timeout(_ANSWERS_WITHIN_S):
            while True:
                frame = await loop.sock_recv(wire, 256)
                # On a busy link there is always a frame, and the timeout needs a turn.
                await asyncio.sleep(0)
                with suppress(MalformedMessage):
                    if decode_answer(frame).address == address and frame[6:12].hex(":") not in own:
                        return frame[6:12].hex(":")
    return None
