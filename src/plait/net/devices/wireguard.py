"""WireGuard devices: the kernel's, or `wireguard-go`'s where the kernel has none. Both are set by `wg`.

`wg` takes all changes of a device in one call, and speaks to both kinds: the kernel by generic netlink,
`wireguard-go` by a socket. All calls block: use a thread. The device is in the network namespace of the
calling thread. Source: wg(8), "show ... dump" and "set"; wireguard-go's README.
"""

import os
import shutil
import socket
import struct
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from pathlib import Path
from time import monotonic, sleep

import msgspec

from plait.net.devices import links
from plait.net.processes import programs, reexec
from plait.net.processes.process_id import ProcessId
from plait.net.processes.watchdog import Helper, ask_at
from plait.net.transport import lent_sockets
from plait.net.transport.sockets import in_use

KERNEL, USERSPACE = "kernel", "wireguard-go"
OVERHEAD_BYTES = 80
"""Bytes that a packet grows by: an outer IPv6 header 40, UDP 8, WireGuard 32. By IPv4 it is 20 less."""
_FOR_IPV6_BYTES = 1330
"""The MTU of a device that carries IPv6's smallest one, 1280, in any tunnel."""

_SOCKETS = Path("/var/run/wireguard")
_APPARMOR_PROFILE = Path("/etc/apparmor.d/wg")
_APPARMOR_REMEDY = (
    "AppArmor keeps wg from the socket of wireguard-go: add the line '/run/wireguard/*.sock rw,' to "
    f"{_APPARMOR_PROFILE.parent}/local/wg, and run 'apparmor_parser -r {_APPARMOR_PROFILE}'"
)
"""The profile of AppArmor 5.0 has no such rule."""
_AT_ONCE = 5000
"""Peers that fit into the arguments of one call (execve(2): 2 MB)."""
_TIMEOUT_S = 30
_FREE_WITHIN_S = _ANSWERS_WITHIN_S = 1.0


class WireguardUnusable(Exception):
    """A device can't be created or configured. The message has the reason and the remedy."""


class Peer(msgspec.Struct, frozen=True):
    """Another host: `endpoint` None keeps the known one, or waits until the peer sends something."""

    address: str
    endpoint: str | None = None
    keepalive_s: int = 0


class PeerState(msgspec.Struct, frozen=True):
    """A peer as the device has it. `shook_hands_at`: seconds since 1970, 0 for never."""

    address: str
    endpoint: str | None
    shook_hands_at: int
    received_bytes: int
    sent_bytes: int
    allowed_ips: frozenset[str] = frozenset()


class DeviceState(msgspec.Struct, frozen=True):
    """A device with its UDP port and its peers by public key; its own `public_key` is "" until it is set."""

    public_key: str
    port: int
    peers: dict[str, PeerState]


def is_kernels() -> bool:
    """Return whether devices are certain to be the kernel's."""
    return Path("/sys/module/wireguard").exists() or shutil.which("wireguard-go") is None


def mtu_bytes_within(path_bytes: int, *, is_ipv4: bool, is_kernel: bool) -> int:
    """Return the MTU of a device whose packets cross a path; `is_ipv4`: to all peers.

    It reserves space for an outer IPv6 header, unless endpoints need that space for their own IPv6.
    """
    usual = path_bytes - OVERHEAD_BYTES
    # Packets are padded to 16 bytes, up to the MTU. wireguard-go can't read that in another namespace.
    padding_bytes = 0 if is_kernel else -_FOR_IPV6_BYTES % 16
    spare_bytes = 20 - padding_bytes if is_ipv4 else 0
    return _FOR_IPV6_BYTES if usual < _FOR_IPV6_BYTES <= usual + spare_bytes else usual


def make(device: str) -> None:
    """Create the device, without keys and peers. Raises WireguardUnusable."""
    made = _run("ip", "link", "add", device, "type", "wireguard", may_fail=True)
    if not made.returncode:
        return
    if shutil.which("wireguard-go") is None:
        raise WireguardUnusable(
            f"this kernel has no WireGuard ({made.stderr.strip()}), and there is no wireguard-go: "
            "apt install wireguard-go, or boot a kernel that has the module"
        )
    _run("wireguard-go", device)


