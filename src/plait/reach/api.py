"""The contract of a reach plane: it carries (network, MAC, IPs) -> host from the owner to interested hosts.

Rule 1: the owner of an endpoint is the only writer of its record.
Rule 2: two owners of one port: the higher `sequence` wins, at equal sequence the host with the greater name.
Rule 3: a host that is declared dead has its endpoints withdrawn; one that returns has them back.
Rule 4: `InSync` follows the last endpoint that existed at the time of asking; listeners delete nothing before
it.
"""

import asyncio
from collections.abc import AsyncGenerator, Iterable
from typing import Protocol

import msgspec

from plait.model.entities import Endpoint, LiveHost

Place = tuple[str, str]
"""(network, port)"""

FOREIGN_HOST, FOREIGN_PORT = "vtep-", "mac-"
"""The prefixes of the names of hosts and ports that only EVPN knows."""


def is_foreign(endpoint: Endpoint) -> bool:
    """Whether the endpoint is foreign: no host of this cluster has a record of it."""
    return endpoint.port.startswith(FOREIGN_PORT)


def members_among(hosts: Iterable[LiveHost]) -> list[LiveHost]:
    """Return the hosts of this cluster, without foreign VTEPs."""
    return [host for host in hosts if not host.name.startswith(FOREIGN_HOST)]


def all_upgraded(hosts: Iterable[LiveHost]) -> bool:
    """Whether each host of this cluster `is_upgraded`."""
    return all(host.is_upgraded for host in members_among(hosts))


class Announced(msgspec.Struct, frozen=True, gc=False):
    """`endpoint` is now on `endpoint.host`; replaces earlier events of this port."""

    endpoint: Endpoint


class Withdrawn(msgspec.Struct, frozen=True, gc=False):
    """The port has no known location."""

    network: str
    port: str


class InSync(msgspec.Struct, frozen=True, gc=False):
    """All known endpoints of `network` have been announced."""

    network: str


class Left(msgspec.Struct, frozen=True, gc=False):
    """`network` is not followed any more: its earlier events are void.

    If it is followed again, all its endpoints are announced again.
    """

    network: str


class Away(msgspec.Struct, frozen=True, gc=False):
    """A carrier is unavailable. Don't wait for networks that are not in sync yet: they will be late.

    Endpoints that were announced before stay.
    """


class Outage(msgspec.Struct, frozen=True, gc=False):
    """A plane among several has lost its carrier, or has it again."""

    is_over: bool = False


class Covered(msgspec.Struct, frozen=True, gc=False):
    """All endpoints of `hosts` in `network` have been announced, at first hand; replaces the last such event.

    Any other record of these hosts is outdated, be it in another plane or in a state cache.
    """

    network: str
    hosts: frozenset[str]


ReachEvent = Announced | Withdrawn | InSync | Left | Away | Outage | Covered


class Interest:
    """The networks whose endpoints a host needs; written by the agent, followed by planes."""

    def __init__(self) -> None:
        self._networks: frozenset[str] = frozenset()
        self._changed = asyncio.Event()
        self.confined: frozenset[str] = frozenset()
        """The hosts whose records displace no others (`records.py`). Planes read it when `events` begins."""

    @property
    def networks(self) -> frozenset[str]:
        """Ids, as last set."""
        return self._networks

    def set(self, networks: frozenset[str]) -> None:
        """Replace the networks."""
        if networks != self._networks:
            self._networks = networks
            changed, self._changed = self._changed, asyncio.Event()
            changed.set()

    async def changes(self) -> AsyncGenerator[frozenset[str], None]:
        """Yield the networks, now and after every change; skips changes that were reverted meanwhile."""
        seen = self._networks
        while True:
            yield seen
            while self._networks == seen:
                await self._changed.wait()
            seen = self._networks


class Reach(Protocol):
    """A plane, as one host sees it. `opening.py` opens those that are configured.

    `announce`, `withdraw` and `own_records` raise `ReachUnavailable` when the carrier is unavailable: the
    caller tries again. An announced endpoint stays until it is withdrawn: if the carrier loses it, the plane
    announces it again by itself.
    """

    async def run(self) -> None:
        """Run the plane's background work for ever; a plane that has none returns at once."""
        ...

    async def announce(self, *endpoints: Endpoint) -> None:
        """Announce that these endpoints are on this host. Announcing one again costs nothing."""
        ...

    async def withdraw(self, *endpoints: Endpoint) -> None:
        """Withdraw endpoints that are no longer on this host; other hosts' records stay."""
        ...

    async def own_records(self) -> dict[Place, Endpoint]:
        """Return all endpoints announced by this host, including those of earlier runs of its agent.

        A record that can't be read, or that differs between carriers, is returned as an `unlike` endpoint.
        """
        ...

    def events(self, interest: Interest) -> AsyncGenerator[ReachEvent, None]:
        """Yield the known endpoints in the networks of `interest`, then every change.

        Close it by `contextlib.aclosing`. When a network leaves `interest`, one `Left` follows, and no other
        event of the network. Listeners should rely on this event, not on `interest`: so they stay right
        however often a network leaves and returns. A plane reconnects to its carrier by itself if it can.
        Meanwhile all endpoints stay, and afterwards it yields only differences. Raises `ReachUnavailable`
        when it can't go on: call again then.
        """
        ...


def require_own(host: str, endpoints: Iterable[Endpoint]) -> list[Endpoint]:
    """Return `endpoints` if all of them are on `host`; else raise ValueError."""
    own = list(endpoints)
    for endpoint in own:
        if endpoint.host != host:
            raise ValueError(f"port {endpoint.port!r} lives on {endpoint.host!r}, not on {host!r}")
    return own


def unlike(place: Place, host: str) -> Endpoint:
    """Return an endpoint that differs from every real one, so that the caller corrects or withdraws it."""
    network, port = place
    return Endpoint(network=network, port=port, mac="02:00:00:00:00:00", host=host, sequence=-1)


class ReachUnavailable(Exception):
    """The plane has no connection to its carrier; the message names it."""
