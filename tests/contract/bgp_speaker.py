"""A neighbour that speaks BGP byte by byte, so that it can say what no daemon would.

Source: RFC 4271, 4 (messages, attributes); RFC 4760, 3 and 8 (other families); RFC 7432, 7.2 (MACs).
"""

import socket
import threading
import time
from contextlib import suppress
from functools import partial
from ipaddress import ip_address
from struct import pack

from tests.support.daemons.gobgp import ASN
from tests.support.daemons.local_gobgp import PORT

from plait.lab import netns
from plait.lab.host import LabHost
from plait.lab.waiting import wait_until
from plait.model.routing.border import BGP_PORT

_OPEN, _UPDATE, _NOTIFICATION, _KEEPALIVE = 1, 2, 3, 4
_EVPN = bytes((0, 25, 0, 70))
_WELL_KNOWN, _OPTIONAL, _OPTIONAL_TRANSITIVE = 0x40, 0x80, 0xC0


class Speaker:
    """Speaks with the GoBGP at `daemon`, as the neighbour `own`. `vni` is its network's."""

    def __init__(self, own: str, daemon: str, vni: int, port: int = PORT, hold_s: int = 90) -> None:
        """Without `keep_alive`, only a session with `hold_s` 0 lasts."""
        self._own = ip_address(own).packed
        self._vni = vni
        self._end = socket.create_connection((daemon, port), source_address=(own, 0))
        capability = bytes((1, 4)) + _EVPN
        parameter = bytes((2, len(capability))) + capability
        with suppress(ConnectionError):  # See `is_greeted`.
            self._say(_OPEN, pack("!BHH4sB", 4, ASN, hold_s, self._own, len(parameter)) + parameter)
            self._say(_KEEPALIVE, b"")

    def announce(
        self,
        mac: str,
        *,
        vni: int = 0,
        record: bytes = b"",
        missing: int = 0,
        target: str = "",
        next_hop: str = "",
        as_path: tuple[int, ...] = (),
        originator: str = "",
        marks: tuple[str, ...] = (),
    ) -> None:
        """Announce `mac` from here, with another `vni` or `target` if one is given.

        So many bytes of the route are `missing` at its end. `marks` are further targets.
        """
        rd, segment, tag = pack("!H4sH", 1, self._own, 1), bytes(10), bytes(4)
        has = bytes((48,)) + bytes.fromhex(mac.replace(":", "")) + bytes((0,))
        route = rd + segment + tag + has + (vni or self._vni).to_bytes(3, "big")
        route = bytes((2, len(route))) + route[: len(route) - missing]
        reach = pack("!HBB", 25, 70, 4) + ip_address(next_hop or self._own).packed + b"\0" + route
        sequence = pack(f"!BB{len(as_path)}H", 2, len(as_path), *as_path) if as_path else b""
        attributes = _attribute(_WELL_KNOWN, 1, b"\0") + _attribute(_WELL_KNOWN, 2, sequence)
        if originator:
            attributes += _attribute(_OPTIONAL, 9, ip_address(originator).packed)
        attributes += _attribute(_WELL_KNOWN, 5, pack("!I", 100)) + _attribute(_OPTIONAL, 14, reach)
        attributes += _attribute(
            _OPTIONAL_TRANSITIVE, 16, b"".join(map(_target, (target or f"{ASN}:{self._vni}", *marks)))
        )
        if record:
            attributes += _attribute(_OPTIONAL_TRANSITIVE, 255, record)
        self._say(_UPDATE, pack("!HH", 0, len(attributes)) + attributes)

    def keep_alive(self) -> None:
        """Send a keepalive each second, until the connection ends."""

        def send() -> None:
            with suppress(OSError):
                while True:
                    self._say(_KEEPALIVE, b"")
                    time.sleep(1)

        threading.Thread(target=send, daemon=True).start()

    def notify(self, code: int, subcode: int) -> None:
        self._say(_NOTIFICATION, bytes((code, subcode)))

    def is_greeted(self) -> bool:
        """Whether the daemon has taken the connection; otherwise that is closed."""
        with suppress(ConnectionError):
            if self._end.recv(1):
                return True
        self.close()
        return False

    def close(self) -> None:
        self._end.close()

    def _say(self, kind: int, body: bytes) -> None:
        self._end.sendall(bytes((255,)) * 16 + pack("!HB", 19 + len(body), kind) + body)


def speaker_on(own: LabHost, host: LabHost, vni: int, *, hold_s: int = 0) -> Speaker:
    """Return a neighbour of a host's border, once its GoBGP takes the connection.

    With `hold_s` 0, GoBGP 3.10 ends the session when it sends a route, because the write times out at once.
    """

    def attempt() -> Speaker | None:
        with suppress(ConnectionError):
            connect = partial(Speaker, own.address, host.address, vni, BGP_PORT, hold_s=hold_s)
            speaker = netns.inside(own.namespace, connect)
            return speaker if speaker.is_greeted() else None
        return None

    speaker = wait_until(attempt, f"{host.name} takes a session", timeout_s=60, every_s=0.2)
    assert speaker is not None
    return speaker


def _target(target: str) -> bytes:
    admin, number = target.split(":")
    if "." in admin:
        return pack("!BB4sH", 1, 2, ip_address(admin).packed, int(number))
    layout, kind = ("!BBIH", 2) if int(admin) > 0xFFFF else ("!BBHI", 0)
    return pack(layout, kind, 2, int(admin), int(number))


def _attribute(flags: int, kind: int, value: bytes) -> bytes:
    return bytes((flags, kind, len(value))) + value
