"""Endpoints that have their addresses, but neither a link nor a port before Docker's `Join`.

Docker holds a network's lock across `RequestAddress` and `CreateEndpoint`, so the containers of a network
wait for each other there. A promise needs no thread and no commit. Source: moby, libnetwork/network.go.

Rule 1: a promise is in the replica's file, so the next agent keeps it, but not after a reboot.
Rule 2: it ends with its Docker network. Docker's calls and `containers/leftovers.py` end all others.
"""

from collections.abc import Collection
from functools import cache
from pathlib import Path

import msgspec

from plait.agent.replica.own_ports import OwnPorts
from plait.model.entities import FixedAddress
from plait.store import keys

_TOPIC = "promised endpoints"


@cache
def _boot_id() -> str:
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()


class Promise(msgspec.Struct, frozen=True, kw_only=True):
    """An endpoint in the Docker network `docker` (an id). `serial` differs from that of any other promise.

    `endpoint` (its short id), `groups` (ids) and `interface_name` are known from `CreateEndpoint` on.
    """

    serial: str
    docker: str
    network: str
    mac: str
    addresses: tuple[FixedAddress, ...]
    endpoint: str = ""
    groups: tuple[str, ...] = ()
    interface_name: str = ""
    boot: str = msgspec.field(default_factory=lambda: _boot_id())

    @property
    def ips(self) -> tuple[str, ...]:
        return tuple(fixed.address for fixed in self.addresses)


class Promises:
    """`by_key`: the open promises, by the keys of their attachments."""

    def __init__(self, own: OwnPorts) -> None:
        self._own = own
        self._records = own.records
        self.by_key: dict[str, Promise] = {}
        for key, promise in self._records.notes(_TOPIC, Promise).items():
            # An agent may end between the creation of a port and the end of its promise.
            claims = (keys.address(fixed.subnet, fixed.address) for fixed in promise.addresses)
            if promise.boot == _boot_id() and not any(claim in self._records.items for claim in claims):
                self.by_key[key] = promise
                own.addresses.promise(promise.addresses, promise.mac)
            else:
                self._records.note(_TOPIC, key, None)

    def put(self, key: str, promise: Promise) -> None:
        """Save a promise whose addresses `OwnPorts.promise` has returned."""
        self.by_key[key] = promise
        self._records.note(_TOPIC, key, promise)

    def end(self, key: str) -> None:
        """End a promise, if there is one. Its addresses are free again, unless a port has them."""
        if (promise := self.by_key.pop(key, None)) is not None:
            self._records.note(_TOPIC, key, None)
            self._own.end_promise(promise.addresses)

    def key_with(self, wanted: FixedAddress) -> str | None:
        """Return the key of the promise that has an address."""
        return next((key for key, promise in self.by_key.items() if wanted in promise.addresses), None)

    def without_network(self, changed: Collection[str]) -> list[str]:
        """Return the keys of the promises whose Docker networks a change of the records has removed."""
        records = self._records
        return [
            key
            for key, promise in self.by_key.items()
            if (docker := keys.docker(records.host, promise.docker)) in changed
            and docker not in records.items
        ]
