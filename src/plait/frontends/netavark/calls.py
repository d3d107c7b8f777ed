"""The `netavark` call of the agent's socket, which is all that the executable knows when podman starts it."""

import random
from collections.abc import Mapping
from typing import Any, TypeVar

import msgspec

import plait
from plait.agent.api.calls import Handler
from plait.agent.frontend import Site
from plait.agent.part import Part
from plait.frontends.attachments import REFUSALS, Attachments, AttachmentSpec
from plait.frontends.endpoint_config import refuse_small_mtu
from plait.frontends.engines.podman import PodmanLabels
from plait.frontends.engines.provisioning import (
    ProvisionedNetwork,
    SubnetRequest,
    propose_prefix,
    provide,
)
from plait.frontends.engines.serving import attach, wait_for_store
from plait.frontends.netavark.request import (
    PodmanContainer,
    PodmanNetwork,
    numbers_of,
    refuse_unfit,
    spec_of,
)
from plait.frontends.plugging import read_call
from plait.frontends.publishing import outside_of, published_beside
from plait.intent import IntentError
from plait.model import checks
from plait.model.checks import Invalid

API_VERSION = "1.0.0"
_WITHOUT_IPAM = {"driver": "none"}
"""podman gives no addresses and starts no resolver for a network that has these `ipam_options`."""

Document = dict[str, Any]
R = TypeVar("R")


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
            return 0, await self._carry_out(call)
        except (*REFUSALS, OSError) as error:
            return 1, {"error": str(error)}

    async def _carry_out(self, call: NetavarkCall) -> Document | None:
        match call.arguments:
            case ("create",):
                return await self._create(_read(call.config, dict[str, Any]))
            case ("setup", namespace):
                container = _read(call.config, PodmanContainer)
                return await wait_for_store(lambda: self._set_up(container, namespace))
            case ("teardown", _):
                await self._attachments.detach(_read(call.config, PodmanContainer).key)
                return None
            case ("info",):
                return {"version": plait.__version__, "api_version": API_VERSION}
            case _:
                raise Invalid(f"{' '.join(call.arguments)!r} is not known: is this version of podman newer?")

    async def _create(self, asked: Document) -> Document:
        """The network as podman is to keep it, which stands for one of Plait's from now on."""
        network = msgspec.convert(asked, PodmanNetwork)
        refuse_unfit(network)
        requested = network.requested
        subnets = [
            SubnetRequest(str(checks.prefix(each.subnet)), each.gateway or "")
            for each in network.subnets or ()
        ]
        has = {checks.prefix(each.prefix).version for each in subnets}
        for version in (4, 6) if network.ipv6_enabled else (4,):
            if version not in has and (version == 6 or not has):
                prefix = await propose_prefix(version, frozenset(), self._chance, self._site.links)
                subnets.append(SubnetRequest(prefix, is_chosen=True))

        async def keep(provided: ProvisionedNetwork) -> None:
            """podman keeps it, if its containers can start."""
            if any(each.version == 6 for each in provided.subnets):
                refuse_small_mtu(self._site.engine.view, provided.network)

        intent = self._site.intent(requested.project)
        provided = await provide(
            intent, network.plait_name, requested, subnets, is_internal=network.internal, keep=keep
        )
        there = await intent.subnets.list(provided.network.id)
        return asked | {
            "subnets": [{"subnet": each.prefix, "gateway": each.gateway} for each in there],
            "ipv6_enabled": any(each.version == 6 for each in there),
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
        served = asked if asked.service is not None or asked.published else labelled
        settings = msgspec.structs.replace(served, groups=groups)
        attached = await attach(self._site, self._attachments, container.key, wanted, settings)
        end, dns = attached.config.end, attached.config.dns
        gateways = {":" in each: each for each in attached.config.gateways}
        subnets = [{"ipnet": each, "gateway": gateways.get(":" in each)} for each in end.addresses]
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
        network = await self._site.intent(wanted.project).networks.get(wanted.port.network)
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


def _read(text: str, kind: type[R]) -> R:
    """Raises Invalid."""
    try:
        return msgspec.json.decode(text, type=kind)
    except msgspec.DecodeError as error:
        raise Invalid(f"podman's request can't be read ({error}): is this version of podman newer?") from None
