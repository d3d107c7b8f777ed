"""`plug` and `unplug` on the agent's socket: endpoints for programs without a container engine."""

from collections.abc import Mapping
from typing import Any, TypeVar

import msgspec

from plait.agent.api.calls import Handler, NotNow
from plait.agent.part import Part
from plait.frontends.attachment_spec import Attached, AttachmentSpec, Tap, Veth
from plait.frontends.attachments import REFUSALS, Attachments, plug_key
from plait.intent import PortSpec
from plait.model.checks import Invalid
from plait.model.entities import DEFAULT_PROJECT

R = TypeVar("R")


class UnplugRequest(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    name: str
    project: str = DEFAULT_PROJECT

    @property
    def key(self) -> str:
        return plug_key(self.project, self.name)


class PlugRequest(UnplugRequest, kw_only=True):
    """An endpoint is to be plugged in: a container's `namespace` (name or path), or a new `tap`."""

    network: str
    namespace: str | None = None
    interface: str = "eth0"
    tap: bool = False
    owner: int | None = None
    addresses: tuple[str, ...] = ()
    mac: str | None = None
    groups: tuple[str, ...] = ()
    hostname: str | None = None
    aliases: tuple[str, ...] = ()

    @property
    def spec(self) -> AttachmentSpec:
        """Raises Invalid."""
        if self.tap == (self.namespace is not None):
            raise Invalid(f"{self.name!r} is plugged in by either a namespace or a tap", "name one of them")
        port = PortSpec(
            name=self.name,
            network=self.network,
            addresses=self.addresses or None,
            mac=self.mac,
            groups=self.groups,
            hostname=self.hostname,
            aliases=self.aliases,
        )
        veth = Veth(interface=self.interface, namespace=self.namespace)
        link = Tap(owner=self.owner) if self.tap else veth
        return AttachmentSpec(port=port, project=self.project, link=link)


class PlugCalls(Part):
    """The calls; see docs/how-to/virtual-machines.md."""

    def __init__(self, attachments: Attachments) -> None:
        self._attachments = attachments

    def handlers(self) -> Mapping[str, Handler]:
        return {"plug": self.plug, "unplug": self.unplug}

    async def plug(self, request: dict[str, Any]) -> dict[str, Any]:
        """Answers when packets flow, with what the endpoint's end has."""
        wanted = read_call("plug", request, PlugRequest)
        try:
            return described(await self._attachments.attach(wanted.key, wanted.spec))
        except REFUSALS as error:
            raise NotNow(str(error)) from None

    async def unplug(self, request: dict[str, Any]) -> dict[str, Any]:
        """Answers when nothing is left; a missing endpoint is no error."""
        return {
            "was_plugged": await self._attachments.detach(read_call("unplug", request, UnplugRequest).key)
        }


def read_call(name: str, request: dict[str, Any], kind: type[R]) -> R:
    """Return a call on the agent's socket as that type. Raises NotNow."""
    try:
        return msgspec.convert(request, kind)
    except msgspec.ValidationError as error:
        raise NotNow(f"{name} can't be read: {error}") from None


def described(attached: Attached) -> dict[str, Any]:
    """Return an attached endpoint as the answer to `plug`."""
    port, config = attached.port, attached.config
    return {
        "id": port.id,
        "name": port.name,
        "device": attached.device,
        **msgspec.to_builtins(config.end),
        "gateways": config.gateways,
        "dns": msgspec.to_builtins(config.dns),
    }
