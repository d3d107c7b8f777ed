"""The protocol between Docker and a plugin for networks and their addresses, version 1.

Each call is a POST of JSON to the path of its name. An empty value arrives as "", null or not at all.
Source: libnetwork/docs/remote.md and ipam.md; drivers/remote/api, ipams/remote/api.
"""

import re
from collections.abc import Mapping
from typing import Any, TypeVar

import msgspec

from plait.intent import Stale
from plait.model.checks import Invalid
from plait.model.engines.docker import INTERFACE_NAME
from plait.net.http.http_server import HttpResponse

MEDIA_TYPE = "application/vnd.docker.plugins.v1.2+json"
OF_NETWORKS, OF_ADDRESSES = "NetworkDriver", "IpamDriver"

GATEWAY = "com.docker.network.gateway"
MAC = "com.docker.network.endpoint.macaddress"
ENDPOINT_NAME = "com.docker.network.endpoint.name"
ADDRESS_TYPE = "RequestAddressType"
GENERIC = "com.docker.network.generic"
INTERNAL = "com.docker.network.internal"
PUBLISHED = "com.docker.network.portmap"

DOCKERS_OWN = "LocalDefault"
"""The address space of Docker's own IPAM driver."""
SWARM_SPACE = "plait-swarm"
"""The address space that managers ask for pools of."""
HONOURS_NAMES = (29, 8)
"""The first Docker that reads `DstName` in the answer to `Join`."""
NAME_REMEDY = "use Docker 29.8 or newer, or a name like wan0, which ends in 0 and has a prefix of its own"
_ANY_PREFIX = re.compile(r"(?:0\.0\.0\.0|::)/([0-9]{1,3})")
_FIRST_OF_ITS_PREFIX = re.compile(r"[A-Za-z0-9_.-]{1,14}0")
_ALONE = {"id": "ID", "ip": "IP", "v6": "V6"}
"""Words that Docker writes in capitals."""


def _docker_field_name(field: str) -> str:
    return "".join(_ALONE.get(word, word.capitalize()) for word in field.split("_"))


class Message(msgspec.Struct, frozen=True, kw_only=True, rename=_docker_field_name):
    """Fields are called as in Docker: `pool_id` is PoolID."""


class PoolRequest(Message, frozen=True, kw_only=True):
    """`pool` "": Docker leaves the choice to us. `options`: those of `--ipam-opt`."""

    address_space: str = ""
    pool: str = ""
    sub_pool: str = ""
    options: dict[str, str] | None = None
    v6: bool = False

    @property
    def prefix(self) -> str:
        """The prefix that a user has named; "" if the choice is ours."""
        return self.pool if self.length is None else ""

    @property
    def length(self) -> int | None:
        """The length in `--subnet 0.0.0.0/24` or `::/64`, by which Docker 29 asks for any such prefix."""
        sized = _ANY_PREFIX.fullmatch(self.pool)
        return None if sized is None else int(sized[1])


class AddressRequest(Message, frozen=True, kw_only=True):
    """`address` "": any. `options` show whether it is for a gateway, or which MAC will have it."""

    pool_id: str
    address: str = ""
    options: dict[str, str] | None = None

    @property
    def mac(self) -> str | None:
        return (self.options or {}).get(MAC)

    @property
    def container(self) -> str | None:
        """The container's name, since Docker 29. Source: moby, libnetwork/network.go (`createEndpoint`)."""
        return (self.options or {}).get(ENDPOINT_NAME)

    @property
    def is_for_gateway(self) -> bool:
        return (self.options or {}).get(ADDRESS_TYPE) == GATEWAY


class Pool(Message, frozen=True, kw_only=True):
    """A pool as it became part of a network; `gateway` with prefix length. `address_space` is its owner."""

    address_space: str = ""
    pool: str = ""
    gateway: str = ""
    aux_addresses: dict[str, str] | None = None


class NetworkRequest(Message, frozen=True, kw_only=True):
    """A new network, `network_id` as everywhere below 64 hex digits."""

    network_id: str
    options: dict[str, Any] | None = None
    v4: list[Pool] | None = msgspec.field(name="IPv4Data", default=None)
    v6: list[Pool] | None = msgspec.field(name="IPv6Data", default=None)

    @property
    def pools(self) -> list[Pool]:
        """Those of both families that name their addresses."""
        return [pool for pool in (*(self.v4 or ()), *(self.v6 or ())) if pool.pool]

    @property
    def driver_options(self) -> dict[str, Any]:
        """Options of the network's creation (`-o`)."""
        return _dict_or_empty((self.options or {}).get(GENERIC))

    @property
    def is_internal(self) -> bool:
        return (self.options or {}).get(INTERNAL) is True


class Interface(Message, frozen=True, kw_only=True):
    """Addresses of an endpoint, with prefix length. The driver chooses those that are empty."""

    address: str = ""
    address_v6: str = msgspec.field(name="AddressIPv6", default="")
    mac_address: str = ""


