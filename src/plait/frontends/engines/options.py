"""Options of `docker network create` besides Docker's own: `-o plait.NAME=VALUE`."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

import msgspec
from msgspec import UNSET

from plait.frontends.engines.labels import is_ours, remedy_for_key
from plait.intent.networks.qos import QosChange
from plait.model import checks, spelling
from plait.model.checks import Invalid
from plait.model.entities import DEFAULT_PROJECT, TransportChoice, check_mtu
from plait.model.routing.host_uplink import DEVICE, listen_addresses
from plait.model.typos import misspelt

PROJECT = "plait.project"
MTU, NETWORK, LISTEN, RESERVATION = "plait.mtu", "plait.network", "plait.listen", "plait.reservation"
PUBLISH = "plait.publish"
"""Only podman has this option: `no` if another network publishes the ports of its containers."""
_DOCKERS = "com.docker.network."
_BRIDGES = f"{_DOCKERS}bridge."
_DOCKERS_MTU = f"{_DOCKERS}driver.mtu"
BRIDGE_NAME = f"{_BRIDGES}name"
ENABLE_IPV4, ENABLE_IPV6 = f"{_DOCKERS}enable_ipv4", f"{_DOCKERS}enable_ipv6"
GATEWAY = "plait.gateway"
HOST_BINDING = f"{_BRIDGES}host_binding_ipv4"
OF_ALL_HOSTS = (_DOCKERS_MTU, "plait.metadata")
"""Properties of a bridge that a host leaves to the network that it joins."""


class NetworkOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Requested properties of a Docker network; None: the default.

    `network`: the name in Plait, by which hosts agree. `router` joins it with others; `external` is the
    network for its egress, and the one on which containers' ports are published. Its containers are in
    `groups`. Rates are (kbit/s, kbit of burst), of each container. `domain` is appended to containers' names,
    besides Plait's. `listen`: the host's address for ports that are published without one. `metadata`: see
    `Network.reaches_metadata`. `has_docker_gateway` and `lacks_host_uplink`: see `DockerNetwork`.
    """

    network: str | None = None
    project: str = DEFAULT_PROJECT
    vni: int | None = None
    mtu_bytes: int | None = None
    transport: TransportChoice | None = None
    router: str | None = None
    external: str | None = None
    groups: tuple[str, ...] = ()
    ingress: tuple[int, int | None] | None = None
    egress: tuple[int, int | None] | None = None
    dscp: int | None = None
    domain: str | None = None
    listen: str = ""
    metadata: bool | None = None
    has_docker_gateway: bool = False
    lacks_host_uplink: bool = False

    @property
    def limits(self) -> QosChange:
        """Requested rates and marks."""
        return QosChange(
            ingress=UNSET if self.ingress is None else self.ingress,
            egress=UNSET if self.egress is None else self.egress,
            dscp=UNSET if self.dscp is None else self.dscp,
        )


def _number(text: str) -> int:
    if not text.isascii() or not text.isdigit() or len(text) > 9:
        raise Invalid("write a number")
    return int(text)


def _mtu(text: str) -> int | None:
    """0 is the default of Docker and podman."""
    mtu_bytes = _number(text) or None
    check_mtu(mtu_bytes)
    return mtu_bytes


def _boolean(text: str) -> bool:
    if text.lower() not in (*TRUE, *FALSE):
        raise Invalid("choose true or false")
    return text.lower() in TRUE


def _is_docker(text: str) -> bool:
    if text not in ("plait", "docker", "none"):
        raise Invalid("choose plait, docker or none; --gateway sets the address")
    return text == "docker"


def _transport(text: str) -> TransportChoice:
    return spelling.choice(TransportChoice, text, "transport")


def _names(text: str) -> tuple[str, ...]:
    return tuple(checks.name(name.strip(), "group") for name in text.split(","))


def _named(kind: str) -> Callable[[str], str]:
    return lambda text: checks.name(text, kind)


def _external(text: str) -> str:
    """NAME or PROJECT/NAME."""
    for part in text.split("/", 1):
        checks.name(part, "network")
    return text


def _listen(text: str) -> str:
    """0.0.0.0 is Docker's default, and means both IP versions."""
    return "" if text == "0.0.0.0" else "".join(listen_addresses([text]))


