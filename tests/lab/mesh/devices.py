"""The WireGuard devices of a lab's hosts, and their addresses in the mesh."""

from collections.abc import Callable
from ipaddress import IPv4Network
from typing import TypeVar

from plait.features.encryption.kernel import mesh_path
from plait.features.encryption.kernel.mesh_path import MeshPath
from plait.lab import netns
from plait.lab.host import LabHost
from plait.lab.lab import Lab
from plait.model.underlay.mesh import NEW_NETWORK
from plait.net.ovs.vswitch.types import USERSPACE

T = TypeVar("T")

NETWORK = IPv4Network(NEW_NETWORK)
ANY = str(NETWORK[1])
"""Names of devices are the same, whatever the host's address is."""


def address_of(lab: Lab, host: LabHost) -> str:
    """The host's address in the mesh."""
    live = lab.frontend.run(lambda intent: intent.hosts.get(host.name)).live
    assert live is not None
    return live.vtep


def way_of(lab: Lab, host: LabHost) -> MeshPath:
    digest = host.services.namespace.removeprefix("plait-")
    return MeshPath(digest, ANY, NETWORK, lab.settings.datapath == USERSPACE)


def at_device(lab: Lab, host: LabHost, work: Callable[[str], T]) -> T:
    """Return the result of `work`, which gets the name of the host's WireGuard device."""
    way = way_of(lab, host)
    return netns.inside(host.namespace, lambda: mesh_path.of_device(way, lambda: work(way.device)))
