"""A cloud as a value. In requests, `@name` stands for the id of the object with that name."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

FAR, WIRE = "far", "wire"
"""Machines that Neutron does not know: one behind the external gateway, and a router between the VLANs."""
VLANS = {4: 1004, 5: 1005}
"""The tags of the provider networks, by their number."""


class Request(NamedTuple):
    method: str
    path: str
    body: Mapping[str, Any] | None = None


class Thing(NamedTuple):
    """An object or a setting in Neutron, with the requests that make, remove and change it.

    It is made anew when its `identity` changes, or when one of the things that it `needs` is.
    """

    make: Request
    remove: Request
    change: Request | None = None
    identity: object = None
    needs: tuple[str, ...] = ()


class Guest(NamedTuple):
    """The configuration inside a machine. It announces its `virtual` addresses, as keepalived does."""

    addresses: tuple[str, ...]
    gateways: tuple[str, ...] = ()
    virtual: tuple[str, ...] = ()
    mtu_bytes: int = 1500


class Probe(NamedTuple):
    """A packet and its answer. `protocol` is icmp, tcp or udp."""

    sender: str
    source: str
    destination: str
    protocol: str
    port: int = 0

    def __str__(self) -> str:
        return f"{self.sender} {self.source} > {self.destination} {self.protocol} {self.port or ''}".strip()


@dataclass
class Layout:
    """`things` are in the order of their creation. `guests` have the names of their ports.

    `routed` are the routes of the external gateway: prefix -> next hop.
    """

    things: dict[str, Thing] = field(default_factory=dict)
    guests: dict[str, Guest] = field(default_factory=dict)
    routed: dict[str, str] = field(default_factory=dict)
    probes: list[Probe] = field(default_factory=list)

    def add(
        self,
        kind: str,
        name: str,
        settings: Mapping[str, Any] | None = None,
        /,
        *,
        under: str = "",
        needs: tuple[str, ...] = (),
        **fixed: Any,
    ) -> None:
        """Add an object. Its `settings` can change in place. `under` is the path of its parent."""
        path = f"{under}/{kind}s" if kind == "port_forwarding" else f"/{kind.replace('_', '-')}s"
        self.things[name] = Thing(
            make=Request("POST", path, {kind: {**fixed, **(settings or {})}}),
            remove=Request("DELETE", f"{path}/@{name}"),
            change=Request("PUT", f"{path}/@{name}", {kind: settings}) if settings else None,
            identity=(under, fixed),
            needs=needs,
        )

    def set(
        self, kind: str, of: str, name: str, value: object, *, unset: object, needs: tuple[str, ...] = ()
    ) -> None:
        """Add an attribute of an object as a thing of its own, called `OF.NAME`."""
        put, reset = (Request("PUT", f"/{kind}s/@{of}", {kind: {name: each}}) for each in (value, unset))
        self.things[f"{of}.{name}"] = Thing(put, reset, put, needs=(of, *needs))

    def attach(self, router: str, name: str, **port: Any) -> None:
        """Add a router's interface, with a port whose name is `NAME-port`."""
        self.add("port", f"{name}-port", description=router, **port)
        body = {"port_id": f"@{name}-port"}
        add, remove = (f"/routers/@{router}/{verb}_router_interface" for verb in ("add", "remove"))
        self.things[name] = Thing(
            Request("PUT", add, body), Request("PUT", remove, body), needs=(router, f"{name}-port")
        )

    def body(self, name: str) -> Mapping[str, Any]:
        """Return the attributes of a thing; none if the layout lacks it."""
        body = self.things[name].make.body if name in self.things else None
        return next(iter(body.values())) if body else {}


def address(network: int, host: int, version: int) -> str:
    """Return an address of a network. Network 0 is the external one."""
    if version == 4:
        return f"10.0.{network}.{host}" if network else f"203.0.113.{host}"
    return f"2001:db8:{f'a{network}' if network else 'ffff'}::{host or ''}"


def with_length(address: str) -> str:
    return f"{address}/{64 if ':' in address else 24}"


def plain(addresses: tuple[str, ...]) -> list[str]:
    return [each.partition("/")[0] for each in addresses]


def prefix(network: int, version: int) -> str:
    return with_length(address(network, 0, version))


def version_of(address: str) -> int:
    return 6 if ":" in address else 4
