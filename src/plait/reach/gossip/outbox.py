"""Messages that wait until the shell fetches them: queued by receiver, and joined into packets."""

from collections.abc import Iterable

import msgspec

from plait.wire.gossip.encryption import OVERHEAD_BYTES
from plait.wire.gossip.messages import MAX_DATAGRAM_BYTES, encoded_name, packet

_HEAD_BYTES = 8
MOST_DATAGRAMS = 8
"""More than this many datagrams for one receiver go by TCP."""
_STREAMED_BYTES = 32 * 1024
"""The receiver does nothing else while it reads this many bytes: some 10 ms, most of it for signatures."""


class Outgoing(msgspec.Struct, frozen=True):
    """Packets for one address: datagrams, or, if `is_stream`, a stream that carries them in order."""

    address: str
    packets: tuple[bytes, ...]
    is_stream: bool


class Outbox:
    """The queues of outgoing messages. `room_bytes`: the total size of the messages in one datagram."""

    def __init__(self, sender: str) -> None:
        self._sender = encoded_name(sender)
        self.room_bytes = MAX_DATAGRAM_BYTES - OVERHEAD_BYTES - _HEAD_BYTES - len(self._sender)
        self._waiting: dict[str, list[bytes]] = {}
        self._whole: set[str] = set()

    def send(self, address: str, *messages: bytes) -> None:
        """Queue messages that may be lost or reordered."""
        if (waiting := self._waiting.get(address)) is None:
            self._waiting[address] = [*messages]
        else:
            waiting += messages

    def send_whole(self, address: str, messages: Iterable[bytes]) -> None:
        """Queue messages so that the last one arrives only if all arrive, in this order."""
        self.send(address, *messages)
        self._whole.add(address)

    def take(self) -> list[Outgoing]:
        """Return all queued messages, in their order."""
        if not self._waiting:
            return []
        waiting, self._waiting = self._waiting, {}
        packed = [self._packed(address, messages) for address, messages in waiting.items()]
        self._whole.clear()
        return packed

    def _packed(self, address: str, messages: list[bytes]) -> Outgoing:
        size = 0
        for message in messages:
            size += len(message)
        if size <= self.room_bytes:
            return Outgoing(address, (packet(self._sender, messages),), False)
        is_large = size > MOST_DATAGRAMS * self.room_bytes or max(map(len, messages)) > self.room_bytes
        is_stream = is_large or address in self._whole
        portions = self._portions(messages, _STREAMED_BYTES if is_stream else self.room_bytes)
        return Outgoing(address, tuple(portions), is_stream)

    def _portions(self, messages: Iterable[bytes], room_bytes: int) -> Iterable[bytes]:
        portion: list[bytes] = []
        size = 0
        for message in messages:
            if portion and size + len(message) > room_bytes:
                yield packet(self._sender, portion)
                portion, size = [], 0
            portion.append(message)
            size += len(message)
        yield packet(self._sender, portion)