_OPTIONS: Mapping[str, tuple[str, Callable[[str], Any]]] = {
    NETWORK: ("network", _named("network")),
    PROJECT: ("project", _named("project")),
    "plait.vni": ("vni", _number),
    MTU: ("mtu_bytes", _mtu),
    _DOCKERS_MTU: ("mtu_bytes", _mtu),
    "plait.transport": ("transport", _transport),
    "plait.router": ("router", _named("router")),
    "plait.external": ("external", _external),
    "plait.groups": ("groups", _names),
    "plait.group": ("groups", _names),
    "plait.ingress": ("ingress", spelling.rate),
    "plait.egress": ("egress", spelling.rate),
    "plait.dscp": ("dscp", spelling.dscp),
    "plait.domain": ("domain", spelling.domain),
    LISTEN: ("listen", lambda text: "".join(listen_addresses([text]))),
    "plait.metadata": ("metadata", _boolean),
    GATEWAY: ("has_docker_gateway", _is_docker),
    HOST_BINDING: ("listen", _listen),
}
TRUE, FALSE = ("true", "t", "1"), ("false", "f", "0")
_WITH_NAT = "Plait translates to the address of the host's route: leave it out"
_RESTRICTING: Mapping[str, tuple[tuple[str, ...], str]] = {
    f"{_BRIDGES}enable_icc": (
        TRUE,
        "use '-o plait.groups=GROUP' with a security group without ingress rules",
    ),
    f"{_BRIDGES}enable_ip_masquerade": (TRUE, "use --internal for a network without egress"),
    f"{_BRIDGES}inhibit_ipv4": (FALSE, "use --internal for a network without egress"),
    f"{_BRIDGES}gateway_mode_ipv4": (("nat",), "use --internal, or '-o plait.external=NETWORK'"),
    f"{_BRIDGES}gateway_mode_ipv6": (("nat",), "use --internal, or '-o plait.external=NETWORK'"),
    f"{_DOCKERS}host_ipv4": ((), _WITH_NAT),
    f"{_DOCKERS}host_ipv6": ((), _WITH_NAT),
    f"{_DOCKERS}container_iface_prefix": (("eth",), "interfaces are called eth0 and so on: leave it out"),
}
"""Docker's options that change what containers may do: the values that Plait follows, and the remedy for
others. Source: Docker's manual, "Bridge network driver"."""
WITHOUT_DIRECT_ROUTING = "let other machines connect to the published ports at this host's address"
_WITHOUT_EFFECT = {
    BRIDGE_NAME: f"Plait makes no Linux bridge, so name the device {DEVICE} or the subnet in firewall rules",
    f"{_BRIDGES}trusted_host_interfaces": WITHOUT_DIRECT_ROUTING,
}
_OF_ENGINE = (ENABLE_IPV4, ENABLE_IPV6, f"{_DOCKERS}advertise_addr_nmsgs", f"{_DOCKERS}advertise_addr_ms")
"""Docker itself follows these options, for every driver."""


def is_for_driver(name: str) -> bool:
    """Whether an option is Plait's or Docker's. A bridge ignores others, and Plait refuses them."""
    return is_ours(name) or name.startswith(_DOCKERS)


def is_unsupported(name: str, value: str) -> bool:
    """Whether an option restricts the containers of a bridge in a way that Plait does not follow."""
    return name in _RESTRICTING and value.lower() not in _RESTRICTING[name][0]


def instead_of(name: str, value: str) -> str:
    """Return the remedy for an option of Docker's that Plait does not follow; "" for any other option."""
    if name in _RESTRICTING:
        return _RESTRICTING[name][1] if is_unsupported(name, value) else ""
    if (
        name in _OPTIONS
        or name in _OF_ENGINE
        or not name.startswith(_DOCKERS)
        or value.lower() in ("", *FALSE)
    ):
        return ""
    return _WITHOUT_EFFECT.get(name, "leave it out")


def may_filter(label: str) -> bool:
    """Whether a label of a network may be meant as the option that filters its containers."""
    return is_ours(label) and _OPTIONS.get(label, ("groups",))[0] == "groups"


def refuse_for_pool(options: Iterable[str]) -> None:
    """Raises Invalid for an option of a network that is given with its addresses, where it has no effect."""
    for name in options:
        if name in _OPTIONS and name not in ("plait.network", "plait.project"):
            raise Invalid(f"--ipam-opt {name} does nothing", f"use '--opt {name}=...'")


def read(options: Mapping[str, Any]) -> NetworkOptions:
    """Raises Invalid for an unknown option or a value that can't be."""
    wanted: dict[str, Any] = {}
    for name, value in options.items():
        if is_unsupported(name, str(value)):
            raise Invalid(f"option {name}={value} can't be followed", _RESTRICTING[name][1])
        if name not in _OPTIONS and name.startswith(_DOCKERS):
            if name not in _RESTRICTING and (meant := misspelt(name, [*_OPTIONS, *_RESTRICTING])):
                raise Invalid(f"unknown network option {name!r}", f"did you mean {meant[0]}?")
            continue
        if name not in _OPTIONS:
            known = [option for option in _OPTIONS if not option.startswith(_DOCKERS)]
            raise Invalid(f"unknown network option {name!r}", remedy_for_key(name, known))
        field, parse = _OPTIONS[name]
        try:
            parsed = parse(str(value))
        except Invalid as error:
            raise Invalid(f"option {name}={value}: {error}") from None
        if parsed is None:
            continue
        if field != "groups" and wanted.get(field, parsed) != parsed:
            raise Invalid(
                f"option {name}={value} contradicts another one with {wanted[field]}", "give only one"
            )
        # Groups may be named by both spellings of the option at once: all of them filter.
        wanted[field] = (*wanted.get(field, ()), *parsed) if field == "groups" else parsed
    if wanted.get("has_docker_gateway") and (wanted.get("listen") or "external" in wanted):
        raise Invalid(
            "with plait.gateway=docker, Docker publishes the ports",
            "leave out plait.external and host_binding_ipv4, and write '-p ADDRESS:PORT:PORT'",
        )
    return NetworkOptions(**wanted, lacks_host_uplink=options.get(GATEWAY) == "none")
