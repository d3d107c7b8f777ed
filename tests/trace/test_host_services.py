"""The fate of questions for names, of health checks and of their answers. The world is `scene`'s."""

from collections.abc import Callable

import pytest
from tests.trace.declared import check
from tests.trace.scenes.scene import A, C, D, SceneEndpoint, switch, world

from plait.compile import compile_all
from plait.flows import packet as packets
from plait.flows.address_numbers import ipv4_number, ipv6_number, mac_number
from plait.flows.alias import alias_v4, alias_v6
from plait.flows.flow import Flow
from plait.flows.packet import Packet
from plait.flows.punt import Punt
from plait.flows.trace import Answered, Delivered, Dropped, End, Punted, Switch
from plait.model.entities import FixedAddress, Subnet
from plait.model.networks.host_address import LINK_LOCAL_V4, LINK_LOCAL_V6
from plait.model.security.policy import Protocol
from plait.model.services import Backend, Check, HealthCheck, Service, ServicePort
from plait.model.view.records import Change, HostServices, Key
from plait.wire.internet import PROTO_ICMP, PROTO_ICMPV6, UNREACHABLE, UNREACHABLE_V6
from plait.wire.openflow.actions import meter

SERVICES = HostServices(65010, "02:70:6c:61:69:74")
MAC = mac_number(SERVICES.mac)
ROUTER = 0x0200AAAAAAAA
GATEWAYS = {4: "10.0.0.254", 6: "fd00::fe"}
CHECK_PORT = 61999

Build = Callable[..., Packet]

both = pytest.mark.parametrize("version", [4, 6])


def subnets(network: str, gateways: dict[int, str]) -> list[Change]:
    prefixes = {4: "10.0.0.0/24", 6: "fd00::/64"}
    made = [
        Subnet(id=f"{network}{v}", name=f"s{v}", network=network, prefix=p, gateway=gateways.get(v))
        for v, p in prefixes.items()
    ]
    return [Change(Subnet, each.id, each) for each in made]


def service(network: str, check: Check, backend: SceneEndpoint, address: str | None = None) -> list[Change]:
    made = Service(
        id=f"of-{network}",
        name=f"of-{network}",
        network=network,
        mac="02:77:00:00:00:01",
        addresses=() if address is None else (FixedAddress(f"{network}4", address),),
        ports=(ServicePort(Protocol.TCP, 80, 8080),),
        health=HealthCheck(check),
    )
    ips = (backend.ip, backend.ip6)
    behind = Backend(service=made.id, port=backend.name, network=network, ips=ips, slots=(0,))
    return [Change(Service, made.id, made), Change(Backend, behind.id, behind)]


def simulated(*more: Change, services: HostServices | None = SERVICES) -> Switch:
    view = world()
    view.apply(
        [
            *subnets("red", GATEWAYS),
            *subnets("blue", GATEWAYS),
            *subnets("green", {}),
            Change(HostServices, "", services),
            *more,
        ]
    )
    compiler = compile_all(view)
    for key, entry in compiler.flows.items():
        check(Flow(key, entry.instructions))
    return switch(compiler)


def asking(of: SceneEndpoint, version: int, port: int = 53, build: Build = packets.udp) -> Packet:
    return build(mac_number(of.mac), ROUTER, own(of, version), GATEWAYS[version], port)


def own(of: SceneEndpoint, version: int) -> str:
    return of.ip if version == 4 else of.ip6


def alias(of: SceneEndpoint, version: int) -> str:
    assert of.ofport is not None
    return str(alias_v4(of.ofport, 0) if version == 4 else alias_v6(of.ofport, 0))


def number(address: str) -> int:
    return ipv6_number(address) if ":" in address else ipv4_number(address)


def end(through: Switch, packet: Packet, ofport: int) -> End:
    (found,) = through.trace(packet, ofport).ends
    return found


@both
@pytest.mark.parametrize("build", [packets.udp, packets.tcp])
def test_questions_of_tenants_with_the_same_addresses_come_under_names_of_their_own(
    version: int, build: Build
) -> None:
    through = simulated()
    for tenant in (A, C):
        assert tenant.ofport is not None
        found = end(through, asking(tenant, version, build=build), tenant.ofport)
        assert isinstance(found, Delivered)
        assert found.ofport == SERVICES.ofport
        assert found.packet.fields["eth_dst"] == MAC
        assert found.packet.fields[f"ipv{version}_src"] == number(alias(tenant, version))
        assert found.packet.fields[f"ipv{version}_dst"] == number(GATEWAYS[version])


@both
def test_answers_come_back_to_the_one_who_asked(version: int) -> None:
    through = simulated()
    for tenant in (A, C):
        answer = packets.udp(MAC, MAC, GATEWAYS[version], alias(tenant, version), 40000)
        found = end(through, answer, SERVICES.ofport)
        assert isinstance(found, Delivered)
        assert (found.ofport, found.packet.fields["eth_dst"]) == (tenant.ofport, mac_number(tenant.mac))
        assert found.packet.fields[f"ipv{version}_dst"] == number(own(tenant, version))
        assert found.packet.fields[f"ipv{version}_src"] == number(GATEWAYS[version])


