"""The request of podman: its network and its container, read and checked. Pure."""

from typing import Any

import msgspec

from plait.frontends.attachments import AttachmentSpec, Veth
from plait.frontends.cni.request import is_domain, port_name
from plait.frontends.engines import labels, options
from plait.frontends.engines.labels import ContainerSettings
from plait.frontends.engines.options import NetworkOptions
from plait.intent import PortSpec
from plait.intent.external.publishing import PortNumber
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.host_uplink import listen_addresses
from plait.model.policy import Protocol

_MTU = "mtu"
"""podman's own option, which its bridges have."""
_PUBLISH = "plait.publish"
"""Option of a network: `no` if another network publishes the ports of its containers."""


class PodmanSubnet(msgspec.Struct, frozen=True):
    """`--subnet`, `--gateway` and `--ip-range`."""

    subnet: str
    gateway: str | None = None
    lease_range: dict[str, Any] | None = None


class PodmanNetwork(msgspec.Struct, frozen=True):
    """A network as podman keeps it; other fields are podman's alone."""

    name: str
    id: str
    options: dict[str, str] | None = None
    subnets: tuple[PodmanSubnet, ...] | None = None
    internal: bool = False
    ipv6_enabled: bool = False
    network_interface: str | None = None
    routes: tuple[dict[str, Any], ...] | None = None
    network_dns_servers: tuple[str, ...] | None = None
    labels: dict[str, str] | None = None

    @property
    def requested(self) -> NetworkOptions:
        """Properties that `-o` requests. Raises Invalid."""
        asked = dict(self.options or {})
        if (mtu := asked.pop(_MTU, None)) is not None and asked.setdefault(options.MTU, mtu) != mtu:
            raise Invalid(f"the options {_MTU} and {options.MTU} differ: give only one")
        if asked.pop(_PUBLISH, "yes") not in ("yes", "no"):
            raise Invalid(f"option {_PUBLISH}={(self.options or {})[_PUBLISH]}: choose yes or no")
        return options.read(asked)

    @property
    def publishes(self) -> bool:
        """Whether ports of containers are to be published by this network."""
        return not self.internal and (self.options or {}).get(_PUBLISH) != "no"

    @property
    def plait_name(self) -> str:
        """The name in Plait: podman's own, if no other one is given. Raises Invalid."""
        return self.requested.network or checks.name(self.name, "network")


class PortMapping(msgspec.Struct, frozen=True):
    """`range` ports of the host from `host_port` on that are forwarded to as many of the container's."""

    host_port: int
    container_port: int
    host_ip: str = ""
    protocol: str = "tcp"
    range: int = 1


class PerNetworkOptions(msgspec.Struct, frozen=True):
    """A container's settings in one network; `options`: those of `--network NAME:OPTION=VALUE`."""

    interface_name: str
    aliases: tuple[str, ...] | None = None
    static_ips: tuple[str, ...] | None = None
    static_mac: str | None = None
    options: dict[str, str] | None = None


class PodmanContainer(msgspec.Struct, frozen=True):
    """A container that comes to a network, or leaves it."""

    container_id: str
    container_name: str
    network: PodmanNetwork
    network_options: PerNetworkOptions
    port_mappings: tuple[PortMapping, ...] | None = None

    @property
    def key(self) -> str:
        """The attachment's."""
        return f"netavark/{self.network.id}/{self.container_id}/{self.network_options.interface_name}"

    @property
    def settings(self) -> ContainerSettings:
        """Requests in the container's options. Raises Invalid."""
        asked = self.network_options.options or {}
        labels.refuse_unknown(asked, given_as="option")
        for problem in labels.without_effect(asked):
            raise Invalid(problem)
        return labels.read(asked)


def refuse_unfit(network: PodmanNetwork) -> None:
    """Raises Invalid for what `podman network create` takes and Plait can't do."""
    for name in filter(labels.is_ours, network.labels or {}):
        raise Invalid(f"label {name!r} of a network does nothing: use '--opt {name}=...'")
    for subnet in network.subnets or ():
        if subnet.lease_range:
            raise Invalid(
                "--ip-range is for hosts that don't know of each other: leave it out, or restrict "
                "the addresses with 'plait subnet set --pool'"
            )
    if network.routes:
        raise Invalid("--route can't be followed: leave it out, and 'plait subnet set --route' adds it")
    if network.network_dns_servers:
        raise Invalid("--dns can't be followed: leave it out, and 'plait subnet set --dns' names servers")
    if network.network_interface:
        raise Invalid(
            f"--interface-name {network.network_interface} is for bridges, and Plait's networks have none: "
            "leave it out"
        )


def spec_of(container: PodmanContainer, namespace: str) -> AttachmentSpec:
    """The endpoint that a container is to get in a network. Raises Invalid."""
    network, here = container.network.requested, container.network_options
    names = dict.fromkeys((container.container_name, *(here.aliases or ())))
    port = PortSpec(
        name=port_name(container.container_name, container.key),
        network=container.network.plait_name,
        addresses=here.static_ips or None,
        mac=here.static_mac or None,
        groups=tuple(dict.fromkeys((*network.groups, *container.settings.groups))),
        aliases=tuple(filter(is_domain, names)),
    )
    link = Veth(interface=here.interface_name, namespace=namespace)
    return AttachmentSpec(port=port, project=network.project, link=link)


def numbers_of(container: PodmanContainer) -> list[PortNumber]:
    """Return all ports of the host to publish for a container. Raises Invalid."""
    return [number for mapping in container.port_mappings or () for number in _numbers(mapping)]


def _numbers(mapping: PortMapping) -> list[PortNumber]:
    if mapping.protocol not in ("tcp", "udp"):
        raise Invalid(f"port {mapping.host_port} is of {mapping.protocol}: use tcp or udp")
    protocol, listen = Protocol(mapping.protocol), listen_addresses([mapping.host_ip])
    return [
        PortNumber(
            mapping.host_port + each, mapping.container_port + each, protocol, listen=listen, is_bound=True
        )
        for each in range(mapping.range)
    ]
