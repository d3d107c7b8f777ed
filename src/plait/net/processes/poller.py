"""An event loop of callbacks for a small lasting process, whose memory asyncio would double."""

import selectors
import signal
import socket
from collections.abc import Callable
from selectors import EVENT_READ
from time import monotonic

Callback = Callable[[], object]


class Poller:
    """Calls back for sockets, timeouts and a signal, one callback at a time."""

    def __init__(self) -> None:
        self._selector = selectors.DefaultSelector()
        self._deadlines: dict[Callback, float] = {}
        self._wakes_at: float | None = None
        """No deadline is earlier."""

    def watch(self, watched: socket.socket, callback: Callback, events: int = EVENT_READ) -> None:
        """Replace the events that a socket waits for; 0: none."""
        if not events:
            self.forget(watched)
        elif watched.fileno() in self._selector.get_map():
            self._selector.modify(watched.fileno(), events, callback)
        else:
            self._selector.register(watched.fileno(), events, callback)

    def forget(self, watched: socket.socket) -> None:
        if watched.fileno() in self._selector.get_map():
            self._selector.unregister(watched.fileno())

    def close(self, watched: socket.socket) -> None:
        self.forget(watched)
        watched.close()

    def call_later(self, callback: Callback, delay_s: float) -> None:
        """Set or move the callback's only deadline."""
        deadline = self._deadlines[callback] = monotonic() + delay_s
        self._wakes_at = min(deadline, self._wakes_at or deadline)

    def cancel(self, callback: Callback) -> None:
        self._deadlines.pop(callback, None)

    def on_signal(self, number: signal.Signals, callback: Callback) -> None:
        """Handle the process's one signal between two other callbacks."""
        reader, writer = socket.socketpair(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        signal.set_wakeup_fd(writer.detach())
        signal.signal(number, lambda *_: None)
        self.watch(reader, lambda: number in reader.recv(64) and callback())

    def poll(self) -> None:
        """Wait for the next events, and run their callbacks."""
        for key, _ in self._selector.select(self._wakes_at and self._wakes_at - monotonic()):
            if self._selector.get_map().get(key.fd) is key:  # An earlier callback may have closed it.
                key.data()
        if self._wakes_at is not None and self._wakes_at <= (now := monotonic()):
            for callback in [callback for callback, at in self._deadlines.items() if at <= now]:
                if self._deadlines.pop(callback, None) is not None:
                    callback()
            self._wakes_at = min(self._deadlines.values(), default=None)
