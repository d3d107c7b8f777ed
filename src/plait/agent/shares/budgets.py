"""Keep the frame rate limits in step with the view: each port's project and allowed source addresses.

Rule 1: the frames of subports count against their parent, whose device they share.
Rule 2: a function of a chain has no limit, because it forwards the frames of others.
"""

from collections.abc import Iterator

import structlog

from plait.agent.engine import Engine
from plait.model.entities import Port
from plait.model.view.records import Key, ResolvedEndpoint
from plait.net.fastpath.shares import Shares

log = structlog.get_logger("plait.shares")

_ANY_SOURCE, _LINK_LOCAL = "::/0", "fe80::/64"
_OF_PORTS = "station", "port", "subports", "steps of port"


class Budgets:
    """The frame rate limits of this host's ports, inactive until `shares` is set. Devices are indexes."""

    def __init__(self, engine: Engine) -> None:
        self.shares: Shares | None = None
        self._view = engine.view
        self._faults = engine.faults
        self._devices: dict[str, int] = {}
        self._running: set[str] = set()
        engine.on_dirty(self._on_dirty)

    def expect_running(self, port: str) -> None:
        """Note a port that was plugged in before this agent started, and may have flows."""
        self._running.add(port)

    def bound(self, port: str, device: int) -> None:
        """Limit the frames that come from a port's own device."""
        if self._devices.get(port) != device:
            self.release(port)
            self._devices[port] = device
            self._follow(port)

    def release(self, port: str) -> None:
        """Remove a port's limits, because it has left its device."""
        device = self._devices.pop(port, None)
        if self.shares is not None and device is not None and device not in self._devices.values():
            self.shares.release(device)

    def dropped(self, port: str) -> dict[str, int]:
        """Return a port's frames that exceeded its limits, for each reason that has any."""
        if self.shares is None or port not in self._devices:
            return {}
        return {reason: count for reason, count in self.shares.dropped(self._devices[port]).items() if count}

    def dropped_of_all(self) -> dict[str, int]:
        """Return the frames of all ports that exceeded their limits, by reason."""
        return {} if self.shares is None else self.shares.dropped_of_all()

    def _on_dirty(self, dirty: set[Key]) -> None:
        ports = (self._view.get(Port, id) for kind, id in dirty if kind in _OF_PORTS) if self._devices else ()
        for id in {port.parent or port.id for port in ports if port is not None} & self._devices.keys():
            self._follow(id)

    def _follow(self, id: str) -> None:
        view, device = self._view, self._devices[id]
        port = view.get(Port, id)
        if self.shares is None or port is None or view.endpoint(id) is None:
            return
        senders = id, *view.members("subports", id)
        if any(view.members("steps of port", each) for each in senders):
            self.shares.release(device)
            return
        endpoints = (endpoint for endpoint in map(view.endpoint, senders) if endpoint is not None)
        prefixes = (prefix for endpoint in endpoints for prefix in _sources(endpoint))
        try:
            self.shares.bound(device, prefixes, port.project, is_running=id in self._running)
            self._faults.clear("budgets")
        except OSError as error:
            log.warning("the frames of a port have no bound", port=id, reason=str(error))
            text = f"port {port.name!r} has no limit for floods ({error}): restart the agent"
            self._faults.set("budgets", text, is_warning=True)
            self.shares.release(device)
        self._running.discard(id)


def _sources(endpoint: ResolvedEndpoint) -> Iterator[str]:
    """Yield the prefixes that port security lets a port send from."""
    if endpoint.security:
        yield from (*endpoint.ips, *(prefix for prefix, _ in endpoint.pairs), _LINK_LOCAL)
    else:
        yield _ANY_SOURCE
