"""A request for an attachment, and its result."""

import msgspec

from plait.frontends.endpoint_config import InterfaceConfig
from plait.intent import PortSpec
from plait.intent.external.publishing import PortNumber
from plait.model.entities import DEFAULT_PROJECT, Port


class Veth(msgspec.Struct, frozen=True, kw_only=True):
    """A pair of interfaces, one of them the endpoint's.

    In `namespace` (a name or path) it is set up. Without one it stays on the host under this name, for a
    caller that moves it into a container and configures it by `Attached.config`. `mtu_bytes`: the MTU that it
    is created with; None: `Attachments.link_mtu`.
    """

    interface: str = "eth0"
    namespace: str | None = None
    mtu_bytes: int | None = None


class Tap(msgspec.Struct, frozen=True, kw_only=True):
    """The interface of a virtual machine, which `owner` (a user id) may open besides root."""

    owner: int | None = None


class AttachmentSpec(msgspec.Struct, frozen=True, kw_only=True):
    """The wanted state of an endpoint. `port` names neither host nor device: both follow from the attachment.

    `published`: port numbers of this host, on the network `external`, that are forwarded to the endpoint.
    `is_owned`: the port is a fact of this host, which does not wait for the store (`agent/replica`).
    """

    port: PortSpec
    project: str = DEFAULT_PROJECT
    link: Veth | Tap = Veth()
    published: tuple[PortNumber, ...] = ()
    external: str | None = None
    is_owned: bool = False


class Attached(msgspec.Struct, frozen=True, kw_only=True):
    """An attached endpoint: its port, the host's end of its link, and the configuration of its own end."""

    port: Port
    device: str
    config: InterfaceConfig
