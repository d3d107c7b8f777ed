"""The request of a CNI runtime: its environment and its network configuration, read and checked. Pure."""

import hashlib
import re
from collections.abc import Mapping
from enum import IntEnum
from typing import Any, Literal

import msgspec

from plait.frontends.attachment_spec import AttachmentSpec, Veth
from plait.frontends.engines.labels import remedy_for_key
from plait.intent import PortSpec
from plait.intent.external.publishing import PortNumber
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import DEFAULT_PROJECT
from plait.model.networks.qos import Qos
from plait.model.routing.host_uplink import listen_addresses
from plait.model.security.policy import Protocol

VERSIONS = ("0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0")

_OURS = ("network", "project", "groups", "group", "external", "kubernetes")
_SPECIFIED = (
    *("cniVersion", "name", "type", "capabilities", "runtimeConfig", "args", "prevResult"),
    *("ipMasq", "ipam", "dns", "disableCheck", "disableGC"),
)
"""Keys of a configuration: ours, and those that the specification reserves or knows."""
_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]*\Z")
_LONGEST_NAME = 63
_UNCHOSEN_BURST = (1 << 31) - 1
"""Runtimes without a burst setting send this value or more, which would lift the limit for minutes."""


class ErrorCode(IntEnum):
    """The codes of the specification (section 5, Error), and from 100 on our own."""

    WRONG_VERSION = 1
    UNSUPPORTED_FIELD = 2
    UNKNOWN_CONTAINER = 3
    WRONG_ENVIRONMENT = 4
    NOT_READABLE = 6
    WRONG_CONFIG = 7
    TRY_AGAIN = 11
    NOT_AVAILABLE = 50
    REFUSED = 100
    NOT_AS_IT_WAS = 101


class CniError(Exception):
    """`code` and the line are for the runtime, which shows them to people."""

    def __init__(self, code: ErrorCode, message: str) -> None:
        super().__init__(message)
        self.code = code


class PortMapping(msgspec.Struct, rename="camel"):
    """A port of the host that is forwarded to one of the container's."""

    host_port: int
    container_port: int
    protocol: str = "tcp"
    host_ip: str = msgspec.field(default="", name="hostIP")


