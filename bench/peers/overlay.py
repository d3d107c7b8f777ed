"""Docker's overlay as the kernel does it: on each host a bridge with a vxlan device to the others.

As in Docker, bridge and device are in a namespace of their own. With a stateful filter there, iptables sees
what is bridged: it lets through packets of known connections, and new connections to one port.
"""

from pathlib import Path

from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.switch import run

BRIDGE, TUNNEL = "overlay", "overlay-vx"
FIRST_VNI, UDP_PORT = 4097, 4790
"""The first VNI and the port of the bridges' own tunnels, beside Plait's."""
MTU_BYTES = 1450
MAC = "02:0e:00:00:{:02x}:{:02x}"
ADDRESS = "10.99.{}.{}"
EVERYBODY = "00:00:00:00:00:00"


SEEN_BY_IPTABLES = "bridge/bridge-nf-call-iptables"


def overlay(lab: Lab, number: int = 0, *, open_port: int | None = None) -> list[Endpoint]:
    """Return a container on each host of the lab, all in overlay `number`.

    With `open_port` it is filtered: of new connections only those to this TCP port are let in.
    """
    if not (seen := Path("/proc/sys/net", SEEN_BY_IPTABLES)).exists():
        # From then on iptables sees the packets of all bridges, unless a setting excludes them.
        run(("modprobe", "br_netfilter"))
        seen.write_text("0")
    netns.configure(lab.settings.fabric, {SEEN_BY_IPTABLES: 0})
    return [_join(lab, name, index, number, open_port) for index, name in enumerate(lab.hosts, start=1)]


def _join(lab: Lab, name: str, index: int, number: int, open_port: int | None) -> Endpoint:
    host = lab.hosts[name]
    end, sandbox = (
        lab.plain_endpoint(
            f"{what}{number}-{index}",
            name,
            mac=MAC.format(number, place),
            addresses=(f"{ADDRESS.format(number, place)}/24",),
            mtu_bytes=MTU_BYTES,
        )
        for what, place in (("overlay", index), ("sandbox", 100 + index))
    )
    vni = f"id {FIRST_VNI + number} dstport {UDP_PORT}"
    netns.ip_batch(
        [
            f"link add {TUNNEL} type vxlan {vni} local {host.address} nolearning",
            f"link set {TUNNEL} netns {sandbox.namespace}",
            f"link set {end.device} netns {sandbox.namespace}",
        ],
        namespace=host.namespace,
    )
    netns.ip_batch(
        [
            f"link add {BRIDGE} type bridge",
            f"link set {TUNNEL} mtu {MTU_BYTES} master {BRIDGE} up",
            f"link set {end.device} master {BRIDGE} up",
            f"link set {BRIDGE} up",
        ],
        namespace=sandbox.namespace,
    )
    for other_index, other in enumerate(lab.hosts.values(), start=1):
        if other is not host:
            for mac in (EVERYBODY, MAC.format(number, other_index)):
                way = ("dev", TUNNEL, "dst", other.address, "self", "permanent")
                run(("bridge", "-n", sandbox.namespace, "fdb", "append", mac, *way))
    netns.configure(sandbox.namespace, {SEEN_BY_IPTABLES: int(open_port is not None)})
    if open_port is not None:
        _filter(sandbox, open_port)
    return end


def _filter(sandbox: Endpoint, open_port: int) -> None:
    """Let through known connections, and new ones to a port."""
    for rule in (
        "-A FORWARD -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT",
        f"-A FORWARD -p tcp --dport {open_port} -j ACCEPT",
        "-P FORWARD DROP",
    ):
        sandbox.exec("iptables", *rule.split())
