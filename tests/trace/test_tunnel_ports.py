"""Hosts whose tunnels arrive at different UDP ports: packets leave by the switch's port for the right one."""

from collections.abc import Mapping
from ipaddress import IPv4Address

import pytest
from msgspec.structs import replace
from tests.trace.scenes.scene import TUNNELS, A, R, S, SceneEndpoint, world

from plait.compile import compile_all
from plait.flows.flow import Flow, flow_key
from plait.flows.pipeline import Table
from plait.flows.trace import Delivered, Sent, Switch
from plait.model.entities import LiveHost, Transport
from plait.model.view.records import Change, Tunnels
from plait.wire.openflow.actions import move
from plait.wire.openflow.oxm import match
from plait.wire.tunnel_probe import ECHO_MAC

from .test_behaviour import V4, V6, ping

OWN, OTHER = TUNNELS[Transport.VXLAN], 104
PORT = 7948


def switch(ports: Mapping[str, int], *others: tuple[Transport, int, int]) -> Switch:
    """The simulated switch of h1, where these hosts have other UDP ports than it."""
    view = world()
    records = {name: view.get(LiveHost, name) for name in ports}
    changes = [
        Change(LiveHost, name, replace(record, vxlan_port=ports[name]))
        for name, record in records.items()
        if record is not None
    ]
    view.apply([*changes, Change(Tunnels, "", Tunnels(tuple(sorted(TUNNELS.items())), others))])
    compiler = compile_all(view)
    flows = [Flow(key, entry.instructions) for key, entry in compiler.flows.items()]
    return Switch(flows, [entry.group for entry in compiler.groups.values()], [*TUNNELS.values(), OTHER])


@pytest.mark.parametrize("version", [V4, V6])
@pytest.mark.parametrize(("far", "host"), [(R, "h2"), (S, "h3")], ids=["IPv4 underlay", "IPv6 underlay"])
def test_a_host_with_another_port_is_sent_to_there_and_no_other_host_is(
    far: SceneEndpoint, host: str, version: str
) -> None:
    one = switch({host: PORT}, (Transport.VXLAN, PORT, OTHER))

    for endpoint in (R, S):
        (sent,) = one.trace(ping(A, endpoint, version), A.ofport or 0).arrivals
        assert isinstance(sent, Sent)
        assert sent.ofport == (OTHER if endpoint is far else OWN)


def test_answers_to_the_former_address_of_a_host_in_the_mesh_leave_encrypted() -> None:
    """The flows of L2 stay as they were, as the label of a published port's connection does."""
    view = world()
    before, plain = compile_all(view).flows, view.get(LiveHost, "h2")
    assert plain is not None
    view.apply(
        [Change(LiveHost, "h2", replace(plain, vtep="100.64.0.2", other_vtep=plain.vtep, encryption="x"))]
    )
    entries = dict([*compile_all(view).flows.items(), *before.items()])
    one = Switch([Flow(key, entry.instructions) for key, entry in entries.items()], [], TUNNELS.values())

    (sent,) = one.trace(ping(A, R, V4), A.ofport or 0).arrivals
    assert isinstance(sent, Sent)
    assert (sent.ofport, sent.vtep) == (OWN, int(IPv4Address("100.64.0.2")))


def test_packets_are_received_at_each_port() -> None:
    one = switch({"h2": PORT}, (Transport.VXLAN, PORT, OTHER))
    packet = ping(R, A, V4)

    for ofport in (OWN, OTHER):
        assert one.trace(packet, ofport, tun_id=100).arrivals == (Delivered(A.ofport or 0, packet),)


def test_a_host_that_has_changed_its_port_is_sent_to_at_the_former_one_until_there_is_a_tunnel() -> None:
    (sent,) = switch({"h2": PORT}).trace(ping(A, R, V4), A.ofport or 0).arrivals

    assert isinstance(sent, Sent)
    assert sent.ofport == OWN


def test_nothing_leaves_for_a_port_that_another_program_has_here() -> None:
    drop = switch({"h2": PORT}, (Transport.VXLAN, PORT, 0)).trace(ping(A, R, V4), A.ofport or 0).drop

    assert drop is not None
    assert "is another program's on this host" in drop.reason


@pytest.mark.parametrize(
    ("vtep", "other_vtep", "read"),
    [("10.9.0.1", "", "4"), ("fd00:9::1", "", "6"), ("198.19.0.1", "fd00:9::1", "46")],
)
def test_echoes_read_senders_only_in_the_hosts_own_ip_versions(vtep: str, other_vtep: str, read: str) -> None:
    """The kernel's datapath refuses a flow that reads both, so only a host with both may have one."""
    view = world()
    view.apply([Change(LiveHost, "h1", LiveHost(name="h1", vtep=vtep, other_vtep=other_vtep))])
    moves = {"4": move("tun_src", "tun_dst", 32), "6": move("tun_ipv6_src", "tun_ipv6_dst", 128)}
    key = flow_key(Table.CLASSIFY, 110, match(in_port=OWN, tun_id=0, eth_dst=ECHO_MAC))

    returning = compile_all(view).flows[key].instructions
    assert "".join(version for version, each in moves.items() if each in returning) == read
