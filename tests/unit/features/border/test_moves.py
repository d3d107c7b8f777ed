"""An address that moves between clusters: its announcements, its former owner, and the alarm."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from msgspec.structs import replace
from tests.trace.scenes.routed_scene import A, M, Routed, records
from tests.trace.scenes.scene import ME, known
from tests.trace.test_border import INSIDE, OPEN, PORT, SHARED, TARGETS, put, view_with

from plait.agent.engine import Engine
from plait.agent.evpn_segments import network_segments
from plait.features.border import faults
from plait.features.border.announcements import BorderAnnouncements
from plait.features.border.exports import own_routes
from plait.features.border.model import HOLD_S
from plait.features.border.moves import BOOT_S, MOVE_S, LastingDuplicates, given_up, returned_macs
from plait.features.border.reports import full_reports, reports
from plait.model.codec import decode
from plait.model.entities import AddressPair, Network, Port
from plait.model.routing.border import BorderReport, ForeignMac, ForeignVtep
from plait.model.routing.route_targets import ANNOUNCES_ALL, RETURNED, private_target
from plait.model.view.records import Attachment, Change, Claim, LearnedAddresses
from plait.reach.evpn.routes import Distinguishers, MacRoute
from plait.wire.announcement import Announcement, decode_announcement
from plait.wire.openflow.actions import output

OTHER, VIP = "192.0.2.60", "10.1.0.77"
OF_CLUSTER = (*TARGETS, private_target("theirs"))
MOVER = Routed("mover", "web", 30, ofport=6)
THEIRS = ForeignMac("web", "02:bb:00:00:00:01", OTHER, (MOVER.ip,), OF_CLUSTER)
REMOVED = (Change(Attachment, MOVER.name, None), Change(Port, MOVER.name, None))
TO_NEIGHBOURS = output(A.ofport) + output(M.ofport)


class Host:
    """An engine with the border's announcements."""

    def __init__(self) -> None:
        self.engine = Engine(ME)
        vtep = ForeignVtep("web", OTHER, floods=True, targets=(*OF_CLUSTER, ANNOUNCES_ALL))
        self.engine.change([*records(), *INSIDE, *OPEN, *SHARED, *put(vtep)])
        self.part = BorderAnnouncements(self.engine, self._send)
        self._sent: list[tuple[Announcement, bytes]] = []

    async def _send(self, frame: bytes, actions: bytes) -> None:
        self._sent.append((decode_announcement(frame), actions))

    async def after(self, *changes: Change) -> list[tuple[str, bytes]]:
        """Return the MAC and the actions of each announcement that follows."""
        self._sent.clear()
        self.engine.change(changes)
        for _ in range(10):
            await asyncio.sleep(0)
        return [(sent.mac, actions) for sent, actions in self._sent]


@pytest.fixture
async def host() -> AsyncIterator[Host]:
    host = Host()
    running = asyncio.create_task(host.part.run())
    yield host
    running.cancel()


@pytest.mark.parametrize("is_withdrawn", [True, False])
async def test_the_new_host_announces_a_moved_address_to_its_endpoints(
    host: Host, is_withdrawn: bool
) -> None:
    assert await host.after(*put(THEIRS)) == []
    assert await host.after(*[Change(ForeignMac, THEIRS.id, None)] * is_withdrawn) == []
    assert await host.after(*known(MOVER)) == [(MOVER.mac, TO_NEIGHBOURS)]


async def test_the_former_host_announces_an_address_whose_new_route_came_first(host: Host) -> None:
    assert await host.after(*known(MOVER)) == []
    await host.after(*put(THEIRS))
    assert await host.after(*REMOVED) == [(THEIRS.mac, TO_NEIGHBOURS)]


async def test_the_former_host_announces_an_address_whose_new_route_comes_later(host: Host) -> None:
    assert await host.after(*known(MOVER)) == await host.after(*REMOVED) == []
    assert [mac for mac, _ in await host.after(*put(THEIRS))] == [THEIRS.mac]


async def test_a_third_host_announces_the_new_owner_beside_a_dead_host_s_route(host: Host) -> None:
    newer = replace(THEIRS, mac="02:bb:00:00:00:02", vtep="192.0.2.61", sequence=1)
    await host.after(*put(THEIRS))
    assert [mac for mac, _ in await host.after(*put(newer))] == [newer.mac]
    assert await host.after(Change(ForeignMac, THEIRS.id, None)) == []


@pytest.mark.parametrize(("targets", "crosses"), [(OF_CLUSTER, True), (TARGETS, False)])
async def test_an_announcement_crosses_unless_a_rack_has_the_address(host: Host, targets, crosses) -> None:
    await host.after(*known(MOVER), *put(replace(THEIRS, targets=targets)))
    host.part.announce(100, {MOVER.ip})
    assert any(output(PORT) in actions for _, actions in await host.after()) is crosses


