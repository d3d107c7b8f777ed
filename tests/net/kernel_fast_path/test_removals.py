"""The kernel's notices of removed qdiscs, in a socket with room for only a few."""

import socket
from collections.abc import Iterator

import pytest
from tests.net.kernel_fast_path.router import Router, sh

from plait.features.fastpath.bpf import removals


@pytest.fixture
def notices(bare_router: Router) -> Iterator[socket.socket]:
    with removals.subscribe() as subscribed:
        subscribed.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1)
        yield subscribed


def affected(notices: socket.socket) -> set[str]:
    return removals.affected_devices(notices, lambda device: False)


def test_additions_do_not_fill_the_socket(notices: socket.socket) -> None:
    sh("for each in lo client server; do tc qdisc add dev $each clsact; done")
    sh("for each in 1 2 3 4 5 6 7 8; do tc filter add dev lo ingress bpf bytecode '1,6 0 0 0'; done")
    assert affected(notices) == set()


def test_a_removal_after_an_overflow_is_noticed(notices: socket.socket) -> None:
    sh("for each in $(seq 20); do tc qdisc add dev client clsact; tc qdisc del dev client clsact; done")
    with pytest.raises(OSError, match="No buffer space"):
        affected(notices)
    sh("tc qdisc add dev server clsact; tc qdisc del dev server clsact")
    assert affected(notices) == {"server"}
