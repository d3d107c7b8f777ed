"""Containers routed over plain WireGuard, as uncloud does it: a Docker bridge with a subnet on each host.

Docker's firewall accepts packets from the WireGuard device, and does not masquerade those to it.
"""

from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial

from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.engine import Engine
from plait.lab.host import LabHost
from plait.lab.lab import Lab
from plait.net.devices import namespaces, wireguard

NETWORK = "routed"
MTU_BYTES = 1420
_UDP_PORT, _VXLAN_PORT = 51821, 4790
_SUBNET, _HOST, _TUNNELLED = "10.210.{}.0/24", "10.210.{}.1", "10.211.0.{}"
_TUNNEL = "tunnel"
_VXLAN_BYTES = 50


def route_over_wireguard(engines: Sequence[Engine], stack: ExitStack) -> None:
    """Give two engines the network `NETWORK`, and connect its two parts until `stack` closes."""
    for engine in engines:
        host, device = engine.host, _device(engine.host)
        mtu = f"com.docker.network.driver.mtu={MTU_BYTES}"
        engine.docker("network", "create", "--subnet", _SUBNET.format(host.index), "--opt", mtu, NETWORK)
        host.run("iptables", "-I", "DOCKER-USER", "-i", device, "-j", "ACCEPT")
        host.run("iptables", "-t", "raw", "-I", "PREROUTING", "-i", device, "-j", "ACCEPT")  # Docker 28
        host.run("iptables", "-t", "nat", "-I", "POSTROUTING", "-o", device, "-j", "RETURN")
    connect([engine.host for engine in engines], stack)


def connect(hosts: Sequence[LabHost], stack: ExitStack) -> None:
    """Route the subnets of two hosts over WireGuard until `stack` closes."""
    keys = {host.name: wireguard.new_key() for host in hosts}
    for host, other in zip(hosts, reversed(hosts), strict=True):
        device = _device(host)
        netns.inside(host.namespace, partial(wireguard.make, device))
        stack.callback(netns.inside, host.namespace, partial(wireguard.remove, device))
        netns.inside(
            host.namespace, partial(wireguard.set_device, device, key=keys[host.name], port=_UDP_PORT)
        )
        public_key = namespaces.output("wg", "pubkey", lines=keys[other.name]).strip()
        theirs, endpoint = _SUBNET.format(other.index), f"{other.address}:{_UDP_PORT}"
        host.run("wg", "set", device, "peer", public_key, "allowed-ips", theirs, "endpoint", endpoint)
        lines = [f"link set {device} mtu {MTU_BYTES} up", f"route add {theirs} dev {device}"]
        netns.ip_batch(lines, namespace=host.namespace)


def bridged(lab: Lab, host: LabHost, number: int = 0) -> Endpoint:
    """Return a container on a bridge in the host's subnet, without Docker. Number 0 creates the bridge."""
    gateway = _HOST.format(host.index)
    mac, address = f"02:00:00:00:{number:02x}:{host.index:02x}", f"{gateway}{number}/24"
    end = lab.plain_endpoint(
        f"plain{number}-{host.name}", host.name, mac=mac, addresses=(address,), mtu_bytes=MTU_BYTES
    )
    bridge = ["link add docker0 up type bridge", f"addr add {gateway}/24 dev docker0"] if number == 0 else []
    netns.ip_batch([*bridge, f"link set {end.device} master docker0"], namespace=host.namespace)
    netns.ip_batch([f"route replace default via {gateway}"], namespace=end.namespace)
    netns.configure(host.namespace, {"ipv4/ip_forward": 1})
    return end


def bare_vxlan(lab: Lab, host: LabHost, other: LabHost) -> tuple[str, str]:
    """Return the namespace and address of a container whose only device is VXLAN through that WireGuard.

    No bridge, veth, switch or filter is on its path, so it shows what the second encapsulation costs.
    """
    namespace, address = lab.settings.namespace(f"{host.name}-vxlan"), _TUNNELLED.format(host.index)
    lab.journal.namespace(namespace)
    netns.ip_batch([f"netns add {namespace}"])
    ends = f"local {_HOST.format(host.index)} remote {_HOST.format(other.index)} dstport {_VXLAN_PORT}"
    made = f"link add {_TUNNEL} mtu {MTU_BYTES - _VXLAN_BYTES} type vxlan id 1 {ends}"
    netns.ip_batch([made, f"link set {_TUNNEL} netns {namespace}"], namespace=host.namespace)
    netns.ip_batch([f"addr add {address}/24 dev {_TUNNEL}", f"link set {_TUNNEL} up"], namespace=namespace)
    return namespace, address


def _device(host: LabHost) -> str:
    """The sockets of `wireguard-go` share one folder, so the name has to be unique on the machine."""
    return f"w{host.namespace}"[-15:]
