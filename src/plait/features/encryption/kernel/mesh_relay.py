"""A relay for two hosts of the mesh whose NATs keep them apart: a process of its own, which has no keys.

    python -m plait.features.encryption.kernel.mesh_relay FD PUBLIC_KEY PUBLIC_KEY     FD: a bound UDP socket

A handshake identifies its receiver by a checksum (mac1) that takes the receiver's public key. So the relay
learns where the two are, also when a NAT gives one another port, and passes on what stays encrypted.
Strangers know neither key. All that comes from the two places is passed on, also handshakes for other keys,
so the hosts keep the relay when their keys change. The process ends after some minutes without packets.
It keeps both places when it runs its program again (`net/processes/reexec.py`).

Routing through a third host's WireGuard device instead would let that host read everything.
Source: WireGuard (Donenfeld, NDSS 2017), section 5.4.4.
"""

import binascii
import hashlib
import hmac
import signal
import socket
import sys

from plait.net.processes import reexec

IDLE_S = 300.0
_LARGEST_BYTES = 65535
_MAC1_AT = {1: 116, 2: 60}
"""Offsets of mac1 in bytes, by kind of message: initiation, response. Another 16 bytes follow it."""

Place = tuple[str, int]


class Relay:
    """Knows the two ends by what they send. No sockets."""

    def __init__(self, *public_keys: str) -> None:
        keys = [binascii.a2b_base64(key) for key in public_keys]
        self._mac_keys = [hashlib.blake2s(b"mac1----" + key).digest() for key in keys]
        self.places: list[Place | None] = [None, None]

    def receive(self, data: bytes, sender: Place) -> Place | None:
        """Return where a packet is to go; None drops it."""
        if (receiver := self._receiver(data)) is not None:
            self.places[1 - receiver] = sender
            return self.places[receiver]
        if sender not in self.places:
            return None
        return self.places[1 - self.places.index(sender)]

    def _receiver(self, data: bytes) -> int | None:
        """Return which of the two a handshake is for."""
        start = _MAC1_AT.get(data[0]) if data else None
        if start is None or len(data) != start + 32:
            return None
        for number, key in enumerate(self._mac_keys):
            mac1 = hashlib.blake2s(data[:start], key=key, digest_size=16).digest()
            if hmac.compare_digest(mac1, data[start : start + 16]):
                return number
        return None


def serve(entrance: socket.socket, relay: Relay) -> None:
    """Pass packets on until none has come for `IDLE_S`."""
    entrance.settimeout(IDLE_S)
    while True:
        try:
            data, sender = entrance.recvfrom(_LARGEST_BYTES)
            if (receiver := relay.receive(data, sender)) is not None:
                entrance.sendto(data, receiver)
        except TimeoutError:
            return
        except OSError:
            continue  # A host that is briefly unreachable: ICMP reports it here.


if __name__ == "__main__":
    with socket.socket(fileno=int(sys.argv[1])) as bound:
        relay = Relay(*sys.argv[2:4])
        if places := reexec.inherited_state():
            relay.places = [place and tuple(place) for place in places]
        signal.signal(reexec.SIGNAL, lambda *_: reexec.reexec(relay.places, [bound.fileno()]))
        serve(bound, relay)
