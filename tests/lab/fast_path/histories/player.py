"""The steps of a history that clients and servers take, in one world."""

import select
import socket
from contextlib import suppress
from functools import partial
from itertools import product

from tests.lab.fast_path.histories.busy import BUSY_PACKETS
from tests.lab.fast_path.histories.connections import Connection, End
from tests.lab.fast_path.histories.world import BACKEND_PORT, BACKENDS, PLAIN_PORT, World

from plait.lab import netns

_FAMILIES = {4: socket.AF_INET, 6: socket.AF_INET6}
_ANSWER_S = 15


class Player:
    """Source ports count from `first_port`. Only one connection may be opening at a time."""

    def __init__(self, world: World, first_port: int) -> None:
        self.world = world
        self.connections: dict[str, Connection] = {}
        self._first_port = first_port
        self._listeners: dict[socket.socket, str] = {}
        for name, family, port in product((*BACKENDS, "far"), _FAMILIES.values(), (BACKEND_PORT, PLAIN_PORT)):
            listen = partial(socket.create_server, ("", port), family=family)
            listener = netns.inside(world.namespaces[name], listen)
            listener.setblocking(False)
            self._listeners[listener] = name

    def stop(self) -> None:
        for name in list(self.connections):
            self.vanish(name)
        for listener in self._listeners:
            listener.close()

    @property
    def ends(self) -> list[End]:
        return [end for connection in self.connections.values() for end in connection.ends.values()]

    def advance(self) -> None:
        """Accept, send and receive all that is possible now."""
        for listener in select.select(self._listeners, [], [], 0)[0]:
            accepted, (address, *_) = listener.accept()
            (opening,) = (each for each in self.connections.values() if not each.accepted)
            opening.ends["server"] = End(accepted, self._listeners[listener])
            opening.accepted = f"by {self._listeners[listener]} from {self.world.name_of(address)}"
        for end in self.ends:
            end.advance()

    # -- steps; `side` is "client" or "server"

    def open(self, name: str, client: str, source_port: int, target: str, port: int, *options: str) -> None:
        """Connect. The options are "v6", and "wrap" for sequence numbers that wrap after 1,000 bytes."""
        version = 6 if "v6" in options else 4
        end = End(
            netns.inside(self.world.namespaces[client], partial(socket.socket, _FAMILIES[version])), client
        )
        self.connections[name] = Connection(end)
        if "wrap" in options:
            end.wrap_soon()
        end.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        end.socket.bind(("", self._first_port + source_port))
        with suppress(BlockingIOError):
            end.socket.connect((self.world.address(target, version), port))

    def send(self, name: str, side: str, size: int) -> None:
        self.connections[name].ends[side].write(size)

    def chat(self, rounds: int) -> None:
        """Exchange requests and responses on all connections that are open in both directions."""
        pairs = [list(each.ends.values()) for each in self.connections.values() if each.accepted]
        for client, server in (ends for ends in pairs if not any(end.is_shut for end in ends)):
            for number, (sender, receiver) in enumerate([(client, server), (server, client)] * rounds):
                if number == 2 and rounds > 2 * BUSY_PACKETS:  # It stands for a chat of several seconds.
                    self.world.assume_busy()
                sender.write(20)
                sender.advance()
                if not select.select([receiver.socket], [], [], _ANSWER_S)[0]:
                    break
                receiver.advance()

    def shut(self, name: str, side: str, size: int = 0) -> None:
        """Send the last bytes, and a FIN."""
        self.send(name, side, size)
        self.connections[name].ends[side].is_shut = True

    def reset(self, name: str, side: str) -> None:
        self.connections[name].ends[side].reset()

    def vanish(self, name: str) -> None:
        for end in self.connections.pop(name).ends.values():
            end.vanish()
