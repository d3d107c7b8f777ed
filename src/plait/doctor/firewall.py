"""The ports and devices that a host's firewall must allow, and findings about the packets that it drops.

`plait cluster` and the doctor use this one list.
Only a lost packet makes a finding, because `net/firewall/rules.py` gives no more than an estimate.

With encryption a packet passes the host's firewall twice: at the mesh's UDP port, and again when WireGuard
has decrypted it, from a device of the mesh.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from pathlib import Path

from plait.agent.options.config import Config
from plait.agent.switch.underlay import underlay_address
from plait.cluster.admission.join_protocol import JOIN_PORT
from plait.cluster.etcd import etcd
from plait.cluster.files import Files
from plait.doctor import faults
from plait.doctor.facts import Facts, Finding
from plait.features import OPENINGS, Hook
from plait.features.encryption.kernel import mesh_path
from plait.model.entities import LiveHost
from plait.model.health.faults import Fault
from plait.model.routing.host_uplink import version_of
from plait.model.underlay.mesh import FIRST_RELAY_PORT, LAST_RELAY_PORT, QUESTIONS_PORT, Encryption
from plait.model.underlay.tunnels import Tunnel, own_ports
from plait.net.devices import links
from plait.net.devices.host_services import digest_of
from plait.net.firewall import listing
from plait.net.firewall.matches import Packet
from plait.net.firewall.openings import Block, Needs, Opening, blocks, commands
from plait.net.ip import own_addresses
from plait.net.ip.netlink import device_with_address
from plait.reach.opening import Plane

FEATURE_OPENINGS: Hook[Callable[[Config], Iterable[Opening]]] = Hook(OPENINGS)

RELAYS = Opening("udp", FIRST_RELAY_PORT, LAST_RELAY_PORT)


def of_managers() -> list[Opening]:
    """Return the ports of a manager. Only other managers need the last."""
    port = etcd.port(Files())
    return [Opening("tcp", each) for each in (JOIN_PORT, port, port + 1)]


def between_hosts(config: Config, living: Collection[LiveHost]) -> list[Opening]:
    """Return the ports at which this host receives from the others, as the network between them sees it."""
    if config.encryption is Encryption.OFF:
        return _plain(config, living)
    is_relay = any(Path(config.state_dir).glob("relay-*"))
    mesh = [Opening("udp", config.mesh_port), *([RELAYS] if is_relay else [])]
    return [*mesh, *_plain(config, living)] if config.encryption is Encryption.MIGRATE else mesh


def of_tunnel(tunnel: Tunnel) -> Opening:
    return Opening("udp" if tunnel.port else "gre", tunnel.port, is_authenticated=False)


def needs(config: Config, living: Collection[LiveHost], *, is_manager: bool = False) -> Needs:
    """Return all that this host's own firewall must allow. Blocks."""
    ports = [*between_hosts(config, living), *(of_managers() if is_manager else ())]
    ports += (each for openings in FEATURE_OPENINGS for each in openings(config))
    if config.encryption is Encryption.OFF:
        return on_underlay(config, ports)
    inside = [*_plain(config, living), Opening("udp", QUESTIONS_PORT)]
    digest = digest_of(ovsdb=config.ovsdb, bridge=config.bridge, host=config.host)
    devices = {
        Opening(device=name): [Packet(each.protocol, each.port, name, str(config.mesh[1])) for each in inside]
        for name in mesh_path.entries(digest)
    }
    return {**on_underlay(config, ports), **devices}


def on_underlay(config: Config, ports: Iterable[Opening]) -> Needs:
    """Return these ports, each with a packet for each device and IP version of the underlay. Blocks."""
    ways: list[tuple[str | None, int]] = [(None, 4)]
    with suppress(OSError):
        first = underlay_address(config.underlay_address, config.store)
        more = own_addresses.announced(
            first, config.advertised_addresses, discovers=not config.underlay_address
        )
        own = () if config.encryption is Encryption.OFF else filter(device_with_address, more)
        ways = list(dict.fromkeys((device_with_address(each), version_of(each)) for each in (first, *own)))
    return {
        each: [
            Packet(each.protocol, each.port, by, version=version)
            for by, version in ([_arrival_at(each.address)] if each.address else ways)
        ]
        for each in ports
    }


def _arrival_at(address: str) -> tuple[str | None, int]:
    """Return the device and the IP version of packets to a local address. A loopback's come by any device."""
    device = device_with_address(address)
    return None if device is None or links.is_loopback(device) else device, version_of(address)


def _plain(config: Config, living: Collection[LiveHost]) -> list[Opening]:
    """Return the ports of tunnels and gossip."""
    here = next((each for each in living if each.name == config.host), None)
    others = [each for each in living if each is not here]
    tunnels = own_ports(config.transports, config.tunnel_ports, here, others)
    protocols = ("udp", "tcp") if Plane.GOSSIP in config.reach else ()
    gossip = [Opening(each, config.gossip_port) for each in protocols]
    return [*(of_tunnel(Tunnel(*each)) for each in tunnels.items()), *gossip]


async def lost_between_hosts(facts: Facts, fault: Fault, *ports: Opening) -> Finding:
    """Return the error for packets between hosts: `fault`, unless this host's firewall drops them.

    `ports`: those of the packets. With encryption they travel inside the mesh, so its openings count instead.
    """

    def find() -> list[Block]:
        tables = listing.read()
        if facts.is_encrypted:
            found = blocks(tables, needs(facts.config, list(facts.living.values())))
        else:
            found = blocks(tables, on_underlay(facts.config, ports))
        # A new firewall spares the open connections to a manager, so its closed ports fail only at a restart.
        if found and Files().is_manager:
            found += blocks(tables, on_underlay(facts.config, of_managers()))
        return found

    return _finding(fault, await asyncio.to_thread(find))


async def lost_to_server(facts: Facts, fault: Fault, port: int) -> Finding:
    """Return the error for a TCP port that this host can't connect to."""

    def find() -> list[Block]:
        return blocks(listing.read(), on_underlay(facts.config, [Opening("tcp", port)]))

    return _finding(fault, [each for each in await asyncio.to_thread(find) if each.drop.is_outgoing])


def _finding(fault: Fault, blocked: list[Block]) -> Finding:
    if not blocked:
        return Finding(fault)
    drop = blocked[0].drop
    allowed = ", ".join(dict.fromkeys(str(each.opening) for each in blocked))
    is_saved = all(each.is_ufw or each.is_firewalld for each in blocked)
    fault = faults.FIREWALL_DROPS(
        lost_packets=fault.problem,
        rule=drop.rule,
        tool=drop.table.tool,
        table=drop.table.name,
        ports=allowed,
        details="" if is_saved else ", also in the saved rules",
        commands="; ".join(commands(blocked)),
    )
    return Finding(fault)
