"""The `cni` call of the agent's socket, which is all that the executable `plait-cni` knows."""

import asyncio
from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from plait.agent.api.calls import Handler
from plait.agent.frontend import Site
from plait.agent.part import Part
from plait.frontends.attachment_spec import Attached, AttachmentSpec
from plait.frontends.attachments import REFUSALS, Attachments
from plait.frontends.cni.request import (
    VERSIONS,
    CniError,
    CniRequest,
    ErrorCode,
    NetworkConfig,
    prefix,
    read,
    spec_of,
)
from plait.frontends.engines.attaching import attach, network_of, without_aliases
from plait.frontends.engines.labels import ContainerSettings, workload_of
from plait.frontends.plugging import read_call
from plait.frontends.podman.container_config import PodmanLabels
from plait.frontends.publishing import outside_of
from plait.intent import Intent, IntentError, NotUp
from plait.intent.errors import Stale
from plait.net.devices import links
from plait.store import keys
from plait.store.api import StoreError

Document = dict[str, Any]


class CniCall(msgspec.Struct, frozen=True):
    """Input of the executable, unparsed: its environment's `CNI_...` and its standard input."""

    environment: dict[str, str]
    config: str


class Cni(Part):
    """Answers a call with the exit code and the output of the executable; no output if that is None."""

    def __init__(self, attachments: Attachments, site: Site) -> None:
        self._attachments = attachments
        self._site = site
        self._labels = PodmanLabels(site)

    def handlers(self) -> Mapping[str, Handler]:
        return {"cni": self.answer}

    async def answer(self, asked: dict[str, Any]) -> tuple[int, Document | None]:
        call = read_call("cni", asked, CniCall)
        version = VERSIONS[-1]
        try:
            request = read(call.environment, call.config)
            version = request.config.cni_version
            return 0, await self._run_command(request)
        except CniError as error:
            return 1, failed(error, version)
        except (StoreError, NotUp, Stale) as error:
            return 1, failed(CniError(ErrorCode.TRY_AGAIN, str(error)), version)
        except REFUSALS as error:
            return 1, failed(CniError(ErrorCode.REFUSED, str(error)), version)

    async def _run_command(self, request: CniRequest) -> Document | None:
        match request.command:
            case "ADD":
                wanted = await self._with_external(spec_of(request))
                settings = ContainerSettings()
                if request.is_podmans:
                    # Other runtimes have no labels, or pass them on as they are configured to.
                    described = await self._labels.read(
                        request.container, request.namespace, wanted.port.aliases
                    )
                    workload = described.settings.workload or workload_of({}, request.args["K8S_POD_NAME"])
                    settings = msgspec.structs.replace(described.settings, workload=workload)
                    wanted = without_aliases(wanted) if described.is_hook else wanted
                return added(
                    request, await attach(self._site, self._attachments, request.key, wanted, settings)
                )
            case "DEL":
                await self._attachments.detach(request.key)
            case "CHECK":
                await self._check_attachment(request)
            case "GC":
                if (valid := request.valid_keys) is not None:
                    known = await self._attachments.keys(prefix(request.config))
                    await asyncio.gather(
                        *(self._attachments.detach(key) for key in known if key not in valid)
                    )
            case "STATUS":
                await self._check_ready(request.config)
            case "VERSION":
                return {"cniVersion": request.config.cni_version, "supportedVersions": VERSIONS}
        return None

    async def _with_external(self, wanted: AttachmentSpec) -> AttachmentSpec:
        """Publish ports where the network has egress, if the configuration names none. Raises CniError."""
        if not wanted.published or wanted.external is not None:
            return wanted
        network = await network_of(self._site, wanted)
        try:
            external = await outside_of(self._site, wanted.project, network.id)
        except IntentError:
            raise CniError(
                ErrorCode.WRONG_CONFIG,
                f"port {wanted.published[0].number} can't be published: run 'plait host-uplink enable "
                f"{network.name}', name an external network as 'external' in the configuration or, if "
                "another network publishes the container's ports, leave out the capability 'portMappings'",
            ) from None
        return msgspec.structs.replace(wanted, external=external)

    async def _check_ready(self, config: NetworkConfig) -> None:
        """Raises CniError if an ADD with this configuration would be refused."""
        if awaited := self._site.engine.gate.awaited:
            reason = f"the agent is starting, and waits for {', '.join(sorted(awaited))}"
            raise CniError(ErrorCode.NOT_AVAILABLE, reason)

        async def look_up(intent: Intent) -> None:
            await intent.networks.get(config.network or config.name)
            for group in config.groups:
                await intent.groups.get(group)

        try:
            await self._site.transact(config.project, look_up)
            if config.kubernetes:  # Its controller opens each pod's port in the store.
                await self._site.store.get([keys.host(self._site.config.host)])
        except (IntentError, StoreError) as error:
            raise CniError(ErrorCode.NOT_AVAILABLE, str(error)) from None

    async def _check_attachment(self, request: CniRequest) -> None:
        """Raises CniError if the container lacks something that its ADD gave it."""
        attached = await self._attachments.get(request.key)
        if attached is None:
            raise CniError(ErrorCode.UNKNOWN_CONTAINER, f"{request.key} is not plugged in: add it again")
        has = links.addresses(request.interface, namespace=request.namespace)
        if missing := [address for address in attached.config.end.addresses if address not in has]:
            reason = f"interface {request.interface!r} in {request.namespace} has lost {missing[0]}"
            raise CniError(ErrorCode.NOT_AS_IT_WAS, f"{reason}: add the container again")


def added(request: CniRequest, attached: Attached) -> Document:
    """Return the result of an ADD: first the results of earlier plugins (`prevResult`), then ours.

    Up to version 0.4.0 every address has its IP version; since 1.1.0 interfaces have their MTU.
    """
    version, end, gateways = request.config.cni_version, attached.config.end, attached.config.gateways
    before = request.config.prev_result or {}
    interfaces = list(before.get("interfaces") or ())
    inside: Document = {"name": request.interface, "mac": end.mac, "sandbox": request.namespace}
    if version == VERSIONS[-1] and end.mtu_bytes is not None:
        inside["mtu"] = end.mtu_bytes
    ips = [
        {"address": address, "interface": len(interfaces) + 1, **_gateway_field(address, gateways)}
        for address in end.addresses
    ]
    if version.startswith("0."):
        ips = [{"version": "6" if ":" in ip["address"] else "4", **ip} for ip in ips]
    dns, own_dns = before.get("dns") or {}, attached.config.dns
    ours = {"nameservers": list(own_dns.servers), "domain": own_dns.domain, "search": list(own_dns.search)}
    return {
        "cniVersion": version,
        "interfaces": [*interfaces, {"name": attached.device}, inside],
        "ips": [*(before.get("ips") or ()), *ips],
        "routes": [
            *(before.get("routes") or ()),
            *({"dst": route.destination, "gw": route.gateway} for route in end.routes),
        ],
        "dns": dns or {name: value for name, value in ours.items() if value},
    }


def _gateway_field(address: str, gateways: Iterable[str]) -> Document:
    return next(({"gateway": gateway} for gateway in gateways if (":" in gateway) == (":" in address)), {})


def failed(error: CniError, version: str) -> Document:
    """Return the error as a CNI document."""
    return {"cniVersion": version, "code": int(error.code), "msg": str(error)}
