"""The namespace of the host's own services (such as DNS and health checks), and its veth pair.

    services -- eth0 ======== <device> -- the bridge --> endpoints, by their aliases (flows/alias.py)

They answer at arbitrary tenant addresses, so every address is local in the namespace (AnyIP):

    outgoing         rule 10  --> table 10: aliases by eth0
    incoming         rule 100 --> table local: all there is; link-local addresses are those of a device

Neither side sends ARP or ND: flows know the MACs. Local ports are in a range by which flows recognise answers
to health checks. `ensure` creates only what is missing, so that a repair disturbs no connection.
Source: ip-route(8), local; ip-rule(8); ip-sysctl.
"""

import fcntl
import hashlib
import socket
import struct
from collections.abc import Iterator
from dataclasses import dataclass

from plait.flows.alias import (
    ALIASES_V4,
    ALIASES_V6,
    FIRST_CHECK_PORT,
    LAST_CHECK_PORT,
    SERVICES_MAC,
    SERVICES_MTU_BYTES,
)
from plait.net.devices import links
from plait.net.devices.namespaces import NamespaceUnusable, exists, inside, make, run
from plait.net.devices.offloads import checksum_offload_off
from plait.net.ip import sysctl

INNER = "eth0"
"""The veth's end in the namespace."""

_SIOCGIFFLAGS = 0x8913
_UP, _LOOPBACK, _NOARP = 0x1, 0x8, 0x80
_IP_MTU, _IPV6_MTU = 14, 24  # ip(7), ipv6(7): of the route that a connected socket takes
_PROBES = (
    (socket.AF_INET, ("192.0.2.1", "192.0.2.2"), str(ALIASES_V4[256]), (socket.IPPROTO_IP, _IP_MTU)),
    (socket.AF_INET6, ("2001:db8::1", "2001:db8::2"), str(ALIASES_V6[256]), (socket.IPPROTO_IPV6, _IPV6_MTU)),
)
"""Two addresses that must be local, whatever they are (RFC 5737, RFC 3849), and an alias that must not."""

_SETTINGS = {
    "ipv4/ip_local_port_range": f"{FIRST_CHECK_PORT} {LAST_CHECK_PORT}",
    "ipv4/ip_unprivileged_port_start": "0",
    "ipv4/tcp_tw_reuse": "1",
    "ipv4/conf/all/rp_filter": "0",
    f"ipv4/conf/{INNER}/rp_filter": "0",
    "ipv6/ip_nonlocal_bind": "1",
    f"ipv6/conf/{INNER}/accept_dad": "0",
    f"ipv6/conf/{INNER}/accept_ra": "0",
    f"ipv6/conf/{INNER}/router_solicitations": "0",
}
_SENT, _COME = 10, 100
_LINK_LOCAL = "fe80::/10"


@dataclass(frozen=True, slots=True)
class Place:
    """Two names: the namespace's, and that of the device that is a port of the bridge."""

    namespace: str
    device: str


def digest_of(*, ovsdb: str, bridge: str, host: str) -> str:
    """Return what distinguishes the names of an agent's devices: agents of other hosts or bridges have
    another."""
    return hashlib.sha256(f"{ovsdb} {bridge} {host}".encode()).hexdigest()[:8]


def place_of(*, ovsdb: str, bridge: str, host: str) -> Place:
    """Return the place of an agent's services."""
    digest = digest_of(ovsdb=ovsdb, bridge=bridge, host=host)
    return Place(f"plait-{digest}", f"plait-{digest}")


def ensure(place: Place) -> bool:
    """Create the missing parts, and return False if none was missing.

    Blocks for 0.3 ms in that case, and for some 30 ms otherwise. Raises NamespaceUnusable with the remedy.
    """
    try:
        if exists(place.namespace) and not _faults(place):
            return False
        make(place.namespace)
        if not _is_joined(place):
            _join(place)
        _set_up(place)
        faults = _faults(place)
    except (OSError, NamespaceUnusable) as error:
        raise NamespaceUnusable(
            f"network namespace {place.namespace} for the host's own services can't be set up: {error}: "
            "give the agent CAP_NET_ADMIN and CAP_SYS_ADMIN, or switch the services off with option "
            "host_services"
        ) from None
    if faults:
        raise NamespaceUnusable(
            f"network namespace {place.namespace} is misconfigured and can't be repaired "
            f"({'; '.join(faults)}): ip netns del {place.namespace}, and restart the agent"
        )
    return True


def _is_joined(place: Place) -> bool:
    """Whether both names exist: the two ends of a veth are removed together."""
    return links.exists(place.device) and inside(place.namespace, lambda: links.exists(INNER))


