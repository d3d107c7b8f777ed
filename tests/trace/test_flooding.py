"""Frames to unknown receivers reach the ports that ask for them, and no others."""

import pytest
from msgspec.structs import replace
from tests.trace import declared
from tests.trace.scenes.scene import ENDPOINTS, TUNNELS, A, B, D, SceneEndpoint, U, switch, world
from tests.trace.test_assignment import dhcp

from plait.compile import compile_all
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number, multicast_mac
from plait.flows.flow import Flow
from plait.flows.packet import Packet
from plait.flows.trace import Answered, Delivered, Sent, Switch
from plait.model.entities import AddressPair, DhcpOption, FixedAddress, Port, Subnet, Transport
from plait.model.networks.dhcp_options import turned_off
from plait.model.networks.flooding import FRAMES, RESERVED, is_within_pair
from plait.model.view.numbering import renumber
from plait.model.view.records import Change

OPEN = SceneEndpoint("open", "red", 5, ofport=5, security=False)
CLOSED = SceneEndpoint("closed", "red", 6, ofport=6, security=False, multicast=(FRAMES,))
WIDE = SceneEndpoint("wide", "red", 7, ofport=7)
OTHER = SceneEndpoint("other", "red", 8, ofport=8, security=False)
FAR = SceneEndpoint("far", "red", 15, host="h2", multicast=RESERVED)
PAIRS = (AddressPair("10.0.0.0/24"), AddressPair("fd00::/64"))
BROADCAST, UNKNOWN = (1 << 48) - 1, mac_number("02:99:99:99:99:99")


def flooding(*more: SceneEndpoint) -> Switch:
    view = world((*ENDPOINTS, OPEN, CLOSED, WIDE, OTHER, FAR, *more))
    ports = [view.get(Port, each.name) for each in (OPEN, WIDE, OTHER, *more)]
    asking = [
        replace(each, has_unknown_addresses=True, address_pairs=PAIRS if each.security else ())
        for each in ports
        if each is not None
    ]
    view.apply(renumber(view, view.apply(Change(Port, each.id, each) for each in asking)))
    compiler = compile_all(view)
    for key, entry in compiler.flows.items():
        declared.check(Flow(key, entry.instructions))
    return switch(compiler)


@pytest.fixture(scope="module")
def h1() -> Switch:
    return flooding()


def reached(h1: Switch, ofport: int | None, packet: Packet, **tunnel: int) -> list[object]:
    ends = h1.trace(packet, ofport or 0, **tunnel).ends
    ports = sorted(each.ofport for each in ends if isinstance(each, Delivered))
    return [*ports, *("tunnel" for each in ends if isinstance(each, Sent))]


def frame(sender: SceneEndpoint, to: int, **fields: int) -> Packet:
    return Packet({"eth_src": mac_number(sender.mac), "eth_dst": to, "eth_type": 0x88B5, **fields}, 100)


@pytest.mark.parametrize("to", [BROADCAST, UNKNOWN, multicast_mac("239.9.9.9")])
@pytest.mark.parametrize("eth_type", [0x0800, 0x88B5])
def test_frames_reach_only_ports_that_ask_and_have_no_security(h1: Switch, to: int, eth_type: int) -> None:
    assert reached(h1, OPEN.ofport, frame(OPEN, to, eth_type=eth_type)) == [OTHER.ofport, "tunnel"]
    from_far = reached(h1, TUNNELS[Transport.VXLAN], frame(FAR, to, eth_type=eth_type), tun_id=100)
    assert from_far == [OPEN.ofport, OTHER.ofport]
    assert reached(h1, D.ofport, frame(D, to, eth_type=eth_type)) == []
    assert reached(h1, TUNNELS[Transport.GRE], frame(U, to, eth_type=eth_type), tun_id=300) == []


@pytest.mark.parametrize(
    ("own", "unknown", "known"), [(A.ip, "10.0.0.200", B.ip), (A.ip6, "fd00::c8", B.ip6)]
)
def test_only_unanswered_requests_are_flooded(h1: Switch, own: str, unknown: str, known: str) -> None:
    asked = reached(h1, A.ofport, packets.request(A.mac, own, unknown))
    assert asked == [OPEN.ofport, WIDE.ofport, OTHER.ofport, "tunnel"]
    (end,) = h1.trace(packets.request(A.mac, own, known), A.ofport or 0).ends
    assert isinstance(end, Answered)


def test_a_wide_pair_floods_no_request_in_another_ports_name(h1: Switch) -> None:
    assert reached(h1, WIDE.ofport, packets.request(WIDE.mac, B.ip, "10.0.0.200")) == []


def test_the_flows_come_and_go_with_a_ports_setting() -> None:
    view = world()
    compiler, before, port = compile_all(view), set(compile_all(view).flows), view.get(Port, D.name)
    assert port is not None
    for is_set in (True, False):
        dirty = view.apply([Change(Port, port.id, replace(port, has_unknown_addresses=is_set))])
        compiler.update(dirty | view.apply(renumber(view, dirty)))
        assert compiler.flows == compile_all(view).flows
        assert (set(compiler.flows) > before) is is_set


@pytest.mark.slow
def test_more_ports_than_one_flow_can_copy_to_all_get_a_broadcast() -> None:
    many = [SceneEndpoint(f"m{n}", "red", n, ofport=n + 100, security=False) for n in range(20, 140)]
    wanted = [OTHER.ofport, *(each.ofport for each in many), "tunnel"]
    assert reached(flooding(*many), OPEN.ofport, frame(OPEN, BROADCAST)) == wanted


@pytest.mark.parametrize(
    ("address", "is_taken"),
    [("10.0.0.200", True), ("10.0.0.1", False), ("10.0.0.255", False), ("192.0.2.1", False)],
)
def test_a_prefix_pair_takes_only_usable_addresses_of_subnets(address: str, is_taken: bool) -> None:
    subnets = [Subnet(id="s", name="s", network="red", prefix="10.0.0.0/24", gateway="10.0.0.1")]
    port = Port(id="p", name="p", network="red", mac=A.mac, address_pairs=(AddressPair("0.0.0.0/0"),))
    asking = replace(port, has_unknown_addresses=True)
    assert is_within_pair(asking, subnets, address, A.mac) is is_taken
    assert not is_within_pair(asking, subnets, address, B.mac)
    assert not is_within_pair(port, subnets, address, A.mac)


@pytest.mark.parametrize(("options", "servers"), [((), []), ((turned_off(4),), [OTHER.ofport])])
def test_an_open_port_whose_dhcp_is_off_asks_other_servers(
    options: tuple[DhcpOption, ...], servers: list[int]
) -> None:
    view = world((*ENDPOINTS, OPEN, OTHER))
    subnet = Subnet(id="leasing", name="leasing", network="red", prefix="10.0.0.0/24")
    changes = [Change(Subnet, subnet.id, subnet)]
    for end in (OPEN, OTHER):
        fields = {"addresses": (FixedAddress(subnet.id, end.ip),), "dhcp_options": options}
        port = replace(view.get(Port, end.name), has_unknown_addresses=True, **fields)
        changes.append(Change(Port, port.id, port))
    view.apply(renumber(view, view.apply(changes)))
    assert reached(switch(compile_all(view)), OPEN.ofport, dhcp(OPEN)) == servers