class Bandwidth(msgspec.Struct, rename="camel"):
    """Rates in bit/s and bursts in bit; 0: no limit. `ingress` is what the container receives."""

    ingress_rate: int = 0
    ingress_burst: int = 0
    egress_rate: int = 0
    egress_burst: int = 0

    @property
    def qos(self) -> Qos | None:
        """In kbit/s, rounded up. Raises Invalid."""
        bursts = (self.ingress_burst, self.egress_burst)
        ingress, egress = (0 if burst >= _UNCHOSEN_BURST else burst for burst in bursts)
        rates = (self.ingress_rate, ingress, self.egress_rate, egress)
        if not any(rates):
            return None
        return Qos(*(-(-rate // 1000) or None for rate in rates))


class RuntimeConfig(msgspec.Struct, rename="camel"):
    """Values by which the runtime fills in the `capabilities` of the configuration."""

    port_mappings: tuple[PortMapping, ...] = ()
    bandwidth: Bandwidth = msgspec.field(default_factory=Bandwidth)
    ips: tuple[str, ...] = ()
    mac: str | None = None
    aliases: dict[str, tuple[str, ...]] = {}


class _ValidAttachment(msgspec.Struct):
    container_id: str = msgspec.field(name="containerID")
    ifname: str


class NetworkConfig(msgspec.Struct, rename="camel"):
    """A network configuration; of ours are `network` (None: the name of the configuration), `project`,
    `groups` (or `group`), and `external`, the network on which port mappings are published (None: the one
    that the network has egress to). With `kubernetes`, ports stay disabled until plait-kubernetes has given
    them the groups of their pods' policies."""

    cni_version: str = "0.1.0"
    name: str = ""
    network: str | None = None
    project: str = DEFAULT_PROJECT
    groups: tuple[str, ...] = ()
    group: tuple[str, ...] = ()
    external: str | None = None
    kubernetes: bool = False
    ipam: dict[str, Any] = {}
    runtime_config: RuntimeConfig = msgspec.field(default_factory=RuntimeConfig)
    prev_result: dict[str, Any] | None = None
    valid: tuple[_ValidAttachment, ...] | None = msgspec.field(default=None, name="cni.dev/valid-attachments")
    valid_by_text: tuple[_ValidAttachment, ...] | None = msgspec.field(
        default=None, name="cni.dev/attachments"
    )


class CniRequest(msgspec.Struct, frozen=True):
    """A call of the plugin; `container`, `interface` and `namespace` are empty where none was meant."""

    command: Literal["ADD", "DEL", "CHECK", "GC", "STATUS", "VERSION"]
    config: NetworkConfig
    container: str = ""
    interface: str = ""
    namespace: str = ""
    args: Mapping[str, str] = {}

    @property
    def key(self) -> str:
        """The attachment's."""
        return f"{prefix(self.config)}{self.container}/{self.interface}"

    @property
    def is_podmans(self) -> bool:
        """podman names the container as Kubernetes names a pod, but has no namespaces of pods."""
        return "K8S_POD_NAME" in self.args and "K8S_POD_NAMESPACE" not in self.args

    @property
    def valid_keys(self) -> frozenset[str] | None:
        """Attachments that the runtime knows of; None if it sends no list, which is no order to remove all.

        libcni calls the list `cni.dev/valid-attachments`, the specification's text `cni.dev/attachments`.
        """
        lists = [listed for listed in (self.config.valid, self.config.valid_by_text) if listed is not None]
        key_prefix = prefix(self.config)
        keys = frozenset(
            f"{key_prefix}{attachment.container_id}/{attachment.ifname}"
            for valid in lists
            for attachment in valid
        )
        return keys if lists else None


def prefix(config: NetworkConfig) -> str:
    """Return the prefix of the keys of all attachments of a configuration."""
    return f"cni/{config.name}/"


def read(environment: Mapping[str, str], text: str) -> CniRequest:
    """Parse and check a request. Raises CniError."""
    command = environment.get("CNI_COMMAND", "")
    if command == "VERSION" and not text.strip():
        return CniRequest("VERSION", NetworkConfig(cni_version=VERSIONS[-1]))
    config = _parse_config(text, command)
    match command:
        case "VERSION":
            return CniRequest(command, config)
        case "ADD" | "CHECK" | "GC" | "STATUS":
            _check_version(command, config)
        case "DEL":
            pass
        case _:
            raise CniError(
                ErrorCode.WRONG_ENVIRONMENT,
                f"CNI_COMMAND={command!r} is not known: it is ADD, DEL, CHECK, GC, STATUS or VERSION",
            )
    if command in ("GC", "STATUS"):
        return CniRequest(command, config)
    container, interface = environment.get("CNI_CONTAINERID", ""), environment.get("CNI_IFNAME", "")
    namespace = environment.get("CNI_NETNS", "")
    if not _ID.match(container):
        raise _wrong_variable("CNI_CONTAINERID", container, "the container's id")
    try:
        checks.device(interface)
    except Invalid:
        raise _wrong_variable("CNI_IFNAME", interface, "an interface's name") from None
    if not namespace and command != "DEL":
        raise _wrong_variable("CNI_NETNS", namespace, "the path of a network namespace")
    args = _parse_args(environment.get("CNI_ARGS", "")) if command == "ADD" else {}
    return CniRequest(command, config, container, interface, namespace, args)


def spec_of(request: CniRequest) -> AttachmentSpec:
    """The endpoint that an ADD is for. Raises CniError, Invalid."""
    config, args, runtime = request.config, request.args, request.config.runtime_config
    if config.ipam:
        raise CniError(
            ErrorCode.UNSUPPORTED_FIELD,
            "the network's subnets give addresses, and no other ipam can: leave out 'ipam'",
        )
    pod = args.get("K8S_POD_NAME", "")
    asked = (*runtime.ips, *filter(None, args.get("IP", "").split(",")))
    port = PortSpec(
        name=port_name(pod or request.container[:12], request.key),
        network=config.network or config.name,
        addresses=tuple(dict.fromkeys(address.partition("/")[0] for address in asked)) or None,
        mac=runtime.mac or args.get("MAC") or None,
        groups=tuple(dict.fromkeys((*config.groups, *config.group))),
        aliases=tuple(dict.fromkeys(filter(checks.is_alias, (pod, *runtime.aliases.get(config.name, ()))))),
        qos=runtime.bandwidth.qos,
    )
    return AttachmentSpec(
        port=_pod_port(request, port) if config.kubernetes else port,
        project=config.project,
        link=Veth(interface=request.interface, namespace=request.namespace),
        published=tuple(
            _parse_mapping(mapping, is_bound=request.is_podmans) for mapping in runtime.port_mappings
        ),
        external=config.external,
    )


def _pod_port(request: CniRequest, port: PortSpec) -> PortSpec:
    """Return a pod's port, which is disabled. It has no alias, because Kubernetes has its own DNS."""
    namespace, name, uid = (request.args.get(f"K8S_POD_{field}") for field in ("NAMESPACE", "NAME", "UID"))
    if not (namespace and name and uid):
        raise CniError(
            ErrorCode.WRONG_ENVIRONMENT,
            f"network {request.config.name!r} is for pods of Kubernetes, but CNI_ARGS lacks K8S_POD_NAME, "
            "K8S_POD_NAMESPACE or K8S_POD_UID: give other containers a configuration of 'plait cni config'",
        )
    if port.groups:
        raise CniError(
            ErrorCode.WRONG_CONFIG, "the groups of pods follow from their NetworkPolicies: leave out 'groups'"
        )
    called = port_name(f"{name}.{namespace}", request.key)
    return msgspec.structs.replace(
        port, name=called, aliases=(), enabled=False, pod=f"{namespace}/{name}/{uid}"
    )


def _parse_config(text: str, command: str) -> NetworkConfig:
    """Raises CniError.

    A runtime repeats a DEL until it succeeds, also one for a container whose ADD was refused because of this
    very configuration. So DEL reads nothing but the name, and refuses no version.
    """
    try:
        config = msgspec.json.decode(text)
        if command == "DEL" and isinstance(config, dict):
            config = {key: config[key] for key in ("name", "cniVersion") if key in config}
        if command in ("ADD", "STATUS") and isinstance(config, dict):
            _refuse_unknown(config)
        parsed = msgspec.convert(_normalise_keys(config), NetworkConfig)
    except msgspec.ValidationError as error:
        raise CniError(ErrorCode.WRONG_CONFIG, f"the network configuration is wrong: {error}") from None
    except msgspec.DecodeError as error:
        raise CniError(ErrorCode.NOT_READABLE, f"the network configuration is no JSON: {error}") from None
    return parsed


def _refuse_unknown(config: Mapping[str, Any]) -> None:
    """Raises CniError for an unknown key: it may have been meant to filter containers."""
    for key in config:
        if key not in _OURS and key not in _SPECIFIED and not key.startswith("cni.dev/"):
            raise CniError(
                ErrorCode.WRONG_CONFIG,
                f"unknown key {key!r} in the configuration: {remedy_for_key(key, _OURS)}",
            )


def _normalise_keys(config: Any) -> Any:
    """With keys of bandwidth and port mappings as specified: containerd writes `HostPort`, which Go takes."""
    match config:
        case {"runtimeConfig": dict() as runtime}:
            of_go = {
                key: _lower_initials(runtime[key]) for key in ("bandwidth", "portMappings") if key in runtime
            }
            return config | {"runtimeConfig": runtime | of_go}
    return config


def _lower_initials(value: Any) -> Any:
    match value:
        case dict():
            return {key[:1].lower() + key[1:]: item for key, item in value.items()}
        case list():
            return [_lower_initials(item) for item in value]
    return value


def _check_version(command: str, config: NetworkConfig) -> None:
    version = config.cni_version
    if version not in VERSIONS:
        raise CniError(
            ErrorCode.WRONG_VERSION,
            f"cniVersion {version!r} is not known: choose one of {', '.join(VERSIONS)}",
        )
    first = {"CHECK": "0.4.0", "GC": "1.1.0", "STATUS": "1.1.0"}.get(command, VERSIONS[0])
    if VERSIONS.index(version) < VERSIONS.index(first):
        raise CniError(ErrorCode.WRONG_VERSION, f"{command} needs cniVersion {first}, not {version}")
    if not _ID.match(config.name):
        raise CniError(
            ErrorCode.WRONG_CONFIG,
            f"network configuration has the name {config.name!r}: use letters, digits, '-'",
        )


def _wrong_variable(variable: str, value: str, wanted: str) -> CniError:
    return CniError(ErrorCode.WRONG_ENVIRONMENT, f"{variable}={value!r} is wrong: it takes {wanted}")


def _parse_args(text: str) -> dict[str, str]:
    """Parse `KEY=value;...`. Keys of Kubernetes and podman, which describe the container, begin with
    `K8S_`."""
    pairs = [pair.partition("=") for pair in text.split(";") if pair]
    if any(not equals for _, equals, _ in pairs):
        raise _wrong_variable("CNI_ARGS", text, "pairs like IP=10.0.0.5;MAC=02:00:00:00:00:05")
    args = {key: value for key, _, value in pairs}
    unknown = [key for key in args if key not in ("IP", "MAC", "IgnoreUnknown") and key[:4] != "K8S_"]
    if unknown and args.get("IgnoreUnknown", "0").lower() not in ("1", "true"):
        raise _wrong_variable(
            "CNI_ARGS", text, f"IP and MAC, not {unknown[0]}, unless IgnoreUnknown=1 stands there"
        )
    return args


def _parse_mapping(wanted: PortMapping, *, is_bound: bool) -> PortNumber:
    if wanted.protocol.lower() not in ("tcp", "udp"):
        raise CniError(
            ErrorCode.WRONG_CONFIG, f"port {wanted.host_port} is of {wanted.protocol}: use tcp or udp"
        )
    protocol, listen = Protocol(wanted.protocol.lower()), listen_addresses([wanted.host_ip])
    return PortNumber(wanted.host_port, wanted.container_port, protocol, listen=listen, is_bound=is_bound)


def port_name(called: str, key: str) -> str:
    """Readable, and of one attachment alone: containers of different hosts may have one name."""
    digest = hashlib.blake2b(key.encode(), digest_size=3).hexdigest()
    return f"{called[: _LONGEST_NAME - len(digest) - 1]}-{digest}"
