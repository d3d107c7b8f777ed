"""Docker's networks and their members, with all that is needed to create them again.

Source: Docker Engine API, 1.41 to 1.51; moby, daemon/network.go and daemon/container_operations.go.
"""

import asyncio
from collections.abc import AsyncGenerator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_network
from pathlib import Path
from typing import Any
from urllib.parse import quote

import msgspec

from plait.docker.adoption.records import Member
from plait.model.docker import DRIVER, AddressPool, NetworkDefinition
from plait.net.docker.activation import EngineSocket
from plait.net.unix_http import HttpError, whole

GAP = "plait-gap-"
"""Begins the names of the auxiliary addresses by which a bridge's containers have kept their own."""
FORMER_ID = "former-id-of"
"""The label of an empty network whose name is the id of a replaced one."""
TROUBLE = (OSError, HttpError, msgspec.DecodeError)
_EVENTS = quote('{"type":["network"],"event":["create","destroy"]}')
_SETTINGS = ("IPAMConfig", "Links", "Aliases", "DriverOpts", "GwPriority")
_TIMEOUT_S = 90.0
_AT_ONCE = 64
_NOT_FOUND = 404


@dataclass(frozen=True, slots=True)
class PresentNetwork:
    """A network that Docker has. `allocator`: its IPAM driver."""

    id: str
    definition: NetworkDefinition
    allocator: str = "default"
    is_local: bool = True

    @property
    def device(self) -> str:
        """The name of its Linux bridge."""
        return self.definition.options.get("com.docker.network.bridge.name") or f"br-{self.id[:12]}"


@dataclass(frozen=True, slots=True)
class Inspection:
    """A container as `docker inspect` shows it."""

    shown: Mapping[str, Any]

    @property
    def name(self) -> str:
        return str(self.shown["Name"]).lstrip("/")

    @property
    def labels(self) -> dict[str, str]:
        return self.shown["Config"].get("Labels") or {}

    @property
    def host_config(self) -> dict[str, Any]:
        return self.shown["HostConfig"] or {}

    @property
    def networks(self) -> dict[str, dict[str, Any]]:
        return self.shown["NetworkSettings"]["Networks"] or {}

    @property
    def has_process(self) -> bool:
        """Docker also calls a container running while it waits for its restart."""
        return self.shown["State"]["Status"] in ("running", "paused")

    @property
    def is_restarting(self) -> bool:
        return bool(self.shown["State"]["Restarting"])

    @property
    def has_failed_start(self) -> bool:
        return not self.shown["State"]["Running"] and bool(self.shown["State"].get("Error"))

    def has_endpoint(self, network: str) -> bool:
        return self.has_process and bool(self.networks.get(network, {}).get("EndpointID"))

    def has_fixed_mac(self, network: str) -> bool:
        """Docker shows that only for a container's first network."""
        is_first = self.host_config["NetworkMode"] in (network, self.networks[network]["NetworkID"])
        return is_first and bool(self.shown["Config"].get("MacAddress"))

    def member_of(self, network: str) -> Member:
        endpoint = self.networks[network]
        settings = {key: endpoint[key] for key in _SETTINGS if endpoint.get(key)}
        if self.has_fixed_mac(network):
            settings["MacAddress"] = self.shown["Config"]["MacAddress"]
        addresses = (endpoint.get(key) for key in ("IPAddress", "GlobalIPv6Address") if self.has_process)
        return Member(
            id=self.shown["Id"],
            name=self.name,
            settings=settings,
            addresses=tuple(filter(None, addresses)),
            is_running=self.shown["State"]["Running"],
            first_network=self.host_config["NetworkMode"],
            started_at=self.shown["State"]["StartedAt"],
        )


