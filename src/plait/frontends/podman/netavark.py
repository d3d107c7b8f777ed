"""The netavark plugin: how podman plugs containers in.

    podman --> netavark --arguments, JSON--> plait --as it is--> the agent's socket --> attachments

    network create    create              the network in Plait is made, joined or replaced
    run, start        setup, per network  a port
    stop, kill, rm    teardown            gone; its routes and ports go to a remaining network
    network rm        nothing             podman calls no plugin: see `networks.py`

Source: github.com/containers/netavark, plugin-API.md and src/network/types.rs; containers/common,
libnetwork/netavark.
"""

import random
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, TypeVar

import msgspec
import structlog

import plait
from plait.agent.api.calls import Handler
from plait.agent.frontend import Site
from plait.agent.part import Part
from plait.frontends.attachment_spec import Attached, AttachmentSpec, Veth
from plait.frontends.attachments import REFUSALS, Attachments
from plait.frontends.cni.request import port_name
from plait.frontends.endpoint_config import refuse_small_mtu, resolvers_in
from plait.frontends.engines import labels, options
from plait.frontends.engines.attaching import attach, network_of, without_aliases
from plait.frontends.engines.labels import ContainerSettings
from plait.frontends.engines.options import NetworkOptions
from plait.frontends.engines.provisioning import ProvisionedNetwork, SubnetRequest, propose_prefix
from plait.frontends.plugging import read_call
from plait.frontends.podman.container_config import PodmanLabels
from plait.frontends.podman.networks import INTERNAL, IPV6, Creation, PodmanNetworks
from plait.frontends.podman.own_servers import plan_dns
from plait.frontends.publishing import external_of, outside_of, publish, published_beside
from plait.intent import IntentError, PortSpec
from plait.intent.external.publishing import PortNumber
from plait.model import checks
from plait.model.checks import Invalid, is_alias
from plait.model.entities import Network, Subnet
from plait.model.routing.host_uplink import listen_addresses
from plait.model.security.policy import Protocol
from plait.model.view.lens import Lens

log = structlog.get_logger("plait.podman")

