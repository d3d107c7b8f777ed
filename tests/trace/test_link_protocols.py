"""VRRP, OSPF and RIP by IPv6 between members of a group: they use link-local addresses."""

import msgspec
import pytest
from tests.trace.scenes.scene import TUNNELS, A, B, R, S, SceneEndpoint, known, switch, world

from plait.compile import compile_all
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number, multicast_mac
from plait.flows.trace import Delivered
from plait.model.entities import Endpoint, Port, Transport
from plait.model.security.policy import Direction, Group, Rule
from plait.model.view.numbering import renumber
from plait.model.view.records import Change

VRRP, ROUTERS = 112, "ff02::12"
GUARDED = Group(id="guarded", name="guarded")
MEMBERS = Rule(id="r", name="r", group="guarded", direction=Direction.INGRESS, remote_group="guarded")


def speaking(each: SceneEndpoint, *, groups: tuple[str, ...]) -> list[Change]:
    changes = known(msgspec.structs.replace(each, multicast=(ROUTERS,)))
    return [
        msgspec.structs.replace(change, value=msgspec.structs.replace(change.value, groups=groups))
        if isinstance(change.value, Port | Endpoint)
        else change
        for change in changes
    ]


@pytest.mark.parametrize(
    ("sender", "source", "is_received"),
    [(B, B.link_local, True), (R, "fe80::1:2:3:4", True), (S, S.link_local, False)],
    ids=["here", "elsewhere, with an address of its choice", "stranger"],
)
def test_members_hear_each_other_and_nobody_else(
    sender: SceneEndpoint, source: str, is_received: bool
) -> None:
    view = world([])
    changes = [Change(Group, GUARDED.id, GUARDED), Change(Rule, MEMBERS.id, MEMBERS)]
    changes += [change for each in (A, B, R) for change in speaking(each, groups=(GUARDED.id,))]
    changes += speaking(S, groups=())
    view.apply(renumber(view, view.apply(changes)))
    ends = mac_number(sender.mac), multicast_mac(ROUTERS), source, ROUTERS
    packet = packets.ip(*ends, proto=VRRP, fields={})
    came_by, tun_id = (sender.ofport, 0) if sender.ofport else (TUNNELS[Transport.VXLAN], 100)
    trace = switch(compile_all(view)).trace(packet, came_by, tun_id=tun_id)
    assert any(isinstance(end, Delivered) and end.ofport == A.ofport for end in trace.ends) == is_received
