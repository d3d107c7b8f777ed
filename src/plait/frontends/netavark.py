"""The netavark plugin: how podman plugs containers in.

    podman --> netavark --arguments, JSON--> plait --as it is--> the agent's socket --> attachments

    network create    create              the network in Plait is made, if there is none
    run, start        setup, per network  a port
    stop, kill, rm    teardown            gone
    network rm        nothing             podman calls no plugin, so the network in Plait stays

Source: github.com/containers/netavark, plugin-API.md and src/network/types.rs; containers/common,
libnetwork/netavark.
"""

import random
from collections.abc import Mapping
from typing import Any, TypeVar

import msgspec

import plait
from plait.agent.api.calls import Handler
from plait.agent.frontend import Site
from plait.agent.part import Part
from plait.frontends.attachment_spec import AttachmentSpec, Veth
from plait.frontends.attachments import REFUSALS, Attachments
from plait.frontends.cni.request import is_domain, port_name
from plait.frontends.endpoint_config import refuse_small_mtu
from plait.frontends.engines import labels, options
from plait.frontends.engines.attaching import attach, network_of
from plait.frontends.engines.labels import ContainerSettings
from plait.frontends.engines.options import NetworkOptions
from plait.frontends.engines.podman import PodmanLabels
from plait.frontends.engines.provisioning import (
    ProvisionedNetwork,
    SubnetRequest,
    propose_prefix,
    provide,
)
from plait.frontends.plugging import read_call
from plait.frontends.publishing import outside_of, published_beside
from plait.intent import Intent, IntentError, PortSpec
from plait.intent.external.publishing import PortNumber
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import Subnet
from plait.model.host_uplink import listen_addresses
from plait.model.policy import Protocol

_MTU = "mtu"
"""podman's own option, which its bridges have."""
_PUBLISH = "plait.publish"
"""Option of a network: `no` if another network publishes the ports of its containers."""
API_VERSION = "1.0.0"
_WITHOUT_IPAM = {"driver": "none"}
"""podman gives no addresses and starts no resolver for a network that has these `ipam_options`."""

Document = dict[str, Any]
R = TypeVar("R")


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
            raise Invalid(f"the options {_MTU} and {options.MTU} differ", "give only one")
        if asked.pop(_PUBLISH, "yes") not in ("yes", "no"):
            raise Invalid(f"option {_PUBLISH}={(self.options or {})[_PUBLISH]}", "choose yes or no")
        if (requested := options.read(asked)).has_docker_gateway:
            raise Invalid(
                "option plait.gateway=docker is for Docker", "leave it out, podman shows ports anyway"
            )
        return requested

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
        return labels.read_without_docker(asked)


def refuse_unfit(network: PodmanNetwork) -> None:
    """Raises Invalid for what `podman network create` takes and Plait can't do."""
    for name in filter(labels.is_ours, network.labels or {}):
        raise Invalid(f"label {name!r} of a network does nothing", f"use '--opt {name}=...'")
    for subnet in network.subnets or ():
        if subnet.lease_range:
            raise Invalid(
                "--ip-range is for hosts that don't know of each other",
                "leave it out, or restrict the addresses with 'plait subnet set --pool'",
            )
    if network.routes:
        raise Invalid("--route can't be followed", "leave it out, and 'plait subnet set --route' adds it")
    if network.network_dns_servers:
        raise Invalid("--dns can't be followed", "leave it out, and 'plait subnet set --dns' names servers")
    if network.network_interface:
        raise Invalid(
            f"--interface-name {network.network_interface} is for bridges, and Plait's networks have none",
            "leave it out",
        )


def spec_of(container: PodmanContainer, namespace: str) -> AttachmentSpec:
    """The endpoint that a container is to get in a network. Raises Invalid."""
    network, here = container.network.requested, container.network_options
    names = dict.fromkeys((container.container_name, *(here.aliases or ())))
    port = PortSpec(
        name=port_name(container.container_name, container.key),
        network=container.network.plait_name,
        # `podman network reload` appends the present addresses to the static ones.
        addresses=tuple(dict.fromkeys(here.static_ips or ())) or None,
        mac=here.static_mac or None,
        groups=tuple(dict.fromkeys((*network.groups, *container.settings.groups))),
        aliases=tuple(filter(is_domain, names)),
    )
    link = Veth(interface=here.interface_name, namespace=namespace)
    return AttachmentSpec(port=port, project=network.project, link=link)


def numbers_of(container: PodmanContainer) -> list[PortNumber]:
    """Return all ports of the host to publish for a container. Raises Invalid."""
    return [number for mapping in container.port_mappings or () for number in _parse_mapping(mapping)]


def _parse_mapping(mapping: PortMapping) -> list[PortNumber]:
    if mapping.protocol not in ("tcp", "udp"):
        raise Invalid(f"port {mapping.host_port} is of {mapping.protocol}", "use tcp or udp")
    protocol, listen = Protocol(mapping.protocol), listen_addresses([mapping.host_ip])
    return [
        PortNumber(
            mapping.host_port + offset,
            mapping.container_port + offset,
            protocol,
            listen=listen,
            is_bound=True,
        )
        for offset in range(mapping.range)
    ]


class NetavarkCall(msgspec.Struct, frozen=True):
    """The executable's arguments and its standard input, as they came."""

    arguments: tuple[str, ...]
    config: str