@both
def test_packet_from_the_host_services_to_an_unknown_alias_is_dropped(version: int) -> None:
    nobody = str(alias_v4(77, 0) if version == 4 else alias_v6(77, 0))
    packet = packets.udp(MAC, MAC, GATEWAYS[version], nobody, 40000)
    assert isinstance(end(simulated(), packet, SERVICES.ofport), Dropped)


@both
def test_only_questions_for_names_reach_the_services(version: int) -> None:
    for port in (52, 54, 80, CHECK_PORT):
        found = end(simulated(), asking(A, version, port), 1)
        assert not isinstance(found, Delivered)


@both
def test_without_services_nothing_is_led_there(version: int) -> None:
    through = simulated(services=None)
    assert not isinstance(end(through, asking(A, version), 1), Delivered)
    asked = packets.arp_request(A.mac, A.ip, GATEWAYS[4])
    assert end(through, asked, 1) == Punted(bytes((Punt.UNANSWERED,)), asked)


@both
@pytest.mark.parametrize("kind", [Check.TCP, Check.UDP])
def test_answers_to_checks_come_back_from_those_who_are_checked_and_in_the_way_they_are(
    version: int, kind: Check
) -> None:
    through = simulated(*service("red", kind, A))
    for build, of in ((packets.tcp, Check.TCP), (packets.udp, Check.UDP)):
        found = end(through, asking(A, version, CHECK_PORT, build), 1)
        assert isinstance(found, Delivered) == (of is kind)
        assert not isinstance(end(through, asking(C, version, CHECK_PORT, build), 3), Delivered)


def test_each_backend_has_a_meter_of_its_own_for_answers_to_checks() -> None:
    view = world()
    view.apply([*subnets("red", GATEWAYS), *subnets("green", {}), Change(HostServices, "", SERVICES)])
    view.apply([*service("red", Check.TCP, A), *service("green", Check.TCP, D, "10.0.0.200")])
    compiler = compile_all(view)
    for backend in (A, D):
        owner = Key("backends of port", backend.name)
        (own,) = (each.meter for each in compiler.meters.values() if each.owner == owner)
        passing = [each.owner for each in compiler.flows.values() if meter(own.id) in each.instructions]
        assert passing == [owner, owner], "a flow for each family"
    assert not compiler.conflicts()


def test_new_backend_does_not_recompile_the_other_flows_of_its_port() -> None:
    view = world()
    view.apply([*subnets("red", GATEWAYS), Change(HostServices, "", SERVICES)])
    compiler = compile_all(view)
    affected = compiler.affected(view.apply(service("red", Check.TCP, A)))
    assert Key("backends of port", A.name) in affected
    assert Key("station", A.name) not in affected


@both
def test_the_refusal_of_a_datagram_reaches_the_services(version: int) -> None:
    through = simulated(*service("red", Check.UDP, A))
    of_version = (
        {"ip_proto": PROTO_ICMP, "icmpv4_type": UNREACHABLE, "icmpv4_code": 3}
        if version == 4
        else {"ip_proto": PROTO_ICMPV6, "icmpv6_type": UNREACHABLE_V6, "icmpv6_code": 4}
    )
    asked = asking(A, version)
    kept = {name: value for name, value in asked.fields.items() if not name.startswith("udp_")}
    found = end(through, Packet({**kept, **of_version}, asked.size_bytes), 1)
    assert isinstance(found, Delivered)
    assert found.packet.fields[f"ipv{version}_src"] == number(alias(A, version))


def test_a_backend_without_gateway_is_checked_by_its_service_or_else_by_a_link_local_address() -> None:
    through = simulated(*service("green", Check.TCP, D, "10.0.0.200"))
    for source, address in (("10.0.0.200", D.ip), (LINK_LOCAL_V6, D.ip6)):
        packet = packets.tcp(mac_number(D.mac), ROUTER, address, source, CHECK_PORT)
        assert isinstance(end(through, packet, 4), Delivered)
    other = packets.tcp(mac_number(D.mac), ROUTER, D.ip, LINK_LOCAL_V4, CHECK_PORT)
    assert not isinstance(end(through, other, 4), Delivered)


@pytest.mark.parametrize(
    ("of", "address"), [(A, GATEWAYS[4]), (A, GATEWAYS[6]), (D, LINK_LOCAL_V4), (D, LINK_LOCAL_V6)]
)
def test_the_address_of_the_host_has_a_mac_and_answers_pings_without_a_router(
    of: SceneEndpoint, address: str
) -> None:
    through = simulated()
    assert of.ofport is not None
    sender = own(of, 6 if ":" in address else 4)
    question = packets.request(of.mac, sender, address)
    pinged = packets.echo_request(mac_number(of.mac), MAC, sender, address)
    answered = end(through, question, of.ofport)
    assert isinstance(answered, Answered)
    assert answered.packet.fields["eth_src"] == MAC
    assert isinstance(end(through, pinged, of.ofport), Answered)
