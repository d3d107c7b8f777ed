"""Incremental equals full for any change of a published service and of the things that it needs."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace
from tests.support.tiers import sized
from tests.trace.scenes.outside_scene import EXIT_MAC, EXITS, UPLINK, VTEPS, A, B, Inside, view_of
from tests.trace.scenes.scene import known
from tests.trace.test_backends import MACHINE, at, routed_by
from tests.trace.test_published_services import PUBLISHED, SHOP, backend

from plait.compile import Compiler, compile_all
from plait.model.entities import FixedAddress, LiveHost, Network
from plait.model.routing.external import HostSnatAddresses, RouterGateway
from plait.model.routing.routers import Router
from plait.model.security.policy import Protocol
from plait.model.services import BackendHealth, Declaration, ServicePort
from plait.model.view.numbering import renumber
from plait.model.view.records import Change, Number, Uplinks, ViewRecord
from plait.model.view.view import SHARED_ZONE


def exit_of(host: str) -> HostSnatAddresses:
    addresses = tuple(
        FixedAddress(f"wan{version}", each) for version, each in zip((4, 6), EXITS[host], strict=True)
    )
    return HostSnatAddresses(host=host, network="wan", mac=EXIT_MAC[host], addresses=addresses)


def of(*choices: ViewRecord) -> list[Change]:
    """One thing: each of what it may be, and that it is not there."""
    id = getattr(choices[0], "id", None) or getattr(choices[0], "name", "")
    return [Change(type(choices[0]), id, each) for each in choices] + [Change(type(choices[0]), id, None)]


def endpoints(each: Inside) -> list[Change]:
    return [gone for change in known(each) for gone in (change, Change(change.type, change.id, None))]


def health(port: str, *, is_alive: bool) -> BackendHealth:
    return BackendHealth(service="shop", port=port, host="h1", is_alive=is_alive)


CHANGES = [
    *of(PUBLISHED),
    *of(backend(A, 0), backend(A, 0, is_draining=True), backend(A, 2)),
    *of(replace(backend(A, 0), declared=Declaration(ports=SHOP.ports))),
    *of(backend(B, 1), backend(B, 1, is_draining=True), backend(B, 3)),
    *of(at(*MACHINE, slot=4), replace(at(*MACHINE), ports=(ServicePort(Protocol.TCP, 80, 9000),))),
    *of(at(A.ip, slot=5)),
    *of(SHOP, replace(SHOP, is_local=True)),
    *of(routed_by(A)),
    *of(health("a", is_alive=False), health("a", is_alive=True)),
    *of(exit_of("h1")),
    *of(Uplinks((("wan", UPLINK),))),
    *of(*(Router(id="r1", name="r1", vni=1001, gateway=way) for way in (None, RouterGateway(network="wan")))),
    *of(*(LiveHost(name="h1", vtep=VTEPS["h1"], datapath=each) for each in ("system", "netdev"))),
    *of(LiveHost(name="h2", vtep=VTEPS["h2"]), LiveHost(name="h2", vtep="172.16.0.9")),
    *of(*(Network(id="web", name="web", vni=100, mtu_bytes=size) for size in (1450, 1300))),
    *of(*(Network(id="wan", name="wan", vni=900, physical=name) for name in ("wan", "lan"))),
    *of(Number(SHARED_ZONE, "published/wan", 0x8005), Number(SHARED_ZONE, "published/wan", 0x8006)),
    *endpoints(A),
    *endpoints(Inside("b", "web", 11, host="h2")),
]
BEGINNING = (SHOP, PUBLISHED, backend(A, 0), backend(B, 1))


@settings(max_examples=sized(150), deadline=None)
@given(st.lists(st.sampled_from(CHANGES), min_size=1, max_size=12))
@pytest.mark.ci
def test_at_every_step_incremental_equals_full(history: list[Change]) -> None:
    view = view_of("h1", *(Change(type(each), each.id, each) for each in BEGINNING))
    compiler = Compiler(view)
    compiler.update_all()
    for change in history:
        dirty = view.apply([change])
        dirty |= view.apply(renumber(view, dirty))
        compiler.update(dirty)
        assert compiler.flows == compile_all(view).flows, change