_MTU = "mtu"
"""podman's own option, which its bridges have."""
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
        if (publishes := asked.pop(options.PUBLISH, "yes")) not in ("yes", "no"):
            raise Invalid(f"option {options.PUBLISH}={publishes}", "choose yes or no")
        if (requested := options.read(asked)).has_docker_gateway:
            raise Invalid(
                "option plait.gateway=docker is for Docker", "leave it out, podman shows ports anyway"
            )
        if requested.lacks_host_uplink:
            raise Invalid("option plait.gateway=none is for Docker", "use --internal")
        return requested

    @property
    def publishes(self) -> bool:
        """Whether ports of containers are to be published by this network."""
        return not self.internal and (self.options or {}).get(options.PUBLISH) != "no"

    @property
    def plait_name(self) -> str:
        """The name in Plait: podman's own, if no other one is given. Raises Invalid."""
        return self.requested.network or checks.name(self.name, "network")

    @property
    def creation(self) -> Creation:
        """Raises Invalid."""
        named = (
            (options.MTU if name == _MTU else name, value) for name, value in (self.options or {}).items()
        )
        given = {f"{name}={value}" for name, value in named}
        for subnet in self.subnets or ():
            given.add(
                f"--subnet={subnet.subnet}" + (f" --gateway={subnet.gateway}" if subnet.gateway else "")
            )
        has_v6 = self.ipv6_enabled or any(":" in subnet.subnet for subnet in self.subnets or ())
        given.update(flag for flag, is_set in ((INTERNAL, self.internal), (IPV6, has_v6)) if is_set)
        return Creation(
            name=self.name, plait_name=self.plait_name, requested=self.requested, given=tuple(sorted(given))
        )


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
        raise Invalid(
            "a network's --dns can't be followed",
            "give it to 'podman run', or name the servers by 'plait subnet set --dns'",
        )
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
        aliases=tuple(filter(is_alias, names)),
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
        self._networks = PodmanNetworks(site)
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
            case ("teardown", namespace):
                await self._tear_down(_decode_input(call.config, PodmanContainer), namespace)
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

        def check(provided: ProvisionedNetwork) -> None:
            """podman keeps it, if its containers can start."""
            if any(subnet.version == 6 for subnet in provided.subnets):
                refuse_small_mtu(self._site.engine.view, provided.network)

        there, groups = await self._networks.create(replace(network.creation, subnets=subnets), check)
        if groups and not network.requested.groups:  # Other hosts filter the network's containers.
            asked = asked | {"options": {**(network.options or {}), labels.GROUPS[0]: ",".join(groups)}}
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
        described = await self._labels.read(container.container_id, namespace, wanted.port.aliases)
        labelled = described.settings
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
            image=labelled.image,
            image_id=labelled.image_id,
            of_image=labelled.of_image,
        )
        wanted = without_aliases(wanted) if described.is_hook else wanted
        attached = await attach(self._site, self._attachments, container.key, wanted, settings)
        try:
            servers = await self._follow_servers(attached, described.dns_servers)
            facts = self._attachments.containers.facts(wanted.project, attached.port.network)
            of_network = map(facts.group_id, container.network.requested.groups)
            self._networks.note_use(container.network.creation, attached.port.network, of_network)
        except BaseException:
            await self._attachments.detach(container.key)
            raise
        gateways = {":" in gateway: gateway for gateway in attached.config.gateways}
        end = attached.config.end
        subnets = [{"ipnet": address, "gateway": gateways.get(":" in address)} for address in end.addresses]
        interface = {"mac_address": end.mac, "subnets": subnets}
        return {
            "interfaces": {container.network_options.interface_name: interface},
            "dns_server_ips": servers,
            "dns_search_domains": attached.config.dns.search,
        }

    async def _follow_servers(self, attached: Attached, own: Sequence[str]) -> tuple[str, ...]:
        """Give the resolver a container's own DNS servers, and return those for its resolv.conf."""
        view, port, reconciler = self._site.engine.view, attached.port, self._attachments.containers
        if not own:
            return attached.config.dns.servers
        networks = {network.id for network in view.all(Network) if network.physical is None}
        plan = plan_dns(
            own,
            attached.config.dns.servers,
            resolvers=resolvers_in(Lens(view), {port.network, *networks}),
            inside=(subnet.prefix for subnet in view.all(Subnet) if subnet.network in networks),
        )
        if plan.other_names is not port.other_names:
            await self._site.own.intent(port.project).ports.set(port.id, other_names=plan.other_names)
        for record in reconciler.at_ports([port.id]):
            endpoints = (
                msgspec.structs.replace(
                    at, options=msgspec.structs.replace(at.options, dns_servers=plan.forwarded)
                )
                for at in record.endpoints
            )
            await reconciler.put(msgspec.structs.replace(record, endpoints=tuple(endpoints)))
        return plan.listed

    async def _tear_down(self, container: PodmanContainer, namespace: str) -> None:
        await self._attachments.detach(container.key)
        if self._site.engine.view.members("ports of namespace", namespace):
            try:
                await self._hand_over(container, namespace)
            except (*REFUSALS, OSError) as error:  # At a stop, its namespace may be gone.
                log.info(
                    "no other network has taken over", container=container.container_name, reason=str(error)
                )

    async def _hand_over(self, container: PodmanContainer, namespace: str) -> None:
        """Give a container's remaining networks the default route and the ports of one that it has left."""
        site, remaining = self._site, []
        for key in await self._attachments.keys("netavark/"):
            _, _, id, interface = key.split("/")
            if id == container.container_id and (attached := await self._attachments.get(key)) is not None:
                external = await external_of(site, attached.port.project, attached.port.network)
                remaining.append((attached, Veth(interface=interface, namespace=namespace), external))
        numbers = [] if await published_beside(site, namespace) else numbers_of(container)
        for attached, link, external in sorted(remaining, key=lambda other: other[2] is None):
            port = attached.port
            is_silent = f"{options.PUBLISH}=no" in self._networks.given_in(port.network)
            publishes = bool(numbers and external) and not is_silent
            await self._attachments.set_up(attached, link, is_preferred=publishes)
            if publishes:
                await publish(site, port, numbers, await outside_of(site, port.project, port.network))
                numbers = []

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
