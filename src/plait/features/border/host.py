"""The parts of a host that the border needs: GoBGP, and two ports in the firewall."""

import asyncio

from plait.agent.options.config import Config
from plait.features.border.daemon import Daemon
from plait.features.border.options import BorderOptions
from plait.features.border.tunnel_device import TunnelDevice
from plait.model.entities import Transport
from plait.model.routing.border import BGP_PORT
from plait.net.devices.namespaces import run
from plait.net.firewall.openings import Opening
from plait.net.ovs.vswitch.types import BORDER_PORT


def openings(config: Config) -> list[Opening]:
    """Return the ports of a host with a neighbour. They authenticate no sender, so Plait only names them."""
    if not Daemon(config.socket).folder.exists():
        return []
    ports = (("tcp", BGP_PORT), ("udp", Transport.VXLAN.standard_port))
    address = config.of(BorderOptions).address or ""
    return [Opening(protocol, port, is_authenticated=False, address=address) for protocol, port in ports]


def remove(config: Config) -> None:
    """End GoBGP, and close the border. The port goes before the guard that keeps it in a tunnel device."""
    Daemon(config.socket).stop()
    delete_port = "--if-exists", "del-port", config.bridge, BORDER_PORT
    run("ovs-vsctl", f"--db={config.ovsdb}", "--timeout=10", *delete_port, may_fail=True)
    asyncio.run(TunnelDevice(config).remove())