def refuse_taken(port: int, option: str) -> None:
    """Raise WireguardUnusable if a UDP port is in use, because `wireguard-go` would choose another one.

    A former device may keep its port for a moment. `option` is the agent's option that has the port.
    """
    until = monotonic() + _FREE_WITHIN_S
    while in_use([port]):
        if monotonic() > until:
            raise WireguardUnusable(
                f"another program of this host has UDP port {port}: choose another one (option {option})"
            )
        sleep(0.02)


def kind(device: str) -> str:
    """Return `KERNEL` or `USERSPACE`."""
    return USERSPACE if (_SOCKETS / f"{device}.sock").exists() else KERNEL


def enlarge_buffers(*devices: str) -> None:
    """Enlarge the UDP buffers of those devices that are `wireguard-go`'s, if possible.

    Before 2023 it leaves them at the kernel's default of some 90 packets, so that a pause of the process
    drops packets that the switch would have kept. It opens new sockets whenever its device comes up.
    """

    def enlarge(shared: socket.socket) -> None:
        if shared.getsockopt(socket.SOL_SOCKET, socket.SO_TYPE) == socket.SOCK_DGRAM:
            lent_sockets.enlarge(shared)

    for device in devices:
        with suppress(OSError):  # The device is the kernel's, or works with its defaults.
            lent_sockets.borrow(_daemon_of(device), enlarge, known={})


def _daemon_of(device: str) -> int:
    """Return the pid that answers an empty request, or 0. SO_PEERCRED would name the daemon's parent."""
    with socket.socket(socket.AF_UNIX) as client:
        client.settimeout(_ANSWERS_WITHIN_S)
        client.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        client.connect(str(_SOCKETS / f"{device}.sock"))
        client.sendall(b"set=1\n\n")
        _, credentials, _, _ = client.recvmsg(64, socket.CMSG_SPACE(12))
    return next((struct.unpack_from("=i", data)[0] for _, _, data in credentials), 0)


def helpers(*devices: str) -> list[Helper]:
    """Return the `wireguard-go` of those devices that have one. A device ends with its process."""

    def find(device: str) -> ProcessId | None:
        for folder in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                program, _, arguments = (folder / "cmdline").read_text(errors="replace").partition("\0")
                if (Path(program).name, arguments) == (USERSPACE, f"{device}\0"):
                    return ProcessId.of(int(folder.name))
        return None

    return [
        Helper(f"{USERSPACE} of {device}", partial(ask_at, path, b"get=1\n\n"), partial(find, device))
        for device in devices
        if (path := _SOCKETS / f"{device}.sock").exists()
    ]


def new_key() -> str:
    """Return a new private key. Raises WireguardUnusable."""
    return _run("wg", "genkey").stdout


def set_device(device: str, *, key: str, port: int | None = None) -> None:
    """Set the private key, as `wg genkey` prints it ("": none), and the UDP port."""
    listen = () if port is None else ("listen-port", str(port))
    _run("wg", "set", device, *listen, "private-key", "/proc/self/fd/0" if key else os.devnull, text=key)


def state(device: str) -> DeviceState:
    """Read the device. Raises WireguardUnusable."""
    first, *lines = _run("wg", "show", device, "dump").stdout.splitlines()
    _, public_key, port, _ = first.split("\t")
    return DeviceState(public_key.removeprefix("(none)"), int(port), dict(_states(lines)))


def set_peers(device: str, changes: Mapping[str, Peer | None], *, anew: Iterable[str] = ()) -> None:
    """Add or change peers by public key, or remove them (None), in one call.

    Those in `anew` first forget their sessions and the time of the last handshake. Raises WireguardUnusable.
    """

    def words(peer: Peer) -> list[str]:
        endpoint = [] if peer.endpoint is None else ["endpoint", peer.endpoint]
        return ["allowed-ips", f"{peer.address}/32", "persistent-keepalive", str(peer.keepalive_s), *endpoint]

    _set_peers(device, {key: None if peer is None else words(peer) for key, peer in changes.items()}, anew)


