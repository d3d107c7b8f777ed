"""The plane "evpn" alone: what follows from a GoBGP that restarts, from others' routes, and from RFC 4684."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs
from tests.support.daemons.local_gobgp import LocalGobgp, Session

from plait.lab.waiting import wait_until
from plait.reach.api import Announced, Away, InSync, ReachUnavailable
from plait.reach.evpn.codec import encode
from plait.reach.evpn.gobgp import Gobgp
from plait.reach.evpn.plane import EvpnReach
from plait.reach.evpn.routes import MacRoute, Segment
from plait.reach.evpn.segments import Segments
from plait.runtime.retry import Retry

from .bgp_speaker import Speaker
from .evpn_cluster import Leases, own_prefix, version
from .reach_clusters import endpoint

RACK = "192.0.2.9"
ELSEWHERE = "vtep-192.0.2.9"


class Pair:
    """Hosts "a" and "b", whose daemons ask each other for the routes that they want."""

    def __init__(self, folder: Path) -> None:
        addresses = {host: f"{own_prefix()}.{number}" for number, host in enumerate("ab", 201)}
        families = ("l2vpn-evpn", "rtc")
        self.daemons = {
            host: LocalGobgp(folder / host, address, {*addresses.values()} - {address}, families=families)
            for host, address in addresses.items()
        }
        self.leases = Leases(addresses)
        self._tasks: list[asyncio.Task[None]] = []

    def start(self) -> None:
        for daemon in self.daemons.values():
            daemon.start()
        Session(*self.daemons.values())

    def plane(self, host: str, *, is_alone: bool = True, **networks: Segment) -> EvpnReach:
        """With the networks "n" and "m", unless others are given."""
        segments = Segments()
        segments.set(networks or {"n": Segment(vni=5000), "m": Segment(vni=5001)})
        daemon = self.daemons[host]
        plane = EvpnReach(
            daemon.api,
            self.leases.hosts[host],
            segments,
            self.leases.living,
            is_alone=is_alone,
            on_gone=partial(self.leases.say_gone, host),
            retry=lambda: Retry(lambda low, high: 0.01),
        )
        self._tasks.append(asyncio.create_task(plane.run()))
        return plane

    async def lose(self, host: str) -> None:
        """End the daemon of `host`; returns when the other one has noticed."""
        self.daemons[host].stop()
        (other,) = self.daemons.keys() - {host}
        await asyncio.to_thread(
            wait_until, lambda: not self.daemons[other].established(), f"{other} has lost {host}"
        )

    async def find(self, host: str, *macs: str) -> None:
        """Start it again; return when both have a session, and it has the routes of `macs`."""
        self.daemons[host].start()
        routes = partial(self.daemons[host].run, "global", "rib", "-a", "evpn")
        await asyncio.to_thread(
            wait_until, lambda: all(mac in routes() for mac in macs), "the new daemon knows what its host has"
        )
        await asyncio.to_thread(Session, *self.daemons.values())

    async def stop(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for daemon in self.daemons.values():
            daemon.stop()


@pytest.fixture
async def apart(tmp_path: Path) -> AsyncIterator[Pair]:
    """Without a daemon that runs."""
    pair = Pair(tmp_path)
    yield pair
    await pair.stop()


@pytest.fixture
async def pair(apart: Pair) -> Pair:
    apart.start()
    return apart


async def test_a_host_is_sent_the_routes_of_its_networks_and_no_others(pair: Pair, listen) -> None:
    owner, other = pair.plane("a"), pair.plane("b")
    listener = listen(other, "n")
    await owner.announce(endpoint("p", "a"), endpoint("q", "a", network="m"))
    await listener.until_known(endpoint("p", "a"))
    assert {route.vni for route in other.table} == {5000}
    listener.interest.set(frozenset({"n", "m"}))
    await listener.until_known(endpoint("p", "a"), endpoint("q", "a", network="m"))


async def test_routes_survive_a_restart_of_the_daemon_and_are_announced_to_it_again(
    pair: Pair, listen
) -> None:
    owner, other = pair.plane("a"), pair.plane("b")
    listener = listen(other, "n")
    await owner.announce(endpoint("p", "a"))
    await other.announce(endpoint("q", "b"))
    await listener.until_known(endpoint("p", "a"), endpoint("q", "b"))
    received = len(listener.received)
    pair.daemons["b"].stop()
    with pytest.raises(ReachUnavailable, match="GoBGP at"):
        await other.neighbours()
    await other.announce(endpoint("r", "b"))
    pair.daemons["b"].start()
    await asyncio.to_thread(Session, *pair.daemons.values())
    both = listen(pair.plane("a"), "n")
    await both.until_known(endpoint("p", "a"), endpoint("q", "b"), endpoint("r", "b"))
    await listener.until_known(endpoint("p", "a"), endpoint("q", "b"), endpoint("r", "b"))
    assert len(listener.received) == received + 1


@pytest.mark.slow
async def test_routes_of_a_lost_daemon_stay_until_their_host_withdraws_them(pair: Pair, listen) -> None:
    owner, other = pair.plane("a"), pair.plane("b")
    listener = listen(other, "n")
    kept, gone = endpoint("p", "a"), endpoint("q", "a", ip="10.0.0.2")
    await owner.announce(kept, gone)
    await listener.until_known(kept, gone)
    received = len(listener.received)
    await pair.lose("a")
    await owner.withdraw(gone)
    await listener.until_known(kept)
    await pair.find("a", kept.mac)
    await owner.announce(gone)
    await listener.until_known(kept, gone)
    assert len(listener.received) == received + 2


async def test_beside_another_plane_nothing_is_remembered_that_this_one_knows_better(
    pair: Pair, listen
) -> None:
    listener = listen(pair.plane("b", is_alone=False), "n")
    await pair.plane("a").announce(endpoint("p", "a"))
    await listener.until_known(endpoint("p", "a"))
    await pair.lose("a")
    await listener.until_known()


async def test_a_host_that_returns_before_its_daemon_has_its_endpoints_at_once(pair: Pair, listen) -> None:
    """As after a partition, when GoBGP waits before it calls its neighbours."""
    listener = listen(pair.plane("b"), "n")
    await pair.plane("a").announce(endpoint("p", "a"))
    await listener.until_known(endpoint("p", "a"))
    await pair.lose("a")
    pair.leases.end("a")
    await listener.until_known()
    pair.leases.begin("a")
    await listener.until_known(endpoint("p", "a"))


@pytest.mark.slow
async def test_an_agent_that_starts_without_a_neighbour_of_its_daemon_does_not_take_that_for_all(
    pair: Pair, listen
) -> None:
    owner, endpoints = pair.plane("a"), (endpoint("p", "a"), endpoint("q", "b"))
    await owner.announce(endpoints[0])
    await pair.plane("b").announce(endpoints[1])
    await pair.lose("a")
    listener = listen(pair.plane("b"), "n")
    await listener.until(lambda seen: Away() in seen.received)
    await pair.find("a", endpoints[0].mac)
    await listener.until_in_sync("n")
    assert listener.received == [Announced(endpoints[1]), Away(), Announced(endpoints[0]), InSync("n")]


async def test_routes_that_nobody_could_use_are_refused_and_nothing_else_is_lost(pair: Pair, listen) -> None:
    plane = pair.plane("b")
    listener = listen(plane, "n")
    await plane.announce(endpoint("p", "b"))
    strange = Gobgp(pair.daemons["b"].api)
    await strange.open()
    routes = {
        "another VNI": (77, "65000:5000"),
        "an unknown target": (5000, "65000:1"),
        "good": (5000, "65000:5000"),
    }
    for number, (vni, target) in enumerate(routes.values()):
        route = MacRoute(
            rd=f"{RACK}:{number}",
            mac=f"02:bb:00:00:00:0{number}",
            vni=vni,
            vtep=RACK,
            targets=frozenset({target}),
        )
        assert await strange.send([encode(route, strange.wrapping)]) == []
    await strange.close()
    await listener.until(lambda seen: len(seen.known) == 2)
    assert {found.host for found in listener.known.values()} == {"b", ELSEWHERE}
    assert plane.refusals.count == 1
    unused = [row for row in await plane.routes() if row["network"] is None]
    assert [row["refused"] for row in unused] == [
        "it has VNI 77, the network of its route target 5000: use the same",
        None,
    ]


async def test_a_route_that_becomes_malformed_is_no_more(pair: Pair, listen) -> None:
    plane = pair.plane("b")
    listener = listen(plane, "n")
    route = MacRoute(
        rd=f"{RACK}:1", mac="02:bb:00:00:00:01", vni=5000, vtep=RACK, targets=frozenset({"65000:5000"})
    )
    rack = Gobgp(pair.daemons["b"].api)
    await rack.open()
    assert await rack.send([encode(route, rack.wrapping)]) == []
    await listener.until(lambda seen: len(seen.known) == 1)
    assert await rack.send([encode(replace(route, router_mac="01:00:5e:00:00:01"), rack.wrapping)]) == []
    await listener.until_known()
    assert plane.refusals.count == 1
    assert plane.refusals.text.startswith(f"malformed route {RACK}:1 02:bb:00:00:00:01 is refused")
    assert await rack.send([encode(route, rack.wrapping)]) == []
    await listener.until(lambda seen: len(seen.known) == 1)
    await rack.close()
    assert plane.refusals.text == ""


async def test_plane_takes_the_valid_routes_of_a_neighbour_that_also_sends_invalid_ones(
    apart: Pair, listen
) -> None:
    """GoBGP refuses malformed routes, and passes on unknown attributes; the plane refuses those."""
    own, speaking = apart.daemons["b"], apart.daemons["a"].address
    own.start()
    plane = apart.plane("b")
    listener = listen(plane, "n")
    await plane.announce(endpoint("p", "b"))
    with closing(Speaker(speaking, own.address, vni=5000)) as speaker, capture_logs() as logs:
        await asyncio.to_thread(wait_until, own.established, "the session is established")
        speaker.announce("02:bb:00:00:00:01")
        speaker.announce("02:bb:00:00:00:02", record=b"nonsense")
        if version() < (4,):  # GoBGP 4 ends the session instead, as RFC 7606 allows.
            speaker.announce("02:bb:00:00:00:03", missing=5)
        speaker.announce("02:bb:00:00:00:04")
        await listener.until(lambda seen: len(seen.known) == 4)
        speaker.announce("02:bb:00:00:00:02", record=b"more nonsense")
        speaker.announce("02:bb:00:00:00:06", vni=77)
        speaker.announce("02:bb:00:00:00:05")
        await listener.until(lambda seen: len(seen.known) == 5)
        (neighbour,) = await plane.neighbours()
        assert (neighbour["received"], neighbour["refused"]) == (5, 1)
    assert {found.mac[-1] for found in listener.known.values() if found.host == "a"} == set("1245")
    assert plane.refusals.count > 1
    assert [entry["event"] for entry in logs].count("record refused, skipping it") == 2


async def test_tenants_may_have_the_same_macs_and_addresses_even_on_one_host(pair: Pair, listen) -> None:
    planes = [pair.plane(host) for host in "ab"]
    twin = endpoint("p", "a")
    twins = twin, replace(twin, port="q", network="m")
    other = replace(twin, port="r", network="m", host="b", mac="02:00:00:00:00:09")
    listeners = [listen(plane, "n", "m") for plane in planes]
    await planes[0].announce(*twins)
    await planes[1].announce(other)
    for listener in listeners:
        await listener.until_known(*twins, other)
    await planes[0].withdraw(twins[0])
    for listener in listeners:
        await listener.until_known(twins[1], other)


async def test_a_network_takes_its_own_routes_and_those_with_one_of_its_import_targets(
    pair: Pair, listen
) -> None:
    one = pair.plane("a", n=Segment(vni=5000, imports=frozenset({"65001:2", "192.0.2.1:3"})))
    other = pair.plane("b", n=Segment(vni=5000, exports=frozenset({"192.0.2.1:3"})))
    listeners = [listen(plane, "n") for plane in (one, other)]
    await one.announce(endpoint("p", "a"))
    await other.announce(endpoint("q", "b"))
    for listener in listeners:
        await listener.until_known(endpoint("p", "a"), endpoint("q", "b"))


async def test_a_sticky_mac_stays_where_it_is(pair: Pair, listen) -> None:
    plane = pair.plane("b")
    listener = listen(plane, "n")
    await listener.until_in_sync("n")
    rack = Gobgp(pair.daemons["a"].api)
    await rack.open()
    own = endpoint("p", "b")
    route = MacRoute(
        rd=f"{RACK}:1", mac=own.mac, vni=5000, vtep=RACK, targets=frozenset({"65000:5000"}), is_sticky=True
    )
    assert await rack.send([encode(route, rack.wrapping)]) == []
    await listener.until(lambda seen: {each.host for each in seen.known.values()} == {ELSEWHERE})
    await plane.announce(own, endpoint("q", "b"))
    await listener.until(lambda seen: len(seen.known) == 2)
    assert {each.host for each in listener.known.values()} == {ELSEWHERE, "b"}
    await rack.send([encode(route, rack.wrapping, withdraw=True)])
    await listener.until_known(own, endpoint("q", "b"))
    await rack.close()
