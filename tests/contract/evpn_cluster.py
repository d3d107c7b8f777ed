"""Hosts that speak BGP, each by a GoBGP of its own, for the tests of planes."""

import asyncio
import atexit
import os
import shutil
import subprocess
import tempfile
from collections.abc import AsyncGenerator, Mapping
from functools import cache
from pathlib import Path

import pytest
from msgspec.structs import replace
from tests.support.daemons.local_gobgp import LocalGobgp, Session

from plait.lab.waiting import wait_until
from plait.model.entities import LiveHost
from plait.reach.evpn.plane import EvpnReach
from plait.reach.evpn.routes import Segment
from plait.reach.evpn.segments import Segments
from plait.reach.hosts import HostDown, HostEvent, HostsKnown, HostUp
from plait.runtime.retry import Retry

HOSTS = ("a", "b", "c", "d", "ghost")
NETWORKS = ("n", "m", "mine", "other", "foreign")
QUICK_SINCE = 3, 22
"""The version of GoBGP from which on many routes at once take it no longer than few, each."""


def own_prefix() -> str:
    """The first three bytes of loopback addresses that no other process of tests uses."""
    return f"127.{os.getpid() >> 8 & 127 | 128}.{os.getpid() & 255}"


@cache
def version() -> tuple[int, ...]:
    """Which GoBGP is tested with."""
    output = subprocess.run(["gobgpd", "--version"], capture_output=True, text=True, check=True).stdout
    return tuple(map(int, output.split()[-1].split(".")[:2]))


class Leases:
    """The living hosts, as the store would report them: all `hosts` at first."""

    def __init__(self, hosts: Mapping[str, str]) -> None:
        self.hosts = {name: LiveHost(name=name, vtep=vtep) for name, vtep in hosts.items()}
        self._alive = dict(self.hosts)
        self._is_changed = asyncio.Event()

    def begin(self, host: str) -> None:
        self._set(self._alive | {host: self.hosts[host]})

    def end(self, host: str) -> None:
        self._set({name: record for name, record in self._alive.items() if name != host})

    def say_gone(self, host: str, gone: tuple[str, ...]) -> None:
        self._set(self._alive | {host: replace(self.hosts[host], gone=gone)})

    async def living(self) -> AsyncGenerator[HostEvent, None]:
        """See `Living` (reach/hosts.py)."""
        reported: dict[str, LiveHost] = {}
        while True:
            changed, alive = self._is_changed, self._alive
            for host, record in alive.items():
                if reported.get(host) != record:
                    yield HostUp(record)
            for host in reported.keys() - alive.keys():
                yield HostDown(host)
            if not reported:
                yield HostsKnown()
            reported = alive
            await changed.wait()

    def _set(self, hosts: dict[str, LiveHost]) -> None:
        self._alive = hosts
        changed, self._is_changed = self._is_changed, asyncio.Event()
        changed.set()


class Fabric:
    """A GoBGP for each host and one in the middle that passes on; they last as long as the tests' process."""

    def __init__(self) -> None:
        folder = Path(tempfile.mkdtemp(prefix="plait-bgp-"))
        atexit.register(shutil.rmtree, folder, ignore_errors=True)
        ours = own_prefix()
        middle = f"{ours}.100"
        addresses = {name: f"{ours}.{number}" for number, name in enumerate(HOSTS, 1)}
        self.middle = LocalGobgp(folder / "middle", middle, addresses.values(), reflects=True)
        self.daemons = {
            name: LocalGobgp(folder / name, address, [middle]) for name, address in addresses.items()
        }
        self._sessions: dict[str, Session] = {}
        for daemon in (self.middle, *self.daemons.values()):
            daemon.start()

    def connect(self, host: str, *, is_connected: bool) -> None:
        """Whether others hear of the host."""
        if is_connected and host not in self._sessions:
            self._sessions[host] = Session(self.daemons[host], self.middle)
        elif not is_connected and host in self._sessions:
            self._sessions.pop(host).cut()

    def settle(self) -> None:
        """All who are connected have the same routes."""
        connected = [self.daemons[host] for host in self._sessions]

        def tables() -> set[str]:
            return {daemon.run("global", "rib", "summary", "-a", "evpn") for daemon in connected}

        wait_until(lambda: len(tables()) == 1, "routes have arrived")

    def clean(self) -> None:
        """No route is left anywhere."""
        for daemon in self.daemons.values():
            daemon.run("global", "rib", "del", "all", "-a", "evpn")
        for daemon in (self.middle, *self.daemons.values()):
            wait_until(
                lambda daemon=daemon: "type:" not in daemon.run("global", "rib", "-a", "evpn"), "no routes"
            )


fabric = cache(Fabric)


class EvpnCluster:
    """A host is dead when its GoBGP has lost its neighbour, and its lease is over."""

    def __init__(self, folder: Path, *, is_alone: bool = True) -> None:
        # With 5,000 GoBGP 3.10 is busy for half a minute, and with 10,000 for minutes.
        self.many = 10_000 if version() >= QUICK_SINCE else 1000
        self._is_alone = is_alone
        self._fabric = fabric()
        self._running: dict[str, asyncio.Task[None]] = {}
        self._leases = Leases({host: self._fabric.daemons[host].address for host in HOSTS})
        for host in HOSTS:
            self._fabric.connect(host, is_connected=host != "ghost")

    def plane(self, host: str) -> EvpnReach:
        if (before := self._running.pop(host, None)) is not None:
            before.cancel()
        segments = Segments()
        segments.set({name: Segment(vni=5000 + number) for number, name in enumerate(NETWORKS)})
        plane = EvpnReach(
            self._fabric.daemons[host].api,
            self._leases.hosts[host],
            segments,
            self._leases.living,
            is_alone=self._is_alone,
            retry=lambda: Retry(lambda low, high: 0.0),
        )
        self._running[host] = asyncio.create_task(self._run(plane))
        return plane

    async def begin(self, host: str) -> None:
        self._leases.begin(host)
        await asyncio.to_thread(self._fabric.connect, host, is_connected=True)

    async def die(self, host: str) -> None:
        await asyncio.to_thread(self._fabric.connect, host, is_connected=False)
        self._leases.end(host)

    def cost(self, host: str) -> int:
        pytest.skip("neighbours tell all routes unless both speak RFC 4684: see test_reach_evpn.py")

    async def close(self) -> None:
        for task in self._running.values():
            task.cancel()
        await asyncio.gather(*self._running.values(), return_exceptions=True)
        await asyncio.to_thread(self._fabric.clean)

    async def _run(self, plane: EvpnReach) -> None:
        """Run the plane once earlier routes have arrived at its GoBGP."""
        await asyncio.to_thread(self._fabric.settle)
        await plane.run()
