"""A mirror copies what its sources send and receive, to its target alone, and changes nothing else."""

import pytest
from msgspec.structs import replace
from tests.trace.declared import check
from tests.trace.scenes.scene import (
    GROUPS,
    TUNNELS,
    VTEPS,
    A,
    B,
    C,
    D,
    R,
    SceneEndpoint,
    T,
    known,
    switch,
    world,
)

from plait.compile import Compiler, compile_all
from plait.features.mirrors.model import Mirror, MirrorDirection, MirrorEnd, Mirroring
from plait.flows import packet
from plait.flows.address_numbers import ipv4_number, mac_number, multicast_mac
from plait.flows.flow import Flow
from plait.flows.pipeline import Table
from plait.flows.trace import Delivered, Sent
from plait.model.entities import LiveHost, Port, Transport
from plait.model.underlay.collectors import collector
from plait.model.view.needs import needs
from plait.model.view.numbering import renumber
from plait.model.view.records import Change, CollectorPorts
from plait.model.view.view import View

VNI, RED = 900, 100
VXLAN, GENEVE = TUNNELS[Transport.VXLAN], TUNNELS[Transport.GENEVE]
COLLECTOR, TO_COLLECTOR = "erspan://192.0.2.9/7", 49001
IDS = SceneEndpoint("ids", "blue", 9, ofport=9)
"""In another network than the sources."""


def tapped(endpoint: SceneEndpoint) -> MirrorEnd:
    return MirrorEnd(endpoint.network, endpoint.name)


def mirror(*sources: SceneEndpoint | str, to: SceneEndpoint | None = IDS, **more: object) -> list[Change]:
    """Return the changes that a host gets for a mirror; a text is a whole network."""
    named = tuple(MirrorEnd(each) if isinstance(each, str) else tapped(each) for each in sources)
    made = Mirror(id="m", name="m", vni=VNI, sources=named, target=to and tapped(to))
    return [Change(Mirroring, each.id, each) for each in replace(made, **more).mirrorings()]


def viewed(*changes: Change) -> View:
    view = world()
    view.apply(renumber(view, view.apply([*known(IDS), *changes])))
    return view


def compiled(*changes: Change) -> Compiler:
    compiler = compile_all(viewed(*changes))
    assert not compiler.failures
    assert not compiler.conflicts()
    for key, entry in compiler.flows.items():
        check(Flow(key, entry.instructions))
    return compiler


def datagram(sender: SceneEndpoint, receiver: SceneEndpoint, family: int = 4) -> packet.Packet:
    ends = (sender.ip, receiver.ip) if family == 4 else (sender.ip6, receiver.ip6)
    return packet.udp(mac_number(sender.mac), mac_number(receiver.mac), *ends, 53)


def ways(of: Compiler, sent: packet.Packet, in_port: int | None, tun_id: int = 0) -> list[object]:
    """Return the ports that a packet leaves by unchanged, and for tunnels (port, VNI, VTEP)."""
    ends = switch(of).trace(sent, in_port or 0, tun_id=tun_id).arrivals
    assert all(each.packet.fields == {k: v for k, v in sent.fields.items() if v} for each in ends)
    return [
        (each.ofport, each.tun_id, each.vtep) if isinstance(each, Sent) else each.ofport
        for each in ends
        if isinstance(each, Delivered | Sent)
    ]


@pytest.mark.parametrize("family", [4, 6])
@pytest.mark.parametrize("direction", MirrorDirection)
def test_a_mirror_copies_its_direction(direction: MirrorDirection, family: int) -> None:
    flows = compiled(*mirror(A, direction=direction))
    sent, received = ways(flows, datagram(A, B, family), 1), ways(flows, datagram(B, A, family), 2)
    assert sent == [IDS.ofport] * (direction is not MirrorDirection.INGRESS) + [B.ofport]
    assert received == [IDS.ofport] * (direction is not MirrorDirection.EGRESS) + [A.ofport]


def test_a_packet_that_port_security_drops_is_copied() -> None:
    assert ways(compiled(*mirror(A)), datagram(R, B), A.ofport) == [IDS.ofport]


def test_a_copy_of_a_packet_from_a_tunnel_may_leave_by_that_tunnel() -> None:
    to_h2 = VXLAN, VNI, ipv4_number(VTEPS["h2"])
    assert ways(compiled(*mirror(A, to=R)), datagram(B, A), VXLAN, RED) == [to_h2, A.ofport]


