"""The faults of a host's BGP sessions follow its declared neighbours at once. GoBGP is not run."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs

from plait.agent.engine import Engine
from plait.features.border import faults, speaker
from plait.features.border.agent import HostBorder
from plait.features.border.daemon import AddressMissing
from plait.features.border.imports import Imports, Refusal, Scope, Underlay
from plait.features.border.model import BgpNeighbour
from plait.features.border.options import BorderOptions
from plait.model.entities import Network
from plait.model.routing.border import ForeignVtep
from plait.model.underlay.mesh import Encryption
from plait.model.view.records import Change
from plait.reach.evpn.codec import EVPN, Provenance, decode_received, encode
from plait.reach.evpn.gobgp_pb import gobgp_pb2 as pb
from plait.reach.evpn.routes import MacRoute, Segment
from plait.reach.evpn.wrapping import InAny

FIRST = BgpNeighbour(address="192.0.2.12", asn=65000, local_asn=65000)
SECOND = replace(FIRST, address="192.0.2.15")


class Host:
    """A border whose GoBGP has sessions with `established`, and whose periodic check runs only on demand."""

    def __init__(self, folder: Path) -> None:
        self.engine = Engine("h1")
        self.established = {FIRST.address}
        self.ticks: asyncio.Queue[None] = asyncio.Queue()
        config = Mock(socket=folder / "agent.sock", encryption=Encryption.OFF, of=lambda _: BorderOptions())
        vtep = Mock(outside="192.0.2.11")
        self.border = HostBorder(Mock(engine=self.engine, config=config, vtep=vtep, planes=Mock(evpn=None)))

    async def declare(self, neighbour: BgpNeighbour) -> set[str]:
        self.engine.change([Change(BgpNeighbour, neighbour.id, neighbour)])
        return await self.reported()

    async def check(self) -> set[str]:
        self.ticks.put_nowait(None)
        return await self.reported()

    async def reported(self) -> set[str]:
        for _ in range(20):
            await asyncio.sleep(0)
        texts = " ".join(problem.text for problem in self.engine.faults.reported)
        return {each.address for each in (FIRST, SECOND) if each.address in texts}


@pytest.fixture
async def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Host]:
    host = Host(tmp_path)
    session = Mock(established=AsyncMock(side_effect=lambda: set(host.established)), has_table=False)
    session.follow = lambda on_change: asyncio.Event().wait()
    monkeypatch.setattr(speaker, "Session", Mock(return_value=session))
    monkeypatch.setattr(speaker, "Gobgp", Mock(return_value=AsyncMock()))
    monkeypatch.setattr(speaker, "to_its_end", AsyncMock())
    monkeypatch.setattr(speaker, "next_tick", lambda period_s: host.ticks.get())
    monkeypatch.setattr(speaker.Speaker, "_follow_networks", lambda _: asyncio.Event().wait())
    await host.declare(FIRST)
    host.engine.open_gate()
    running = asyncio.create_task(host.border.run())
    assert await host.reported() == set()
    yield host
    assert not running.done()
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)


async def test_a_further_neighbour_is_reported_at_once_and_until_it_has_a_session(host: Host) -> None:
    assert await host.declare(SECOND) == await host.check() == await host.check() == {SECOND.address}
    host.established.add(SECOND.address)
    assert await host.check() == set()


async def test_the_session_of_a_replaced_as_does_not_count(host: Host) -> None:
    assert await host.declare(replace(FIRST, asn=65001)) == await host.check() == {FIRST.address}
    assert await host.check() == set()


async def test_a_neighbour_s_new_list_of_hosts_raises_no_alarm(host: Host) -> None:
    assert await host.declare(replace(FIRST, hosts=("h1",))) == await host.check() == set()


async def test_each_change_of_a_session_is_logged_once(host: Host) -> None:
    with capture_logs() as logs:
        for established in (set(), set(), {FIRST.address}, {FIRST.address}):
            host.established = established
            await host.check()
    events = [entry["event"] for entry in logs if "neighbor" in entry]
    assert events == ["BGP session is down", "BGP session is up"]


async def test_a_missing_address_shows_once_and_until_the_sessions_are_checked(
    host: Host, monkeypatch
) -> None:
    monkeypatch.setattr(speaker, "to_its_end", AsyncMock(side_effect=AddressMissing("no device has it")))
    host.engine.faults.set("port", fault := faults.ADDRESS_MISSING(address="192.0.2.11"))
    await host.check()
    assert [problem.text for problem in host.engine.faults.reported] == [fault.text]
    host.engine.faults.clear("port")
    assert host.engine.faults.reported, "the address is back, but GoBGP does not run yet"


async def test_a_refused_route_is_accepted_from_none_of_its_neighbours(host: Host) -> None:
    def route(number: int, vni: int, target: str) -> MacRoute:
        mac, targets = f"02:aa:00:00:00:0{number}", frozenset({target})
        return MacRoute(rd="192.0.2.50:1", vni=vni, vtep="192.0.2.50", targets=targets, mac=mac, ip="")

    used, other_vni, other_target = route(1, 100, "1:100"), route(2, 7, "1:100"), route(3, 100, "1:7")
    sent = [used, other_vni, other_target, route(4, 7, "1:7")]  # The last is another network's.
    targets = frozenset({"1:100"})
    scope = Scope({"web": Segment(vni=100, imports=targets, named=targets)}, {}, Underlay("192.0.2.11"))
    peers = [pb.Peer(conf={"neighbor_address": neighbour.address}) for neighbour in (FIRST, SECOND)]
    for peer in peers:
        peer.afi_safis.add(state={"family": EVPN, "received": 4, "accepted": 4})
    running = host.border._running_speaker()
    running._imports = Imports(scope, [used, other_vni])
    running._imports.take_changes(is_complete=True)

    async def sent_by(neighbour: str) -> AsyncIterator[tuple[MacRoute, Provenance]]:
        for one in sent:
            yield one, Provenance()

    running._session = Mock(
        gobgp=Mock(neighbours=AsyncMock(return_value=peers)),
        sent_by=sent_by,
        table={route.key: route for route in (used, other_vni)},
        senders={other_vni.key: FIRST.address},
    )
    assert [(row["accepted"], row["refused"]) for row in await running.neighbour_rows()] == [(2, 2)] * 2


async def test_a_route_with_an_invalid_next_hop_is_listed_with_that_reason(host: Host) -> None:
    route = MacRoute(
        rd="1:1", vni=100, vtep="224.0.0.5", targets=frozenset({"1:100"}), mac="02:aa:00:00:00:01"
    )

    async def sent_by(neighbour: str) -> AsyncIterator[object]:
        yield decode_received(encode(route, InAny()), InAny())

    running, gobgp = host.border._running_speaker(), Mock(neighbours=AsyncMock(return_value=[pb.Peer()]))
    running._session = Mock(gobgp=gobgp, sent_by=sent_by, table={})
    rows = [(row["mac"], row["refused"]) for row in await running.route_rows()]
    assert rows == [(route.mac, "224.0.0.5 is not a unicast address")]


@pytest.mark.parametrize(
    ("is_upgraded", "is_connected", "reported"),
    [(False, False, ["old"]), (True, False, ["old", "relayed", "other"]), (True, True, ["old", "relayed"])],
)
async def test_new_refusals_wait_for_the_upgrade_and_spare_a_network_of_the_same_vni(
    host: Host, monkeypatch, is_upgraded: bool, is_connected: bool, reported: list[str]
) -> None:
    monkeypatch.setattr(speaker, "all_upgraded", lambda hosts: is_upgraded)
    running, web = host.border._running_speaker(), Segment(vni=100, exports=frozenset({"1:100"})).completed(1)
    running._names = {"web": Network(id="web", name="web", vni=100)}
    running._imports = Imports(Scope({"web": web}, {}, Underlay("192.0.2.11")), ())
    running._imports.refusals.update([Refusal("web", "1", "old"), Refusal("web", "2", "relayed", remedy="x")])
    running._rejected.refusals = {Refusal("web", "3", "its route target is other")}
    rack = ForeignVtep("web", "192.0.2.50")
    host.engine.change([Change(ForeignVtep, rack.id, rack)] * is_connected)
    texts = " ".join(fault.text for fault in running._unused_routes())
    assert [reason for reason in ("old", "relayed", "other") if f" {reason}" in texts] == reported
