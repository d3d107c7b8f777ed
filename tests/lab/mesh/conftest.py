"""Hosts that encrypt what they send to each other, and a capture of all of it."""

from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest
from tests.lab.conftest import lab_name, wait_known
from tests.support.traffic.capture import Capture
from tests.support.traffic.tunnelled import frames

from plait.lab.host import UNDERLAY_LINK
from plait.lab.lab import Lab
from plait.model.underlay.mesh import NEW_PORT

PORT = NEW_PORT


_IPV4, _ICMP, _TCP, _UDP = b"\x08\x00", 1, 6, 17
_FRAGMENT_OFFSET = 0x1FFF
_PORT_UNREACHABLE = b"\3\3"
_WIREGUARD_HEADERS = {kind.to_bytes(4, "little") for kind in (1, 2, 3, 4)}


@pytest.fixture(scope="module")
def mesh() -> Iterator[Lab]:
    """Three hosts with an endpoint each in the network blue. All that crosses their links is WireGuard's."""
    with Lab.up(lab_name(), hosts=3, encryption=True) as lab:
        for host in lab.hosts.values():
            # A way by which packets could leave unencrypted.
            host.run("ip", "route", "add", "default", "via", lab.settings.underlay_address(0))
        capture = Capture.start(lab)
        lab.start_agents()
        lab.network("blue", "10.0.0.0/24", "fd00:10::/64")
        ends = [lab.endpoint(f"on-{name}", network="blue", host=name) for name in lab.hosts]
        wait_known(*ends)
        assert all(one.ping(two.v4).lost == one.ping(two.v6).lost == 0 for one in ends for two in ends)
        yield lab
        assert_encrypted(lab, capture.stop())


def assert_encrypted(lab: Lab, files: Mapping[str, Path], *, device: str = UNDERLAY_LINK) -> None:
    """All that the hosts sent to each other is WireGuard's."""
    for host, file in files.items():
        link = lab.host(host).run("cat", f"/sys/class/net/{device}/address").strip()
        sent = [frame for frame in frames(file.read_bytes()) if _is_to_a_host(frame, sender=link)]
        plain = [frame.hex() for frame in sent if not _is_wireguard(frame) and not _is_to_the_store(frame)]
        assert len(sent) > len(plain) + 10, f"{host} sent nearly nothing"
        assert plain == [], f"{host} sent this unencrypted"


def _is_to_a_host(frame: bytes, *, sender: str) -> bool:
    """By the underlay's address, or by that of the mesh; what leaves by the default route is for others."""
    receiver = frame[30:34]
    is_host = receiver[:3] == bytes((172, 16, 0)) or receiver[:2] == bytes((198, 19))
    return frame[6:12].hex(":") == sender and frame[12:14] == _IPV4 and is_host


def _is_to_the_store(frame: bytes) -> bool:
    """The lab's etcd is on the fabric, and has no TLS."""
    return (frame[23], frame[33], int.from_bytes(frame[36:38], "big")) == (_TCP, 254, 2379)


def _is_wireguard(frame: bytes) -> bool:
    """A host without its device refuses packets, and quotes them as they came."""
    if int.from_bytes(frame[20:22], "big") & _FRAGMENT_OFFSET:
        return frame[23] == _UDP  # The first fragment has the ports.
    if frame[23] == _ICMP and frame[34:36] == _PORT_UNREACHABLE:
        quoted = frame[:14] + frame[42:]
        is_from_mesh = quoted[23] == _UDP and int.from_bytes(quoted[34:36], "big") == PORT
        # A packet for a missing detour is quoted with the detour's port, which nftables has written.
        return _is_wireguard(quoted) or (is_from_mesh and quoted[42:46] in _WIREGUARD_HEADERS)
    ports = int.from_bytes(frame[34:36], "big"), int.from_bytes(frame[36:38], "big")
    return frame[23] == _UDP and ports == (PORT, PORT)
