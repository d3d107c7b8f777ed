"""Docker's networks, with all that is needed to create them again. Source: moby, daemon/network.go."""

from dataclasses import dataclass
from ipaddress import ip_network

import msgspec

from plait.model.engines.docker import AddressPool, NetworkDefinition
from plait.net.docker.objects import EngineObject

GAP = "plait-gap-"
"""Begins the names of the auxiliary addresses by which a bridge's containers have kept their own."""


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


class _Pool(EngineObject, frozen=True, kw_only=True):
    subnet: str = ""
    gateway: str = ""
    range: str = msgspec.field(name="IPRange", default="")
    auxiliary_addresses: dict[str, str] | None = None

    def normalized(self) -> AddressPool:
        """Docker 20.10 accepts a subnet with host bits, and shows an IPv6 gateway with its prefix length."""
        reserved = self.auxiliary_addresses or {}
        return AddressPool(
            prefix=str(ip_network(self.subnet, strict=False)),
            gateway=self.gateway.partition("/")[0],
            range=str(ip_network(self.range, strict=False)) if self.range else "",
            reserved={name: address for name, address in reserved.items() if not name.startswith(GAP)},
        )


class _Ipam(EngineObject, frozen=True, kw_only=True):
    driver: str = ""
    config: list[_Pool] | None = None


class ListedNetwork(EngineObject, frozen=True, kw_only=True):
    """A network as `docker network ls` shows it."""

    id: str
    name: str
    labels: dict[str, str] | None = None
    options: dict[str, str] | None = None
    internal: bool = False
    attachable: bool = False
    driver: str = ""
    scope: str = ""
    has_ipv4: bool = msgspec.field(name="EnableIPv4", default=True)
    has_ipv6: bool = msgspec.field(name="EnableIPv6", default=False)
    ipam: _Ipam = msgspec.field(name="IPAM", default=_Ipam())

    def with_definition(self) -> PresentNetwork:
        has_version = {4: self.has_ipv4, 6: self.has_ipv6}
        pools = [pool.normalized() for pool in self.ipam.config or () if pool.subnet]
        definition = NetworkDefinition(
            name=self.name,
            driver=self.driver,
            pools=tuple(pool for pool in pools if has_version[ip_network(pool.prefix).version]),
            options=self.options or {},
            labels=self.labels or {},
            is_internal=self.internal,
            is_attachable=self.attachable,
            has_ipv4=self.has_ipv4,
            has_ipv6=self.has_ipv6,
        )
        return PresentNetwork(self.id, definition, self.ipam.driver or "default", self.scope == "local")


class _Endpoint(EngineObject, frozen=True, kw_only=True):
    name: str
    endpoint_id: str = msgspec.field(name="EndpointID")


class NetworkMembers(EngineObject, frozen=True, kw_only=True):
    """The endpoints by the ids of their `containers`."""

    containers: dict[str, _Endpoint] | None = None


def creation_request(network: NetworkDefinition, allocator: str) -> dict[str, object]:
    """Return the body of `POST /networks/create`."""
    pools = [
        {"Subnet": p.prefix, "Gateway": p.gateway, "IPRange": p.range, "AuxiliaryAddresses": p.reserved}
        for p in network.pools
    ]
    request: dict[str, object] = {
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
    return request
