"""Frames of subports: with a tag at their parent's device, without one everywhere else."""

import msgspec
import pytest
from tests.trace.declared import check
from tests.trace.scenes import scene
from tests.trace.scenes.scene import A, C, T

from plait.compile import Compiler, compile_all
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number
from plait.flows.flow import Flow
from plait.flows.packet import Packet
from plait.flows.trace import Delivered, Sent, Trace
from plait.flows.trunk import TAGGED, trunk_end
from plait.model.entities import Port
from plait.model.view.records import Attachment, Change

VLAN = 100
PARENT, SUBPORT = A.ofport or 0, C.ofport or 0


def compiled(*more: Change) -> Compiler:
    """c, in another network, is a subport of a; the compiler learns of `more` later."""
    view = scene.world()
    port = view.get(Port, "c")
    assert port is not None
    view.apply([Change(Port, "c", msgspec.structs.replace(port, parent="a", vlan=VLAN))])
    compiler = Compiler(view)
    compiler.update_all()
    compiler.update(view.apply(more))
    assert compiler.flows == compile_all(view).flows
    return compiler


def sent(compiler: Compiler, ofport: int, packet: Packet, vlan: int | None = None) -> Trace:
    for key, entry in compiler.flows.items():
        check(Flow(key, entry.instructions))
    tag = {} if vlan is None else {"vlan_vid": TAGGED | vlan}
    return scene.switch(compiler).trace(Packet({**packet.fields, **tag}, packet.size_bytes), ofport)


def test_a_frame_with_the_tag_comes_in_by_the_subport_and_goes_back_with_it() -> None:
    compiler = compiled()
    packet = packets.echo_request(mac_number(C.mac), mac_number(T.mac), C.ip, T.ip)
    assert sent(compiler, PARENT, packet, VLAN).arrivals == (Delivered(trunk_end(SUBPORT), packet),)
    assert isinstance(sent(compiler, SUBPORT, packet).arrivals[0], Sent)
    (back,) = sent(compiler, trunk_end(SUBPORT), packet).arrivals
    assert isinstance(back, Delivered)
    assert (back.ofport, back.packet.fields["vlan_vid"]) == (PARENT, TAGGED | VLAN)
    assert sent(compiler, PARENT, packet, VLAN + 1).drop, "nobody has that tag"


@pytest.mark.parametrize("what", [Port, Attachment])
def test_without_its_parent_a_subport_has_no_way(what: type[Port | Attachment]) -> None:
    compiler = compiled(Change(what, "a", None))
    packet = packets.echo_request(mac_number(C.mac), mac_number(T.mac), C.ip, T.ip)
    assert sent(compiler, PARENT, packet, VLAN).drop
    assert sent(compiler, trunk_end(SUBPORT), packet).drop
