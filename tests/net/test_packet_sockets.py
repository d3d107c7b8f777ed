"""Packet sockets of another process are set; here that process is our own."""

import os
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from plait.net.ovs.packet_sockets import still_tuned, tune
from plait.net.transport.lent_sockets import ROOM_BYTES, SO_RCVBUFFORCE

ETH_P_ALL = 3


@pytest.fixture
def control(tmp_path: Path) -> Iterator[Path]:
    """Where the daemon listens."""
    path = tmp_path / "daemon.ctl"
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))
        listener.listen()
        yield path


def room_of(opened: socket.socket) -> int:
    return opened.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF)


def packet_socket() -> socket.socket:
    return socket.socket(socket.AF_PACKET, socket.SOCK_RAW)


def test_packet_sockets_get_room_and_no_other_socket_does(control: Path) -> None:
    with packet_socket() as of_device, socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as other:
        before = room_of(other)

        tune(control)

        assert (room_of(of_device), room_of(other)) == (ROOM_BYTES, before)


def test_a_socket_that_has_more_keeps_it(control: Path) -> None:
    with packet_socket() as first, packet_socket() as second:
        tune(control)
        known = tune(control)
        first.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, ROOM_BYTES)  # which the kernel doubles
        second.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)

        tune(control, known)
        assert (room_of(first), room_of(second)) == (2 * ROOM_BYTES, 8192)

        tune(control)
        assert (room_of(first), room_of(second)) == (2 * ROOM_BYTES, ROOM_BYTES)


def test_packet_socket_marks_sent_packets_as_outgoing(control: Path) -> None:
    with packet_socket() as of_device, socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        of_device.settimeout(10)
        of_device.bind(("lo", ETH_P_ALL))

        def kinds() -> set[int]:
            """Return the packet types of our datagram, up to the incoming one."""
            payload = os.urandom(16)
            sender.sendto(payload, ("127.0.0.1", 9))
            received: set[int] = set()
            while socket.PACKET_HOST not in received:
                frame, (_, _, kind, *_) = of_device.recvfrom(2048)
                received |= {kind} if frame.endswith(payload) else set()
            return received

        assert kinds() == {socket.PACKET_OUTGOING, socket.PACKET_HOST}
        tune(control)
        assert kinds() == {socket.PACKET_HOST}


@pytest.mark.parametrize(
    ("before", "after", "is_set_again"),
    [({}, {"lo": 3}, True), ({"lo": 3}, {}, True), ({"lo": 3}, {"lo": 3, "other": 3}, False)],
)
def test_a_socket_is_set_again_only_if_its_own_filter_changes(control, before, after, is_set_again) -> None:
    with packet_socket() as of_device:
        of_device.bind(("lo", 0))
        known = tune(control)
        of_device.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)

        tune(control, still_tuned(known, before, after))

        assert (room_of(of_device) == ROOM_BYTES) == is_set_again


def test_descriptors_are_given_back(control: Path) -> None:
    with ExitStack() as opened:
        for _ in range(5):
            opened.enter_context(packet_socket())
        known = tune(control)

        assert tune(control) == known


def test_a_daemon_that_is_gone_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        tune(tmp_path / "daemon.ctl")
