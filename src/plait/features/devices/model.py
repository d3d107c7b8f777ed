"""A device, and the report of a host that serves devices."""

import base64
from typing import ClassVar

from msgspec import Struct, field

from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import (
    DEFAULT_PROJECT,
    DEVICE_LINK_PREFIX,
    MAX_UDP_PORT,
    Entity,
    ProjectObject,
)
from plait.model.underlay import mesh

DEVICES = "devices"
"""The ability of an agent to end the tunnels of devices."""


DEFAULT_GROUP = "plait-devices"
"""The security group of a device that was given no other. Without a rule, it accepts no connection."""

"""The name of a device's veth is this prefix and the device's id, or a new id in its other networks."""
MAX_HOSTS = 4
MAX_NETWORKS = 8
LAST_EXPIRY = 7_258_118_400
"""The year 2200. nftables compares times as nanoseconds in 64 bits."""
SESSION_S = 180
"""The lifetime of a session after its handshake. Source: WireGuard's paper, 6.1, Reject-After-Time."""


class DevicePort(Struct, frozen=True, gc=False):
    """The ids of a network and of a device's port in it."""

    network: str
    port: str


class Device(ProjectObject, frozen=True, kw_only=True, gc=False):
    """A WireGuard client that is the endpoint of `port`. It is created and deleted with that port.

    `addresses`: those in the client's file. No two devices of the cluster share one, because WireGuard finds
    the receiver of a packet by its address alone. `hosts` accept its tunnel; the port is on one of them.
    `endpoint`: where the client finds its hosts; None: at the endpoint that each host reports.
    `expires_at`: seconds since 1970. `others`: its ports in other networks, which follow the first one.
    """

    kind: ClassVar[str] = "device"

    id: str
    name: str
    network: str
    port: str
    public_key: str
    addresses: tuple[str, ...]
    hosts: tuple[str, ...]
    project: str = DEFAULT_PROJECT
    endpoint: str | None = None
    expires_at: int | None = None
    others: tuple[DevicePort, ...] = ()

    def __post_init__(self) -> None:
        checks.hex_digits(self.id, "device id")
        checks.device(self.link)
        checks.name(self.name, self.kind)
        checks.name(self.project, "project")
        public_key(self.public_key)
        for address in self.addresses:
            checks.address(address)
        checks.in_range(len(self.hosts), 1, MAX_HOSTS, "number of hosts")
        for host in self.hosts:
            checks.name(host, "host")
        if self.endpoint is not None:
            split_endpoint(self.endpoint)
        checks.in_range(self.expires_at, 0, LAST_EXPIRY, "time of expiry")
        checks.at_most(MAX_NETWORKS, self.ports, "networks", "a device")

    @property
    def needs_schema(self) -> int:
        """A reader of a lower schema would change the groups of only the first port."""
        return 6 if self.others else 1

    @property
    def ports(self) -> tuple[DevicePort, ...]:
        return DevicePort(self.network, self.port), *self.others

    @property
    def other_networks(self) -> tuple[str, ...]:
        return tuple(each.network for each in self.others)

    @property
    def link(self) -> str:
        """The veth by which its port is plugged in."""
        return DEVICE_LINK_PREFIX + self.id

    def is_expired(self, now: float) -> bool:
        return self.expires_at is not None and now >= self.expires_at


class DeviceHost(Entity, frozen=True, kw_only=True, gc=False):
    """The report of a host that has devices. Its fields are checked, because they enter clients' files.

    `endpoint`: where clients reach it. `dns_zone`: "" if it has no resolver. `problem`: why it serves no
    device. `firewall`: a warning that its firewall seems to drop the tunnels. `handshakes`: the time of the
    last one with each of its devices, by id; 0 for never.
    """

    kind: ClassVar[str] = "device host"

    host: str
    public_key: str = ""
    endpoint: str = ""
    dns_zone: str = ""
    problem: str = ""
    firewall: str = ""
    handshakes: dict[str, int] = field(default_factory=dict)

    def __post_init__(self) -> None:
        checks.name(self.host, "host")
        if not self.problem:
            public_key(self.public_key)
            split_endpoint(self.endpoint)
        if self.dns_zone:
            checks.domain(self.dns_zone)


def public_key(text: str) -> str:
    """Return a public key as `wg` prints it. Raises Invalid without the text, which may be a private key."""
    try:
        if base64.b64encode(key := base64.b64decode(mesh.public_key(text))).decode() == text and any(key):
            return text
    except Invalid:
        pass
    raise Invalid("the public key is not 32 bytes in base64", "'wg pubkey' prints it")


def split_endpoint(text: str) -> tuple[str, int | None]:
    """Return the name or address in HOST, HOST:PORT or [IPV6]:PORT, and the port if any. Raises Invalid."""
    host, number = text, None
    if text.count(":") == 1 or "]:" in text:
        host, _, number = text.rpartition(":")
    host = host[1:-1] if host.startswith("[") and host.endswith("]") else host
    try:
        is_address = ":" in host or host.replace(".", "").isdigit()
        host = str(checks.ip(host)) if is_address else checks.domain(host)
        if number is None or (number.isascii() and number.isdigit() and len(number) <= 5):
            checks.in_range(port := None if number is None else int(number), 1, MAX_UDP_PORT, "port")
            return host, port
    except Invalid:
        pass
    raise Invalid(
        f"endpoint {text!r} is not valid", "write it like vpn.example.com, 192.0.2.11 or [2001:db8::1]:7953"
    )


def with_port(endpoint: str, default: int | None) -> str:
    """Return an endpoint as WireGuard's files have it; it gets the port `default` if it has none."""
    host, port = split_endpoint(endpoint)
    return f"[{host}]:{port or default}" if ":" in host else f"{host}:{port or default}"
