"""The relay learns from handshakes where the two hosts are, and takes nothing from strangers."""

import base64
import hashlib

from plait.features.encryption.kernel.mesh_relay import Relay

ONE, TWO, STRANGER = (base64.b64encode(bytes([number]) * 32).decode() for number in (1, 2, 3))
HERE, THERE, ELSEWHERE = ("192.0.2.1", 1), ("192.0.2.2", 2), ("192.0.2.3", 3)


def handshake(kind: int, *, to: str) -> bytes:
    """An initiation (1) or response (2), of which only the kind and mac1 are real."""
    start = bytes([kind]) + bytes({1: 115, 2: 59}[kind])
    key = hashlib.blake2s(b"mac1----" + base64.b64decode(to)).digest()
    return start + hashlib.blake2s(start, key=key, digest_size=16).digest() + bytes(16)


def test_both_ends_are_known_after_a_handshake_of_each() -> None:
    relay = Relay(ONE, TWO)
    assert relay.receive(handshake(1, to=TWO), HERE) is None
    assert relay.receive(handshake(1, to=ONE), THERE) == HERE
    assert relay.receive(handshake(2, to=TWO), HERE) == THERE
    assert relay.receive(b"\4 sealed", THERE) == HERE


def test_an_end_that_its_nat_shows_at_another_port_is_followed() -> None:
    relay = Relay(ONE, TWO)
    relay.receive(handshake(1, to=TWO), HERE)
    relay.receive(handshake(1, to=ONE), THERE)
    assert relay.receive(handshake(1, to=ONE), ELSEWHERE) == HERE
    assert relay.receive(b"\4 sealed", HERE) == ELSEWHERE


def test_strangers_and_broken_packets_lead_nowhere() -> None:
    relay = Relay(ONE, TWO)
    relay.receive(handshake(1, to=TWO), HERE)
    relay.receive(handshake(1, to=ONE), THERE)
    forged = handshake(1, to=TWO)[:-17] + b"x" + bytes(16)
    for data in (b"", b"\1", b"\4 sealed", handshake(1, to=STRANGER), handshake(2, to=TWO)[:-1], forged):
        assert relay.receive(data, ELSEWHERE) is None
    assert relay.receive(b"\4 sealed", HERE) == THERE
