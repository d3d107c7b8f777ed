"""The fate of requests for metadata, and of their answers. The world is `scene`'s."""

import msgspec
import pytest
from tests.trace.declared import check
from tests.trace.scenes.scene import A, B, C, D, SceneEndpoint, known, switch, world

from plait.compile import compile_all
from plait.features.metadata.view import MetadataAddresses
from plait.flows import packet as packets
from plait.flows.address_numbers import ipv4_number, ipv6_number, mac_number
from plait.flows.alias import LINK_LOCAL_INDEX, alias_v4, alias_v6
from plait.flows.flow import Flow
from plait.flows.packet import Packet
from plait.flows.trace import Answered, Delivered, Dropped, End, Switch
from plait.model.entities import Port
from plait.model.security.policy import Action, Group
from plait.model.view.numbering import renumber
from plait.model.view.records import Change, HostServices
from plait.wire.internet import TCP_RST

V4, V6 = "192.0.2.254", "fe80::c000:2fe"
SERVICES = HostServices(65010, "02:70:6c:61:69:74")
ADDRESSES = Change(MetadataAddresses, "", MetadataAddresses((V4, V6)))
MAC, ROUTER = mac_number(SERVICES.mac), 0x0200AAAAAAAA


def simulated(*served: SceneEndpoint, groups: tuple[str, ...] = ()) -> Switch:
    """The switch of a host where these ports have metadata, and are in `groups`."""
    view = world()
    changes = [Change(HostServices, "", SERVICES), ADDRESSES]
    changes += [Change(Group, id, Group(id=id, name=id, egress=Action.DENY)) for id in groups]
    for each in served:
        port = known(each)[0].value
        assert isinstance(port, Port)
        changes.append(Change(Port, port.id, msgspec.structs.replace(port, has_metadata=True, groups=groups)))
    view.apply(renumber(view, view.apply(changes)))
    compiler = compile_all(view)
    for key, entry in compiler.flows.items():
        check(Flow(key, entry.instructions))
    return switch(compiler)


def end(through: Switch, packet: Packet, ofport: int | None) -> End:
    assert ofport is not None
    (found,) = through.trace(packet, ofport).ends
    return found


def asking(of: SceneEndpoint, sender: str, at: str, port: int = 80) -> Packet:
    return packets.tcp(mac_number(of.mac), ROUTER, sender, at, port)


def ways(of: SceneEndpoint) -> list[tuple[str, str, str]]:
    """(sender, service's address, alias) of each way in which a guest may ask."""
    assert of.ofport is not None
    return [
        (of.ip, V4, str(alias_v4(of.ofport, 0))),
        (of.ip6, V6, str(alias_v6(of.ofport, 0))),
        (of.link_local, V6, str(alias_v6(of.ofport, LINK_LOCAL_INDEX))),
    ]


def test_requests_of_tenants_with_equal_addresses_arrive_under_aliases_and_are_answered() -> None:
    through = simulated(A, C, D)
    for tenant in (A, C, D):
        for sender, at, alias in ways(tenant):
            version, number = (6, ipv6_number) if ":" in at else (4, ipv4_number)
            request = end(through, asking(tenant, sender, at), tenant.ofport)
            assert isinstance(request, Delivered)
            assert (request.ofport, request.packet.fields["eth_dst"]) == (SERVICES.ofport, MAC)
            assert request.packet.fields[f"ipv{version}_src"] == number(alias)
            answer = end(through, packets.tcp(MAC, MAC, at, alias, 40000), SERVICES.ofport)
            assert isinstance(answer, Delivered)
            assert (answer.ofport, answer.packet.fields["eth_dst"]) == (tenant.ofport, mac_number(tenant.mac))
            assert answer.packet.fields[f"ipv{version}_dst"] == number(sender)


def test_groups_that_forbid_all_cut_no_guest_off() -> None:
    through = simulated(A, groups=("closed",))
    assert isinstance(end(through, asking(A, A.ip, "10.0.0.2"), A.ofport), Dropped)
    assert isinstance(end(through, asking(A, A.ip, V4), A.ofport), Delivered)


@pytest.mark.parametrize(("sender", "other", "at"), [(A.ip, B.ip, V4), (A.link_local, B.link_local, V6)])
def test_only_ports_with_metadata_are_told_the_mac_of_the_service(sender: str, other: str, at: str) -> None:
    through = simulated(A)
    answer = end(through, packets.request(A.mac, sender, at), A.ofport)
    assert isinstance(answer, Answered)
    assert answer.packet.fields["eth_src"] == MAC
    assert not isinstance(end(through, packets.request(B.mac, other, at), B.ofport), Answered)


def test_only_http_of_ports_with_metadata_reaches_the_services() -> None:
    through = simulated(A)
    assert not isinstance(end(through, asking(A, A.ip, V4, 8080), A.ofport), Delivered)
    assert not isinstance(end(through, asking(A, B.ip, V4), A.ofport), Delivered)
    assert not isinstance(end(through, asking(B, B.ip, V4), B.ofport), Delivered)


def test_refused_connection_is_not_reported_so_that_the_guest_tries_again() -> None:
    through = simulated(A)
    for _, at, alias in ways(A):
        answer = packets.tcp(MAC, MAC, at, alias, 40000)
        refusal = {**answer.fields, "tcp_src": 80, "tcp_flags": TCP_RST | 0x10}
        assert isinstance(end(through, Packet(refusal, answer.size_bytes), SERVICES.ofport), Dropped)


def test_port_without_metadata_has_no_flow_for_it() -> None:
    view, other = world(), world()
    view.apply([Change(HostServices, "", SERVICES), ADDRESSES])
    other.apply([Change(HostServices, "", SERVICES)])
    assert compile_all(view).flows.keys() == compile_all(other).flows.keys()