@pytest.mark.parametrize(
    ("own", "theirs", "targets", "is_lost"),
    [
        (0, 1, OF_CLUSTER, True),
        (2, 1, OF_CLUSTER, False),
        (None, 1, OF_CLUSTER, False),
        (0, 1, TARGETS, False),
    ],
)
def test_a_virtual_or_learned_address_goes_to_the_cluster_that_announced_it_last(
    own: int | None, theirs: int, targets: tuple[str, ...], is_lost: bool
) -> None:
    view, learned = view_with(*OPEN, *SHARED), "10.1.0.78"
    ports = (
        replace(view.get(Port, "a"), address_pairs=(AddressPair(f"{VIP}/32"),)),
        replace(view.get(Port, "m"), has_unknown_addresses=True),
    )
    held = (
        Change(Claim, "a", Claim("a", (VIP,))),
        Change(LearnedAddresses, "m", LearnedAddresses("m", ((learned, M.mac),))),
    )
    rival = replace(THEIRS, ips=(A.ip, VIP, learned), targets=targets, sequence=theirs)
    view.apply([*put(*ports, rival), *held])
    removals = [replace(change, value=None) for change in held]
    assert [*given_up(view, lambda mac, address: own)] == (removals if is_lost else [])


def test_a_duplicate_is_reported_once_it_has_outlasted_a_dead_host_s_routes() -> None:
    found = [*faults.duplicates(view_with(*OPEN, *SHARED, *known(MOVER), *put(THEIRS)))]
    duplicates = LastingDuplicates()
    assert (
        duplicates.filter([], 0) == duplicates.filter(found, 1) == duplicates.filter(found, 1 + HOLD_S) == []
    )
    assert duplicates.deadline == 1 + MOVE_S
    assert duplicates.filter(found, 1 + MOVE_S) == found != []
    assert duplicates.deadline is None
    assert duplicates.filter([], 100) == duplicates.filter(found, 101) == []
    assert LastingDuplicates().filter(found, 0) == found, "a restart hides none"


@pytest.mark.parametrize("mac", ["02:aa:00:00:00:01", "02:cc:00:00:00:01"])
@pytest.mark.parametrize("sequence", [0, 1])
async def test_a_third_host_stays_with_the_replacement_of_a_returned_port(host: Host, mac, sequence) -> None:
    returned = replace(THEIRS, mac=mac, vtep="192.0.2.61", targets=(*OF_CLUSTER, RETURNED), sequence=sequence)
    await host.after(*put(THEIRS))
    assert [mac for mac, _ in await host.after(*put(returned))] == [THEIRS.mac]
    assert [mac for mac, _ in await host.after(Change(ForeignMac, THEIRS.id, None))] == [returned.mac]


@pytest.mark.parametrize(
    ("marked", "uptime_s", "is_complete", "has_rival", "expected"),
    [
        (None, 20, False, False, (True, 0)),
        (None, 20, True, True, (True, 0)),
        (True, BOOT_S, True, True, (True, 0)),
        (True, 20, True, False, (False, 0)),
        (None, BOOT_S, True, True, (False, 1)),
        (False, 20, True, True, (False, 1)),
    ],
)
def test_a_port_that_comes_with_the_boot_outranks_nothing(
    marked, uptime_s, is_complete, has_rival, expected
) -> None:
    foreign = put(ForeignVtep("web", OTHER, targets=OF_CLUSTER), *[THEIRS] * has_rival)
    view = view_with(*OPEN, *SHARED, *known(MOVER), *foreign)
    macs = returned_macs(view, "web", lambda mac: marked, uptime_s=uptime_s, is_complete=is_complete)
    segments = network_segments(view, view.all(Network), derives=lambda network: False)
    completed = {id: segment.completed(65000) for id, segment in segments.items()}
    routes = own_routes(view, completed, "192.0.2.1", Distinguishers("192.0.2.1"), returned_in=lambda _: macs)
    own = (route for route in routes if isinstance(route, MacRoute) and route.mac == MOVER.mac)
    assert {(RETURNED in route.targets, route.sequence) for route in own} == {expected}


def test_the_remedy_for_a_duplicate_mac_names_no_pool() -> None:
    view = view_with(*OPEN, *SHARED, *known(MOVER), *put(replace(THEIRS, mac=MOVER.mac, ips=())))
    assert [fault.remedy for fault in faults.duplicates(view)] == ["give one of the two another MAC"]


@pytest.mark.parametrize(("marks", "is_used"), [((), True), ((RETURNED,), False)])
def test_the_report_names_the_owner_of_a_duplicate_address(marks: tuple[str, ...], is_used: bool) -> None:
    rival = replace(THEIRS, mac="02:bb:00:00:00:02", sequence=1, targets=(*OF_CLUSTER, *marks))
    view = view_with(
        *OPEN, *SHARED, *put(ForeignVtep("web", OTHER), replace(rival, ips=(MOVER.ip, VIP)), THEIRS)
    )
    owners = [owner for value in reports(view).values() for owner in decode(BorderReport, value).owners]
    assert owners == [(MOVER.ip, rival.mac if is_used else THEIRS.mac)]


def test_a_host_has_a_notice_if_its_report_lacks_machines(monkeypatch: pytest.MonkeyPatch) -> None:
    other = replace(THEIRS, mac="02:bb:00:00:00:02", ips=())
    view = view_with(*OPEN, *SHARED, *put(ForeignVtep("web", OTHER), other, THEIRS))
    for most, lacking in ((2, []), (1, ["machines"])):
        monkeypatch.setattr("plait.features.border.reports.MAX_REPORTED", most)
        assert [fault.subject for fault in full_reports(view)] == lacking
