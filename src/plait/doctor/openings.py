"""The ports and devices that a host's firewall must allow: the one list for `plait cluster` and the doctor.

With encryption a packet passes the host's firewall twice: at the mesh's UDP port, and again when WireGuard
has decrypted it, from a device of the mesh.
"""

from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path

from plait.agent.options.config import Config
from plait.agent.switch.underlay import underlay_address
from plait.cluster.etcd import ETCD_PORT, PEER_PORT
from plait.cluster.join_protocol import JOIN_PORT
from plait.features.encryption.kernel import mesh_path
from plait.model.entities import LiveHost
from plait.model.host_uplink import version_of
from plait.model.mesh import FIRST_RELAY_PORT, LAST_RELAY_PORT, QUESTIONS_PORT, Encryption
from plait.model.tunnels import Tunnel, own_ports
from plait.net.firewall.openings import Needs, Opening
from plait.net.firewall.rules import Packet
from plait.net.host_services import digest_of
from plait.net.netlink import device_with_address
from plait.reach.opening import Plane

TO_MANAGERS = Opening("tcp", JOIN_PORT), Opening("tcp", ETCD_PORT)
BETWEEN_MANAGERS = (Opening("tcp", PEER_PORT),)
OF_MANAGERS = *TO_MANAGERS, *BETWEEN_MANAGERS
RELAYS = Opening("udp", FIRST_RELAY_PORT, LAST_RELAY_PORT)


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
    ports = [*between_hosts(config, living), *(OF_MANAGERS if is_manager else ())]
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
    """Return these ports, each with a packet of the underlay's device and IP version. Blocks."""
    device, version = None, 4
    with suppress(OSError):
        address = underlay_address(config.underlay_address, config.store)
        device, version = device_with_address(address), version_of(address)
    return {each: [Packet(each.protocol, each.port, device, version=version)] for each in ports}


def _plain(config: Config, living: Collection[LiveHost]) -> list[Opening]:
    """Return the ports of tunnels and gossip."""
    here = next((each for each in living if each.name == config.host), None)
    others = [each for each in living if each is not here]
    tunnels = own_ports(config.transports, config.tunnel_ports, here, others)
    protocols = ("udp", "tcp") if Plane.GOSSIP in config.reach else ()
    gossip = [Opening(each, config.gossip_port) for each in protocols]
    return [*(of_tunnel(Tunnel(*each)) for each in tunnels.items()), *gossip]