class PortBinding(Message, frozen=True, kw_only=True):
    """`port` of a container, at any of the host's from `host_port` to `host_port_end`; 0: at any at all.

    `proto`: the protocol's number.
    """

    proto: int
    port: int
    host_ip: str = ""
    host_port: int = 0
    host_port_end: int = 0


class EndpointRequest(Message, frozen=True, kw_only=True):
    """Any call about an endpoint; what does not belong to it is empty. `sandbox_key`: the path of its
    container's namespace."""

    network_id: str
    endpoint_id: str
    sandbox_key: str = ""
    interface: Interface | None = None
    options: dict[str, Any] | None = None

    @property
    def published(self) -> list[PortBinding]:
        """Ports that `-p` publishes. Raises Invalid."""
        bindings = (self.options or {}).get(PUBLISHED) or []
        try:
            return msgspec.convert(bindings, list[PortBinding])
        except msgspec.ValidationError as error:
            raise Invalid(f"published ports can't be read ({error})", "is this Docker?") from None

    @property
    def interface_name(self) -> str:
        """The name that the container wants for its interface; "" for any. Only `CreateEndpoint` has it."""
        return str((self.options or {}).get(INTERFACE_NAME, ""))

    @property
    def asked(self) -> dict[str, str]:
        """Options of `--network name=NAME,driver-opt=KEY=VALUE`, without Docker's own."""
        given = (self.options or {}).items()
        return {name: str(value) for name, value in given if not name.startswith("com.docker.")}


class NetworkCall(Message, frozen=True, kw_only=True):
    """Any call about a network that only names the network."""

    network_id: str


class PoolCall(Message, frozen=True, kw_only=True):
    """Any call about a pool, or an address of one."""

    pool_id: str
    address: str = ""


M = TypeVar("M", bound=Message)


def decode(kind: type[M], call: str, body: bytes) -> M:
    """Raises Invalid for whatever is not that call, and Stale for its repetition."""
    if not body:
        # Docker repeats a call that got no answer, but without its body.
        raise Stale("Plait's agent was restarted while Docker waited for its answer", "try again")
    try:
        return msgspec.json.decode(body, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise Invalid(f"call {call} can't be read ({error})", "is this Docker?") from None


def _dict_or_empty(value: object) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}


Reply = Mapping[str, Any]

SOCKET = "plait.sock"
"""The plugin's socket, whose name is the driver's in Docker."""
MARK = "[plait] "
"""Begins each refusal, so that it is recognized in the error that Docker keeps with a container."""
PROMISE = "if it is to restart"
"""Ends the refusal of a start that Plait repeats."""
LATE = ("/NetworkDriver.Join", "/NetworkDriver.ProgramExternalConnectivity")
OF_STARTS = ("/IpamDriver.RequestAddress", "/NetworkDriver.CreateEndpoint", *LATE)
"""Calls by which a container starts. Docker makes them once, and waits."""
ENDPOINT_INFO = "/NetworkDriver.EndpointOperInfo"
"""Docker makes this call for each endpoint of a container before and after it connects another network."""
NOTHING: Reply = {}
FIXED: Mapping[str, Reply] = {
    "/Plugin.Activate": {"Implements": [OF_NETWORKS, OF_ADDRESSES]},
    # Networks of two hosts meet in Plait, not in Docker, which would want a store of its own for it.
    "/NetworkDriver.GetCapabilities": {"Scope": "local", "ConnectivityScope": "global"},
    "/NetworkDriver.FreeNetwork": NOTHING,
    ENDPOINT_INFO: {"Value": {}},
    "/NetworkDriver.Leave": NOTHING,
    "/NetworkDriver.DiscoverNew": NOTHING,
    "/NetworkDriver.DiscoverDelete": NOTHING,
    # With the MAC we know whose an address will be, and both addresses of an endpoint find each other.
    "/IpamDriver.GetCapabilities": {"RequiresMACAddress": True},
    "/IpamDriver.GetDefaultAddressSpaces": {
        "LocalDefaultAddressSpace": "plait",
        "GlobalDefaultAddressSpace": SWARM_SPACE,
    },
}
"""Calls whose reply is always the same."""


def interface_prefix(name: str) -> str:
    """Return the prefix for an interface that is to have `name`, for a Docker that ignores `DstName`.

    Docker appends the lowest number that is free. Source: moby, libnetwork/osl, `generateIfaceName`.
    """
    return name[:-1] if _FIRST_OF_ITS_PREFIX.fullmatch(name) else "eth"


def may_lose_name(interface: str, docker_version: tuple[int, ...]) -> bool:
    """Return whether that Docker can't be made to give an interface its name. Source: moby, 406bdd8c82."""
    return docker_version < HONOURS_NAMES and not _FIRST_OF_ITS_PREFIX.fullmatch(interface)


def encoded(reply: Reply) -> HttpResponse:
    return HttpResponse(200, msgspec.json.encode(reply), MEDIA_TYPE)


def refusal(path: str, reason: str) -> Reply:
    """Return the refusal of a call: under the other key it would count as success."""
    return {"Error" if path.startswith(f"/{OF_ADDRESSES}.") else "Err": MARK + reason}