def set_allowed_ips(
    device: str, changes: Mapping[str, Iterable[str] | None], *, anew: Iterable[str] = ()
) -> None:
    """As `set_peers`, for peers that have only their allowed prefixes, and that begin each session."""
    settings = {key: None if ips is None else ["allowed-ips", ",".join(ips)] for key, ips in changes.items()}
    _set_peers(device, settings, anew)


def _set_peers(device: str, changes: Mapping[str, Sequence[str] | None], anew: Iterable[str]) -> None:
    forgotten = frozenset(anew)
    left = iter(changes.items())
    while portion := list(islice(left, _AT_ONCE)):
        arguments: list[str] = []
        for key, settings in portion:
            if settings is None or key in forgotten:
                arguments += ["peer", key, "remove"]
            if settings is not None:
                arguments += ["peer", key, *settings]
        _run("wg", "set", device, *arguments)


def set_endpoints(device: str, endpoints: Mapping[str, str]) -> None:
    """Set where peers receive, by public key, and nothing else of them. Raises WireguardUnusable."""
    if endpoints:
        _run(
            "wg",
            "set",
            device,
            *(word for key, at in endpoints.items() for word in ("peer", key, "endpoint", at)),
        )


def _states(lines: Iterable[str]) -> Iterator[tuple[str, PeerState]]:
    for line in lines:
        key, _, endpoint, allowed, shook_hands_at, received, sent, _ = line.split("\t")
        yield (
            key,
            PeerState(
                address=allowed.partition(",")[0].removesuffix("/32"),
                endpoint=None if endpoint == "(none)" else endpoint,
                shook_hands_at=int(shook_hands_at),
                received_bytes=int(received),
                sent_bytes=int(sent),
                allowed_ips=frozenset(allowed.split(",")) - {"(none)"},
            ),
        )


def remove(device: str) -> None:
    """Remove the device, if there is one; `wireguard-go` ends with it. Raises OSError."""
    links.remove(device)


def remove_if_outdated(device: str) -> bool:
    """Remove a device whose `wireguard-go` has a deleted program or library; return whether it did.

    That process can't hand its sessions over, so it ends with its device. Raises OSError.
    """
    try:
        daemon = ProcessId.of(_daemon_of(device))
        if daemon is None or not reexec.is_outdated(daemon.pid):
            return False
    except OSError:  # The device is the kernel's, or is missing.
        return False
    remove(device)
    daemon.wait_gone(_TIMEOUT_S)  # It removes the socket, whose name the next one needs.
    return True


def _run(*command: str, text: str = "", may_fail: bool = False) -> programs.Result:
    try:
        # A session of its own for wireguard-go, which returns when the device is there and goes on in the
        # background: it outlives this process, also after Ctrl-C. It would keep our pipes if it were to log.
        done = programs.run(
            *command,
            stdin=text,
            timeout_s=_TIMEOUT_S,
            new_session=True,
            env={name: value for name, value in os.environ.items() if name != "LOG_LEVEL"},
        )
    except FileNotFoundError:
        package = {"wg": "wireguard-tools", "ip": "iproute2"}.get(command[0], command[0])
        raise WireguardUnusable(f"{command[0]} is missing: apt install {package}") from None
    except OSError as error:
        raise WireguardUnusable(f"{command[0]}: {error}") from None
    if done.returncode and not may_fail:
        reason = done.stderr.strip().splitlines() or [f"status {done.returncode}"]
        is_denied = command[0] == "wg" and reason[-1].endswith("interface: Permission denied")
        remedy = f": {_APPARMOR_REMEDY}" if is_denied and _APPARMOR_PROFILE.exists() else ""
        raise WireguardUnusable(f"{' '.join(command[:3])}: {reason[-1]}{remedy}")
    return done