def test_a_copy_from_another_host_reaches_the_target_and_is_not_copied_again() -> None:
    of_target = mirror(IDS, to=A, id="second", vni=VNI + 1)
    assert ways(compiled(*mirror(R), *of_target), datagram(R, B), GENEVE, VNI) == [IDS.ofport]


def test_a_copy_that_finds_its_target_gone_is_not_sent_on() -> None:
    assert ways(compiled(*mirror(A, R, to=T)), datagram(R, B), GENEVE, VNI) == []


def test_the_target_gets_no_copy_of_a_packet_that_is_addressed_to_it() -> None:
    assert ways(compiled(*mirror("red", to=B)), datagram(A, B), A.ofport) == [B.ofport]


def test_a_mirror_of_a_network_leaves_out_its_target_and_other_projects() -> None:
    port = known(B)[0].value
    assert isinstance(port, Port)
    foreign = Change(Port, B.name, replace(port, project="other"))
    assert ways(compiled(*mirror("red")), datagram(B, R), B.ofport)[0] == IDS.ofport
    assert len(ways(compiled(*mirror("red"), foreign), datagram(B, R), B.ofport)) == 1
    assert len(ways(compiled(*mirror("blue")), datagram(IDS, T), IDS.ofport)) == 1


def test_a_port_of_another_project_is_no_target() -> None:
    foreign = Change(Port, IDS.name, replace(known(IDS)[0].value, project="other"))
    assert ways(compiled(*mirror(A), foreign), datagram(A, B), A.ofport) == [B.ofport]


def test_a_port_that_a_mirror_names_twice_is_copied_once() -> None:
    flows = compiled(*mirror(A, "red", direction=MirrorDirection.EGRESS))
    assert ways(flows, datagram(A, B), A.ofport) == [IDS.ofport, B.ofport]


def test_multicast_is_copied_where_it_is_received_and_not_at_its_sender() -> None:
    flows = compiled(*mirror(B, direction=MirrorDirection.INGRESS))
    for sender, count in ((A, 1), (B, 0)):
        sent = packet.udp(mac_number(sender.mac), multicast_mac(GROUPS[0]), sender.ip, GROUPS[0], 53)
        assert ways(flows, sent, sender.ofport).count(IDS.ofport) == count


@pytest.mark.parametrize(
    "changes",
    [
        mirror(A, to=SceneEndpoint("nowhere", "blue", 7)),
        [*mirror(A, to=T), Change(LiveHost, "h2", None)],
        mirror(A, to=None, collector=COLLECTOR),
    ],
    ids=["no endpoint", "dead host", "no tunnel"],
)
def test_packets_go_on_when_the_target_is_missing(changes: list[Change]) -> None:
    assert ways(compiled(*changes), datagram(A, B), A.ofport) == [B.ofport]
    assert ways(compiled(*changes), datagram(B, A), B.ofport) == [A.ofport]


def test_copies_leave_for_their_collector_and_are_not_copied_when_they_return() -> None:
    port = Change(CollectorPorts, "", CollectorPorts(((collector(COLLECTOR), TO_COLLECTOR),)))
    flows = compiled(*mirror(A, to=None, collector=COLLECTOR), port)
    assert ways(flows, datagram(A, B), A.ofport) == [TO_COLLECTOR, B.ofport]

    for host, version in (("h2", A.ip), ("h3", A.ip6)):
        returned = packet.udp(mac_number(B.mac), mac_number(A.mac), VTEPS[host], version, 4789)
        assert ways(flows, returned, VXLAN, RED) == [A.ofport]


@pytest.mark.parametrize(("datapath", "is_cut"), [("netdev", True), ("system", False)])
def test_copies_are_cut_in_the_userspace_datapath_only(datapath: str, is_cut: bool) -> None:
    here = Change(LiveHost, "h1", LiveHost(name="h1", vtep=VTEPS["h1"], datapath=datapath))
    flows = [Flow(key, each.instructions) for key, each in compiled(*mirror(A, to=D), here).flows.items()]
    assert any("max_len=1414" in str(each) for each in flows if each.table == Table.MIRROR) == is_cut


def test_a_host_without_source_and_target_has_no_flow_more_and_follows_no_other_network() -> None:
    far = SceneEndpoint("far", "yellow", 7, host="h2")
    assert compiled(*mirror(R, to=T)).flows == compiled().flows
    assert "yellow" not in needs(viewed(*mirror(R, to=far)), lambda _: ()).networks
    assert "yellow" in needs(viewed(*mirror(C, to=far)), lambda _: ()).joined