class Netavark(Part):
    """Answers with the executable's exit code and what it prints; nothing, if that is None."""

    def __init__(self, attachments: Attachments, site: Site) -> None:
        self._attachments = attachments
        self._site = site
        self._labels = PodmanLabels(site)
        self._chance = random.Random()

    def handlers(self) -> Mapping[str, Handler]:
        return {"netavark": self.answer}

    async def answer(self, asked: dict[str, Any]) -> tuple[int, Document | None]:
        call = read_call("netavark", asked, NetavarkCall)
        try:
            return 0, await self._run_command(call)
        except (*REFUSALS, OSError) as error:
            return 1, {"error": str(error)}

    async def _run_command(self, call: NetavarkCall) -> Document | None:
        match call.arguments:
            case ("create",):
                return await self._create_network(_decode_input(call.config, dict[str, Any]))
            case ("setup", namespace):
                container = _decode_input(call.config, PodmanContainer)
                return await self._set_up(container, namespace)
            case ("teardown", _):
                await self._attachments.detach(_decode_input(call.config, PodmanContainer).key)
                return None
            case ("info",):
                return {"version": plait.__version__, "api_version": API_VERSION}
            case _:
                raise Invalid(
                    f"{' '.join(call.arguments)!r} is not known", "is this version of podman newer?"
                )

    async def _create_network(self, asked: Document) -> Document:
        """The network as podman is to keep it, which stands for one of Plait's from now on."""
        network = msgspec.convert(asked, PodmanNetwork)
        refuse_unfit(network)
        requested = network.requested
        subnets = [
            SubnetRequest(str(checks.prefix(subnet.subnet)), subnet.gateway or "")
            for subnet in network.subnets or ()
        ]
        has = {checks.prefix(subnet.prefix).version for subnet in subnets}
        for version in (4, 6) if network.ipv6_enabled else (4,):
            if version not in has and (version == 6 or not has):
                prefix = await propose_prefix(
                    version, frozenset(), self._chance, self._site.links, self._site.engine.view
                )
                subnets.append(SubnetRequest(prefix, is_chosen=True))

        async def keep(provided: ProvisionedNetwork) -> None:
            """podman keeps it, if its containers can start."""
            if any(subnet.version == 6 for subnet in provided.subnets):
                refuse_small_mtu(self._site.engine.view, provided.network)

        async def create(intent: Intent) -> list[Subnet]:
            name = network.plait_name
            await provide(intent, name, requested, subnets, is_internal=network.internal, keep=keep)
            return await intent.subnets.list(name)

        there = await self._site.transact(requested.project, create)
        await self._site.own.use_network(requested.project, there[0].network)
        return asked | {
            "subnets": [{"subnet": subnet.prefix, "gateway": subnet.gateway} for subnet in there],
            "ipv6_enabled": any(subnet.version == 6 for subnet in there),
            "ipam_options": _WITHOUT_IPAM,
            "dns_enabled": False,
        }

    async def _set_up(self, container: PodmanContainer, namespace: str) -> Document:
        """Set up a container in a network and return its status for podman. A refusal leaves nothing
        behind."""
        wanted = await self._with_published(container, spec_of(container, namespace), namespace)
        asked = container.settings
        labelled = await self._labels.read(container.container_id, namespace)
        groups = (*asked.groups, *labelled.groups)
        served = asked if asked.service or asked.published or asked.of_features else labelled
        domains = asked.domains | labelled.domains
        workload = labelled.workload or labels.workload_of({}, container.container_name)
        settings = msgspec.structs.replace(
            served,
            groups=groups,
            domains=domains,
            workload=workload,
            routes=asked.routes + labelled.routes,
            podman_id=labelled.podman_id,
        )
        attached = await attach(self._site, self._attachments, container.key, wanted, settings)
        end, dns = attached.config.end, attached.config.dns
        gateways = {":" in gateway: gateway for gateway in attached.config.gateways}
        subnets = [{"ipnet": address, "gateway": gateways.get(":" in address)} for address in end.addresses]
        interface = {"mac_address": end.mac, "subnets": subnets}
        return {
            "interfaces": {container.network_options.interface_name: interface},
            "dns_server_ips": dns.servers,
            "dns_search_domains": dns.search,
        }

    async def _with_published(
        self, container: PodmanContainer, wanted: AttachmentSpec, namespace: str
    ) -> AttachmentSpec:
        """podman names the same ports in all networks of a container: the first with egress has them."""
        numbers = numbers_of(container)
        if not numbers or not container.network.publishes:
            return wanted
        network = await network_of(self._site, wanted)
        try:
            outside = await outside_of(self._site, wanted.project, network.id)
        except IntentError as error:
            raise IntentError(
                error.problem,
                f"{error.way_out} or, if another network publishes the container's ports, with "
                "'-o plait.publish=no'",
            ) from None
        if await published_beside(self._site, namespace) is not None:
            return wanted
        return msgspec.structs.replace(wanted, published=tuple(numbers), external=outside)


def _decode_input(text: str, kind: type[R]) -> R:
    """Raises Invalid."""
    try:
        return msgspec.json.decode(text, type=kind)
    except msgspec.DecodeError as error:
        raise Invalid(
            f"podman's request can't be read ({error})", "is this version of podman newer?"
        ) from None
