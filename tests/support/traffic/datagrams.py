"""An echo server and a client for UDP, in the namespaces of a lab."""

import select
import socket
import threading
from types import TracebackType

from plait.lab import netns
from plait.lab.answering import PATIENCE_S, Client, client_socket, family_of
from plait.lab.errors import LabError


class UdpEcho:
    """Answers every datagram to `address` with itself, while the block lasts."""

    def __init__(self, namespace: str, address: str, *, port: int = 5002) -> None:
        self._socket = netns.inside(namespace, lambda: _bound(address, port))
        self._wake, self._woken = socket.socketpair()
        self._thread = threading.Thread(target=self._answer, name="udp echo", daemon=True)

    def __enter__(self) -> "UdpEcho":
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        self._wake.close()
        self._thread.join()
        self._woken.close()
        self._socket.close()

    def _answer(self) -> None:
        while True:
            readable, _, _ = select.select([self._socket, self._woken], [], [])
            if self._woken in readable:
                return
            data, sender = self._socket.recvfrom(65535)
            self._socket.sendto(data, sender)


def udp_ask(
    namespace: str, address: str, data: bytes, *, port: int = 5002, attempts: int = 3, wait_s: float = 1
) -> bool:
    """Send `data` to an echo; True if exactly it comes back. UDP may lose, so there are `attempts`."""
    with netns.inside(namespace, lambda: socket.socket(family_of(address), socket.SOCK_DGRAM)) as asking:
        asking.settimeout(wait_s)
        for _ in range(attempts):
            try:
                asking.sendto(data, (address, port))
                if asking.recv(65535) == data:
                    return True
            except OSError:
                continue
    return False


def _bound(address: str, port: int) -> socket.socket:
    bound = socket.socket(family_of(address), socket.SOCK_DGRAM)
    bound.bind((address, port))
    return bound


def ask(
    client: Client, address: str, *datagrams: bytes, port: int = 53, patience_s: float = PATIENCE_S
) -> str:
    """Return the name of the server that answers all datagrams of a new socket. Raises OSError; LabError for
    an answer to something else."""
    names = set()
    with client_socket(client, address, socket.SOCK_DGRAM, patience_s) as asking:
        asking.connect((address, port))
        for data in datagrams or (b"?",):
            asking.send(data)
            name, _, rest = asking.recv(65535).partition(b" ")
            if rest != data:
                raise LabError(f"{name.decode()} answers {rest!r} to {data!r}")
            names.add(name.decode())
    (only,) = names
    return only