class NetworkEngine:
    """dockerd. Everything raises `TROUBLE`; HttpError means that Docker has refused."""

    def __init__(self, socket: Path) -> None:
        self._socket = EngineSocket(socket)
        self._requests = asyncio.Semaphore(_AT_ONCE)

    async def info(self) -> dict[str, Any]:
        return dict(await self._ask("GET", "/info"))

    def changes(self) -> AsyncGenerator[bytes, None]:
        """Yield once the stream is open, and whenever networks were created or removed."""
        return self._socket.listen("GET", f"/events?filters={_EVENTS}")

    async def networks(self) -> dict[str, PresentNetwork]:
        """Return all by name. Before version 25 two may have one name; then it is not Plait's."""
        listed = sorted(await self._ask("GET", "/networks"), key=lambda shown: shown["Driver"] != DRIVER)
        return {shown["Name"]: _network(shown) for shown in listed}

    async def containers(self, network: str | None = None) -> list[Inspection]:
        """Return all containers, or those that name a network, which need not exist."""
        ids = [
            listed["Id"]
            for listed in await self._ask("GET", "/containers/json?all=true")
            if network is None or network in ((listed["NetworkSettings"] or {}).get("Networks") or ())
        ]
        inspected = await asyncio.gather(*(self.container(id, network) for id in ids))
        members = (c for c in inspected if c is not None and (network is None or network in c.networks))
        return sorted(members, key=lambda container: container.name)

    async def container(self, id: str, network: str | None) -> Inspection | None:
        """None: it is gone, or is being removed.

        After a failed `Join`, Docker still shows the deleted endpoint. So that in `network` is checked there.
        """
        shown = await self._ask_unless_gone("GET", f"/containers/{id}/json")
        if shown is None or shown["State"]["Status"] in ("removing", "dead"):
            return None
        container = Inspection(shown)
        if network is not None and container.has_endpoint(network):
            endpoint = container.networks[network]
            joined = await self._ask_unless_gone("GET", f"/networks/{endpoint['NetworkID']}")
            if joined is None or id not in (joined["Containers"] or ()):
                endpoint["EndpointID"] = ""
        return container

    async def create(self, network: NetworkDefinition, *, allocator: str) -> str:
        """Create a network, and return its id."""
        pools = [
            {"Subnet": p.prefix, "Gateway": p.gateway, "IPRange": p.range, "AuxiliaryAddresses": p.reserved}
            for p in network.pools
        ]
        request = {
            "Name": network.name,
            "CheckDuplicate": True,
            "Driver": network.driver,
            "IPAM": {"Driver": allocator, "Config": pools},
            "Options": network.options,
            "Labels": network.labels,
            "Internal": network.is_internal,
            "Attachable": network.is_attachable,
        }
        for version, is_enabled in ((4, network.has_ipv4), (6, network.has_ipv6)):
            # Docker drops the option if the request has the field.
            if network.options.get(f"com.docker.network.enable_ipv{version}") != str(is_enabled).lower():
                request[f"EnableIPv{version}"] = is_enabled
        return str((await self._ask("POST", "/networks/create", request))["Id"])

    async def default_bridge(self, name: str) -> NetworkDefinition:
        """Return what a new bridge gets from Docker's configuration, by a network that has no device."""
        id = (await self._ask("POST", "/networks/create", {"Name": name, "ConfigOnly": True}))["Id"]
        try:
            return _network(await self._ask("GET", f"/networks/{id}")).definition
        finally:
            await self.remove(id)

    async def keep_id(self, id: str, network: str) -> None:
        """Let Docker find something by the id of a removed network. A prune spares mere configurations."""
        if await self._ask_unless_gone("GET", f"/networks/{id}") is None:
            request = {"Name": id, "ConfigOnly": True, "Labels": {FORMER_ID: network}}
            await self._ask("POST", "/networks/create", request)

    async def release_ids(self, networks: Mapping[str, PresentNetwork]) -> None:
        """Remove those networks of `keep_id` that no container names any more."""
        kept = {name for name, network in networks.items() if FORMER_ID in network.definition.labels}
        containers = await self._ask("GET", "/containers/json?all=true") if kept else ()
        for name in kept - {listed["HostConfig"].get("NetworkMode") for listed in containers}:
            await self.remove(networks[name].id)

    async def remove(self, id: str) -> None:
        await self._ask_unless_gone("DELETE", f"/networks/{id}")

    async def connect(self, network: str, container: str, settings: Mapping[str, Any]) -> None:
        request = {"Container": container, "EndpointConfig": settings}
        await self._ask("POST", f"/networks/{quote(network, safe='')}/connect", request)

    async def disconnect(self, network: str, container: str) -> None:
        """This also takes a network that is gone out of a container's settings."""
        request = {"Container": container, "Force": True}
        await self._ask_unless_gone("POST", f"/networks/{quote(network, safe='')}/disconnect", request)

    async def stop(self, container: str) -> None:
        await self._ask_unless_gone("POST", f"/containers/{container}/stop")

    async def start(self, container: str) -> None:
        await self._ask("POST", f"/containers/{container}/start")

    async def _ask_unless_gone(self, method: str, target: str, body: object = None) -> Any:
        try:
            return await self._ask(method, target, body)
        except HttpError as error:
            if error.status != _NOT_FOUND:
                raise
        return None

    async def _ask(self, method: str, target: str, body: object = None) -> Any:
        content = b"" if body is None else msgspec.json.encode(body)
        try:
            async with self._requests, asyncio.timeout(_TIMEOUT_S):
                answer = await whole(self._socket.listen(method, target, content), target)
        except TimeoutError:
            raise TimeoutError(f"no answer to {target} in {_TIMEOUT_S:g} s") from None
        except HttpError as error:
            reason = str(error)
            if not error.status:
                raise ConnectionResetError(reason) from None
            with suppress(msgspec.DecodeError, KeyError):
                reason = msgspec.json.decode(reason, type=dict[str, str])["message"]
            raise HttpError(error.status, " ".join(reason.split())) from None
        return msgspec.json.decode(answer) if answer else None


def _network(shown: Mapping[str, Any]) -> PresentNetwork:
    has_version = {4: shown.get("EnableIPv4", True), 6: shown["EnableIPv6"]}
    pools = [_pool(pool) for pool in shown["IPAM"].get("Config") or () if pool.get("Subnet")]
    definition = NetworkDefinition(
        name=shown["Name"],
        driver=shown["Driver"],
        pools=tuple(pool for pool in pools if has_version[ip_network(pool.prefix).version]),
        options=shown["Options"] or {},
        labels=shown["Labels"] or {},
        is_internal=shown["Internal"],
        is_attachable=shown["Attachable"],
        has_ipv4=has_version[4],
        has_ipv6=has_version[6],
    )
    allocator = shown["IPAM"].get("Driver") or "default"
    return PresentNetwork(shown["Id"], definition, allocator, shown["Scope"] == "local")


def _pool(shown: Mapping[str, Any]) -> AddressPool:
    """Docker 20.10 accepts a subnet with host bits, and shows a gateway of IPv6 with its prefix length."""
    reserved = shown.get("AuxiliaryAddresses") or {}
    return AddressPool(
        prefix=str(ip_network(shown["Subnet"], strict=False)),
        gateway=(shown.get("Gateway") or "").partition("/")[0],
        range=str(ip_network(shown["IPRange"], strict=False)) if shown.get("IPRange") else "",
        reserved={name: address for name, address in reserved.items() if not name.startswith(GAP)},
    )
