"""Unencrypted tunnels are accepted only from the addresses of known hosts."""

from ipaddress import IPv4Address

import pytest
from tests.trace.scenes.scene import TUNNELS, VTEPS, A, R, world

from plait.compile import compile_all
from plait.flows.flow import Flow
from plait.flows.punt import Punt
from plait.flows.trace import Delivered, Switch
from plait.model.entities import LiveHost, Network, Transport
from plait.model.view.records import Change, RemotePrefix, RemoteRouter, TranslatedVtep, TunnelSenders
from plait.model.view.view import View

from .test_behaviour import V4, ping

STRANGER = "192.0.2.66"
CHECKED = Change(TunnelSenders, "", TunnelSenders(4))


def accepts(source: str, *changes: Change) -> bool:
    """Whether a ping of h2's endpoint arrives from this outer source, after incremental compilation."""
    view = world()
    compiler = compile_all(view)
    for change in changes:
        compiler.update(view.apply([change]))
    assert dict(compiler.flows.items()) == dict(compile_all(view).flows.items())
    assert not compiler.conflicts()
    switch = Switch(
        [Flow(key, entry.instructions) for key, entry in compiler.flows.items()], (), TUNNELS.values()
    )
    network = view.get(Network, R.network)
    (end,) = switch.trace(
        ping(R, A, V4), TUNNELS[network.transport], tun_id=network.vni, tun_src=int(IPv4Address(source))
    ).ends
    assert isinstance(end, Delivered) or end.userdata[0] == Punt.UNKNOWN_VTEP
    return isinstance(end, Delivered)


def test_only_another_live_host_may_send() -> None:
    assert accepts(VTEPS["h2"], CHECKED)
    assert not accepts(STRANGER, CHECKED)
    assert not accepts(VTEPS["h1"], CHECKED)
    assert not accepts(VTEPS["h2"], CHECKED, Change(LiveHost, "h2", None))


def test_all_may_send_until_the_check_begins() -> None:
    assert accepts(STRANGER, Change(TunnelSenders, "", TunnelSenders(4, is_checked=False)))


@pytest.mark.parametrize("source", [VTEPS["h2"], "100.64.0.2"])
def test_a_host_that_moves_into_the_mesh_may_send_from_both_addresses(source: str) -> None:
    moving = LiveHost(name="h2", vtep=VTEPS["h2"], other_vtep="100.64.0.2")
    assert accepts(source, CHECKED, Change(LiveHost, "h2", moving))


def test_a_translated_address_counts_while_its_host_lives_at_the_same_underlay_address() -> None:
    translated = (TranslatedVtep("h2", VTEPS["h2"], Transport.VXLAN, STRANGER),)
    known = Change(TunnelSenders, "", TunnelSenders(4, translated=translated))
    assert accepts(STRANGER, known)
    assert not accepts(STRANGER, known, Change(LiveHost, "h2", LiveHost(name="h2", vtep="192.0.2.2")))


def test_a_router_may_send_while_bgp_announces_one_of_its_prefixes() -> None:
    via = (RemoteRouter(STRANGER, "02:00:00:00:00:66"),)
    one, two = (RemotePrefix("r", prefix, via) for prefix in ("10.8.0.0/24", "10.9.0.0/24"))
    announced = CHECKED, Change(RemotePrefix, one.id, one), Change(RemotePrefix, two.id, two)
    assert accepts(STRANGER, *announced, Change(RemotePrefix, one.id, None))
    assert not accepts(STRANGER, *announced, *(Change(RemotePrefix, each.id, None) for each in (one, two)))


def test_a_further_host_costs_one_flow_and_a_further_network_none() -> None:
    def cost(*changes: Change) -> int:
        def flows(view: View, *more: Change) -> int:
            view.apply([*changes, *more])
            return len(compile_all(view).flows)

        return flows(world(), CHECKED) - flows(world())

    assert cost(Change(LiveHost, "h9", LiveHost(name="h9", vtep="192.0.2.9"))) == cost() + 1
    assert cost(Change(Network, "more", Network(id="more", name="more", vni=777))) == cost()


def test_a_declared_vtep_may_send_without_an_announcement() -> None:
    declared = Change(TunnelSenders, "", TunnelSenders(4, declared=(STRANGER, VTEPS["h2"], "2001:db8::1")))
    assert accepts(STRANGER, declared)
    assert accepts(VTEPS["h2"], declared)
    assert not accepts(STRANGER, declared, CHECKED)