def _join(place: Place) -> None:
    if links.exists(place.device):
        run("ip", "link", "del", place.device)
    if inside(place.namespace, lambda: links.exists(INNER)):
        run("ip", "-n", place.namespace, "link", "del", INNER)
    inner = f"peer name {INNER} netns {place.namespace} address {SERVICES_MAC} mtu {SERVICES_MTU_BYTES}"
    # It is promiscuous for the reason in `links.veth_request`.
    run("ip", "link", "add", *f"{place.device} mtu {SERVICES_MTU_BYTES} promisc on type veth {inner}".split())


def _set_up(place: Place) -> None:
    # With an address of its own on the device, the host itself would send packets to endpoints.
    sysctl.write({f"ipv6/conf/{place.device}/disable_ipv6": "1"})
    checksum_offload_off(place.device)
    run("ip", "link", "set", place.device, "arp", "off", "up")
    into = ("ip", "-n", place.namespace)
    unaddressed = "addrgenmode none" if _has_v6() else ""
    run(*into, "-batch", "-", lines=f"link set lo up\nlink set {INNER} arp off {unaddressed} up\n")
    families = [("-4", ALIASES_V4, "0.0.0.0/0"), *([("-6", ALIASES_V6, "::/0")] if _has_v6() else ())]
    for family, aliases, everything in families:
        rules = [
            f"rule add pref {_SENT} iif lo lookup {_SENT}",
            f"rule add pref {_COME} lookup local",
            "rule del pref 0 lookup local",
        ]
        routes = [
            f"route replace {aliases} dev {INNER} table {_SENT}",
            f"route replace local {everything} dev lo table local",
        ]
        if family == "-6":
            routes.append(f"route replace local {_LINK_LOCAL} dev {INNER} table local")
        # The kernel refuses to add an existing rule again, and to remove a missing one: both are no error.
        run(*into, family, "-force", "-batch", "-", lines="\n".join(rules) + "\n", may_fail=True)
        run(*into, family, "-batch", "-", lines="\n".join(routes) + "\n")
    inside(place.namespace, _write_settings)


def _write_settings() -> None:
    checksum_offload_off(INNER)
    sysctl.write(_SETTINGS)


def _faults(place: Place) -> list[str]:
    """Return a description of each fault. The test uses the same routes as the services."""
    if not _is_joined(place):
        return [f"no device {place.device}"]
    return [*_faults_of_device(place.device), *inside(place.namespace, lambda: list(_faults_inside()))]


def _faults_of_device(device: str) -> Iterator[str]:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as handle:
        answer = fcntl.ioctl(handle, _SIOCGIFFLAGS, struct.pack("16sH14x", device.encode(), 0))
    (flags,) = struct.unpack_from("H", answer, 16)
    if not flags & _UP or not flags & (_NOARP | _LOOPBACK):
        yield f"device {device} is down, or has ARP enabled"


def _faults_inside() -> Iterator[str]:
    for device in ("lo", INNER):
        yield from _faults_of_device(device)
    for setting, value in _SETTINGS.items():
        path = sysctl.NET / setting
        if path.exists() and path.read_text().split() != value.split():
            yield f"{setting} is not {value}"
    if _has_v6() and not _takes_link_local():
        yield f"packets to {_LINK_LOCAL} are not accepted"
    for family, own, alias, mtu_option in _PROBES:
        if family == socket.AF_INET6 and not _has_v6():
            continue
        for destination, is_outside in ((alias, True), (own[1], False)):
            try:
                mtu_bytes = _mtu_bytes(family, own[0], destination, mtu_option)
            except OSError as error:
                yield f"no route from {own[0]} to {destination}: {error.strerror}"
            else:
                if (mtu_bytes == SERVICES_MTU_BYTES) != is_outside:
                    yield f"{destination} is not routed through {INNER if is_outside else 'lo'}"


def _takes_link_local() -> bool:
    """Whether every link-local address is local."""
    scope = socket.if_nametoindex(INNER)
    with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind(("fe80::1", 0, 0, scope))
            probe.connect(("fe80::2", 9, 0, scope))
        except OSError:
            return False
    return True


def _mtu_bytes(family: int, source: str, destination: str, option: tuple[int, int]) -> int:
    """Return the MTU of the route from `source` to `destination`: it shows which device the route uses."""
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.bind((source, 0))
        probe.connect((destination, 9))
        return probe.getsockopt(*option)


def _has_v6() -> bool:
    return (sysctl.NET / "ipv6").exists()
