"""Connections that the tracker flushes when a translation is gone. The world is `outside_scene`'s."""

from collections.abc import Iterable

import pytest
from tests.trace.scenes.outside_scene import FLOATING, A, B, view_of
from tests.trace.test_published_services import PUBLISHED, SHOP, backend

from plait.apps.mappings import Mapping, Translations, decode_mapping, encode_mapping, mapping_owners
from plait.model.entities import Port
from plait.model.routing.external import FloatingAddress, HostSnatAddresses, Publication, RouterGateway
from plait.model.routing.routers import Router, RouterInterface
from plait.model.services import Backend
from plait.model.view.records import Attachment, Change, Number
from plait.model.view.view import SHARED_ZONE, View
from plait.wire.openflow.mods import FlushConnections, OneWay

A_ZONE, C_ZONE = 0x4001, 0x4002
A_ALIAS, X_ALIAS = "100.64.1.255", "100.64.3.255"


def mappings(view: View) -> frozenset[Mapping]:
    """Return all that translates on a host."""
    return frozenset(Translations(view).update(mapping_owners(view)))


def gone(*changes: Change) -> set[FlushConnections]:
    """Return the connections that are flushed after these changes."""
    view = view_of("h1")
    before = mappings(view)
    view.apply(changes)
    return connections(before - mappings(view))


def connections(of: Iterable[Mapping]) -> set[FlushConnections]:
    return {each for mapping in of for each in mapping.connections}


@pytest.mark.parametrize("version", [4, 6])
def test_a_floating_address_that_is_taken_away_takes_its_connections_of_both_directions(version: int) -> None:
    address = OneWay(dst=FLOATING[version == 6])
    # Open vSwitch can't forget connections of ICMPv6 one by one.
    protocols = (6, 17, 132) if version == 6 else (0,)
    assert gone(Change(FloatingAddress, f"f{version}", None)) == {
        flush
        for each in protocols
        for flush in (
            FlushConnections(C_ZONE, protocol=each, original=address),
            FlushConnections(C_ZONE, protocol=each, reply=address),
        )
    }


def test_a_published_port_takes_what_came_in_by_it_and_nothing_that_the_endpoint_began() -> None:
    assert gone(Change(Publication, "p8080", None)) == {
        FlushConnections(
            A_ZONE, protocol=6, original=OneWay(dst_port=8080), reply=OneWay(src=inside, src_port=80)
        )
        for inside in ("10.1.0.10", "fd00:1::a")
    }


def test_a_port_that_leads_elsewhere_is_not_this_hosts() -> None:
    assert gone(Change(Publication, "p8081", None)) == set()


def test_a_published_service_takes_what_came_in_by_it_here_and_at_its_backends_here() -> None:
    shop = [Change(type(each), each.id, each) for each in (SHOP, PUBLISHED, backend(A, 0), backend(B, 1))]
    view = view_of("h1", *shop)
    zone = view.get(Number, f"{SHARED_ZONE}/published/wan")
    assert zone is not None
    asked = OneWay(dst_port=8088)
    at_its_backend = {
        FlushConnections(A_ZONE, protocol=6, original=asked, reply=OneWay(src=own)) for own in (A.ip, A.ip6)
    }
    before = mappings(view)
    view.apply([Change(Backend, "shop/a", None)])
    without_a = mappings(view)
    assert connections(before - without_a) == at_its_backend
    view.apply([Change(Publication, PUBLISHED.id, None)])
    came_in = FlushConnections(zone.number, protocol=6, original=asked)
    assert connections(without_a - mappings(view)) == {came_in}


def test_an_exit_that_changes_takes_all_that_left_with_it() -> None:
    view = view_of("h1")
    zones = {each.zone for each in gone(Change(HostSnatAddresses, "wan/h1", None))}
    assert len(zones & _shared(view)) == 1


def test_an_endpoint_that_goes_leaves_nothing_in_what_it_shares_with_others() -> None:
    (zone,) = _shared(view_of("h1"))
    flushed = gone(Change(Attachment, "x", None))
    assert FlushConnections(zone, original=OneWay(src=X_ALIAS)) in flushed
    assert not any(each == FlushConnections(zone) for each in flushed)


def test_a_router_that_translates_no_more_is_forgotten_for_its_ports_alone() -> None:
    view = view_of("h1")
    (zone,) = _shared(view)
    router = Router(id="r1", name="r1", vni=1001, gateway=RouterGateway(network="wan", snat=False))
    before = mappings(view)
    view.apply([Change(Router, "r1", router)])
    sources = {each.original.src for each in connections(before - mappings(view)) if each.zone == zone}
    assert A_ALIAS in sources
    assert X_ALIAS not in sources


def test_nothing_is_forgotten_while_nothing_changes() -> None:
    assert mappings(view_of("h1")) == mappings(view_of("h1"))


def test_incremental_translations_equal_a_full_computation() -> None:
    view = view_of("h1", *(Change(type(each), each.id, each) for each in (SHOP, PUBLISHED, backend(A, 0))))
    kept, now = Translations(view), set(mappings(view))
    assert kept.update(mapping_owners(view)) == now
    kinds = (
        Attachment,
        Backend,
        HostSnatAddresses,
        FloatingAddress,
        Number,
        Port,
        Publication,
        Router,
        RouterInterface,
    )
    records = [(kind, each) for kind in kinds for each in view.all(kind)]
    for kind, each in records:
        id = each.port if isinstance(each, Attachment) else each.id
        for change in (Change(kind, id, None), Change(kind, id, each)):
            changed = kept.update(kept.touched_by(view.apply([change])))
            now = now - changed | {each for each in changed if each in kept}
            assert now == mappings(view), change


def test_mapping_survives_being_written_and_read() -> None:
    for each in mappings(view_of("h1")):
        assert decode_mapping(encode_mapping(each)) == each


def _shared(view: View) -> set[int]:
    exits = (each for each in mappings(view) if each.owner.startswith("exit "))
    return {flush.zone for each in exits for flush in each.connections}
