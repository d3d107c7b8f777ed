"""The hosts' records of their endpoints, and the winner for each port. Pure; every plane uses it.

Rule 1: the record of a port with the highest `sequence` wins, at equal sequence the greater host name.
Rule 2: only records of live hosts count; those of a dead host are kept, for its return.
Rule 3: an event is yielded only when the winning record of a port changes.
Rule 4: the records of confined hosts get port ids of their own, so that they displace no other record. The
listener judges them (`agent/feeds/confined.py`).

The carrier keeps the order of one host's records of one port: the last one given here counts.
"""

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from plait.model.entities import Endpoint
from plait.reach.api import Announced, Withdrawn

PortEvent = Announced | Withdrawn


APART = "@"
"""The beginning of the ids of rule 4, which no port has."""


def apart(network: str, port: str, host: str) -> str:
    """Return the id under which planes report a confined host's record of a port."""
    return f"{APART}{host}/{network}/{port}"


def port_of(id: str) -> str:
    """Return the port's own id, also for a result of `apart`."""
    return id.split("/", 2)[-1] if id.startswith(APART) else id


def rank_of(endpoint: Endpoint) -> tuple[int, str]:
    """Return the rank of a record among those of its port."""
    return endpoint.sequence, endpoint.host


def outranks(one: Endpoint, other: Endpoint) -> bool:
    """Whether `one` wins over `other`, if both hosts are alive."""
    return rank_of(one) > rank_of(other)


class Records:
    """All records of some networks, and which hosts are alive.

    Every method that changes something returns the resulting events, which the caller has to pass on.
    """

    def __init__(self, confined: frozenset[str] = frozenset()) -> None:
        self._confined = confined
        self._claims: dict[str, dict[str, tuple[Endpoint, ...]]] = {}
        self._places: dict[str, dict[str, set[str]]] = {}
        self._alive: set[str] = set()

    def __len__(self) -> int:
        """Return the number of records, of live and of dead hosts."""
        return sum(len(ports) for networks in self._places.values() for ports in networks.values())

    def winner(self, network: str, port: str) -> Endpoint | None:
        """Return the port's winning record; None if no live host has one."""
        for claim in self._claims.get(network, {}).get(port, ()):
            if claim.host in self._alive:
                return claim
        return None

    def winners(self, network: str) -> Iterator[Endpoint]:
        """Yield every endpoint of `network` that is on a live host."""
        for port in self._claims.get(network, ()):
            if (endpoint := self.winner(network, port)) is not None:
                yield endpoint

    def put(self, endpoint: Endpoint) -> list[PortEvent]:
        """Replace the record of the port by `endpoint.host`."""
        if endpoint.host in self._confined:
            endpoint = replace(endpoint, port=apart(endpoint.network, endpoint.port, endpoint.host))
        network, port, host = endpoint.network, endpoint.port, endpoint.host
        ports = self._claims.setdefault(network, {})
        self._places.setdefault(host, {}).setdefault(network, set()).add(port)
        if port not in ports:
            ports[port] = (endpoint,)
            return [Announced(endpoint)] if host in self._alive else []
        before = self.winner(network, port)
        others = [claim for claim in ports[port] if claim.host != host]
        rank = sum(outranks(other, endpoint) for other in others)
        ports[port] = (*others[:rank], endpoint, *others[rank:])
        return self._difference(network, port, before)

    def remove(self, network: str, port: str, host: str) -> list[PortEvent]:
        """Remove the record of the port by `host`, if there is one."""
        port = apart(network, port, host) if host in self._confined else port
        if port not in self._places.get(host, {}).get(network, ()):
            return []
        before = self.winner(network, port)
        ports = self._claims[network]
        remaining = tuple(claim for claim in ports[port] if claim.host != host)
        if remaining:
            ports[port] = remaining
        else:
            del ports[port]
        if not ports:
            del self._claims[network]
        self._leave(host, network, port)
        return self._difference(network, port, before)

    def set_apart(self, confined: frozenset[str]) -> list[PortEvent]:
        """Replace the hosts of rule 4."""
        moved = [
            replace(claim, port=port_of(port)) if host in self._confined else claim
            for host in sorted(confined ^ self._confined)
            for network, port, _ in self._contested(host)
            for claim in self._claims[network][port]
            if claim.host == host
        ]
        events = [event for claim in moved for event in self.remove(claim.network, claim.port, claim.host)]
        self._confined = confined
        return events + [event for claim in moved for event in self.put(claim)]

    def host_up(self, host: str) -> list[PortEvent]:
        """Count the host's records again, because it is alive."""
        if host in self._alive:
            return []
        before = list(self._contested(host))
        self._alive.add(host)
        return self._differences(before)

    def host_down(self, host: str) -> list[PortEvent]:
        """Ignore the host's records, because it is dead, but keep them."""
        if host not in self._alive:
            return []
        before = list(self._contested(host))
        self._alive.discard(host)
        return self._differences(before)

    def forget(self, network: str) -> None:
        """Drop the records of a network that is not followed any more; no events."""
        for port, claims in self._claims.pop(network, {}).items():
            for claim in claims:
                self._leave(claim.host, network, port)

    def _leave(self, host: str, network: str, port: str) -> None:
        networks = self._places[host]
        networks[network].discard(port)
        if not networks[network]:
            del networks[network]
        if not networks:
            del self._places[host]

    def _contested(self, host: str) -> Iterator[tuple[str, str, Endpoint | None]]:
        """Yield every port that the host has a record of, with the port's present winner."""
        for network, ports in self._places.get(host, {}).items():
            for port in sorted(ports):
                yield network, port, self.winner(network, port)

    def _differences(self, before: Iterable[tuple[str, str, Endpoint | None]]) -> list[PortEvent]:
        return [event for network, port, had in before for event in self._difference(network, port, had)]

    def _difference(self, network: str, port: str, before: Endpoint | None) -> list[PortEvent]:
        after = self.winner(network, port)
        if after == before:
            return []
        return [Withdrawn(network, port) if after is None else Announced(after)]
