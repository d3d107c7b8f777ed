"""The fate of packets to a service, and of its backends' answers. The world is `service_scene`'s."""

from collections.abc import Iterator
from ipaddress import ip_address

import msgspec
import pytest
from tests.trace.declared import check
from tests.trace.scenes.routed_scene import A2, B2, A, B, F, M, N, Routed, X, gateway_mac
from tests.trace.scenes.scene import switch, unattended
from tests.trace.scenes.service_scene import (
    ADDRESS,
    BACKENDS,
    MAC,
    SHOP,
    Kept,
    backend,
    draining,
    health,
    put,
)

from plait.apps.balance import second_choice
from plait.compile import compile_all
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number
from plait.flows.flow import Flow
from plait.flows.packet import Packet
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.trace import Answered, Delivered, End, Punted, Sent, Switch
from plait.flows.tracker import Tracker, ends_of
from plait.model.entities import Endpoint, LiveHost
from plait.model.routing.routers import RouterInterface
from plait.model.security.policy import Protocol
from plait.model.services import Affinity, Backend, Service, ServicePort
from plait.model.view.records import Attachment, Change

both = pytest.mark.parametrize("version", [4, 6])
LINKS = range(3)
KEPT = Kept()
SWITCH = switch(KEPT.compiler)
ON_A2, ON_B2, ON_B = BACKENDS


def address(endpoint: Routed, version: int) -> str:
    return endpoint.ip if version == 4 else endpoint.ip6


def first_hop(client: Routed, version: int) -> int:
    """The service's own MAC inside its network, elsewhere the gateway's."""
    return mac_number(MAC if client.network == SHOP.network else gateway_mac(client.network, version))


def asking(client: Routed, version: int, port: int = 80) -> Packet:
    macs = mac_number(client.mac), first_hop(client, version)
    build = packets.udp if port == 53 else packets.tcp
    return build(*macs, address(client, version), ADDRESS[version], port)


def changed(packet: Packet, **fields: int) -> Packet:
    return Packet({**packet.fields, **fields}, packet.size_bytes)


class Client:
    """One that sends packets to the service by a switch that remembers."""

    def __init__(self, endpoint: Routed, version: int, through: Switch = SWITCH) -> None:
        self.endpoint, self.version, self.through = endpoint, version, through
        self.tracker = Tracker()

    def send(self, packet: Packet, link: int = 0) -> End:
        """Where it ends."""
        assert self.endpoint.ofport is not None
        trace = self.through.trace(packet, self.endpoint.ofport, tracker=self.tracker, link=link)
        (end,) = trace.ends
        return end

    def ask(self, port: int = 80, link: int = 0) -> End:
        return self.send(asking(self.endpoint, self.version, port), link)

    def backend(self, port: int = 80, link: int = 0) -> str:
        """The address and port that the packet ends at."""
        end = self.ask(port, link)
        assert isinstance(end, (Delivered, Sent)), end
        ends = ends_of(end.packet.fields)
        return f"{ip_address(ends.target)} {ends.target_port}"

    def hear(self, source: Routed, packet: Packet) -> End:
        """Where a packet ends that a backend sends: by a tunnel or from a port of this host."""
        number, vni = (source.ofport, 0) if source.ofport is not None else (101, 100)
        trace = self.through.trace(packet, number or 0, tun_id=vni, tracker=self.tracker)
        (end,) = trace.ends
        return end


def backends(through: Switch, client: Routed, version: int, port: int = 80) -> Iterator[str]:
    """Yield the backend that answers a new connection, for each slot that a hash may choose."""
    for link in LINKS:
        yield Client(client, version, through).backend(port, link)


@both
@pytest.mark.parametrize("client", [A, F])
@pytest.mark.parametrize(("port", "target"), [(80, 8080), (53, 5353), (443, 8443)])
def test_a_new_connection_goes_to_the_backend_whose_slot_it_is(
    client: Routed, version: int, port: int, target: int
) -> None:
    expected = [f"{address(each, version)} {target}" for each in (A2, B2, B)]
    assert list(backends(SWITCH, client, version, port)) == expected


@both
def test_inside_the_network_it_goes_straight_to_the_backend(version: int) -> None:
    end = Client(A, version).ask()
    assert isinstance(end, Sent)
    assert end.tun_id == 100
    assert end.packet.fields["eth_dst"] == mac_number(A2.mac)
    assert end.packet.fields["eth_src"] == mac_number(A.mac)


@both
def test_to_a_backend_of_another_network_it_is_routed(version: int) -> None:
    end = Client(A, version).ask(link=1)
    assert isinstance(end, Sent)
    assert end.tun_id == 200
    assert end.packet.fields["eth_dst"] == mac_number(B2.mac)
    assert end.packet.fields["eth_src"] == mac_number(gateway_mac("db", version))


@both
def test_later_packets_go_where_the_first_went_whatever_happens_to_slots(version: int) -> None:
    client = Client(A, version)
    first = client.backend(link=1)
    again = [client.backend(link=link) for link in LINKS]
    kept = Kept()
    kept.hear(*put(draining(ON_B2), backend(N, 3)))
    client.through = switch(kept.compiler)
    assert {first, *again, *(client.backend(link=link) for link in LINKS)} == {f"{address(B2, version)} 8080"}


@both
@pytest.mark.parametrize("client", [A, F])
def test_reply_of_a_backend_comes_from_the_service_address(client: Routed, version: int) -> None:
    asker = Client(client, version)
    asked = asker.ask(link=2)
    assert isinstance(asked, Delivered)
    assert asked.ofport == B.ofport
    answer = packets.answer(asked.packet, mac_number(B.mac), mac_number(gateway_mac("db", version)))
    delivered = asker.hear(B, answer)
    assert isinstance(delivered, Delivered)
    assert delivered.ofport == client.ofport
    ends = ends_of(delivered.packet.fields)
    assert (str(ip_address(ends.source)), ends.source_port) == (ADDRESS[version], 80)
    assert (str(ip_address(ends.target)), ends.target_port) == (address(client, version), 49152)


@both
def test_packet_of_a_backend_to_another_endpoint_keeps_its_source(version: int) -> None:
    macs = mac_number(A2.mac), mac_number(A.mac)
    packet = packets.tcp(*macs, address(A2, version), address(A, version), 9000)
    packet = changed(packet, tcp_src=8080)
    delivered = Client(A, version).hear(A2, packet)
    assert isinstance(delivered, Delivered)
    assert delivered.packet == packet


@both
def test_a_service_with_all_ports_forwards_unlisted_ones_unchanged(version: int) -> None:
    through = switch(Kept(*put(msgspec.structs.replace(SHOP, has_all_ports=True))).compiler)
    assert Client(A, version, through).backend(80) == f"{address(A2, version)} 8080"
    for build in (packets.tcp, packets.udp, packets.sctp):
        client = Client(A, version, through)
        end = client.send(
            build(mac_number(A.mac), mac_number(MAC), address(A, version), ADDRESS[version], 9100)
        )
        assert isinstance(end, Sent)
        asked = ends_of(end.packet.fields)
        assert (str(ip_address(asked.target)), asked.target_port) == (address(A2, version), 9100)
        delivered = client.hear(A2, packets.answer(end.packet, mac_number(A2.mac), mac_number(A.mac)))
        assert isinstance(delivered, Delivered)
        assert str(ip_address(ends_of(delivered.packet.fields).source)) == ADDRESS[version]


@both
def test_sctp_keeps_its_port(version: int) -> None:
    sctp = msgspec.structs.replace(SHOP, ports=(ServicePort(Protocol.SCTP, 99, 99),))
    through = switch(Kept(*put(sctp)).compiler)
    macs = mac_number(A.mac), mac_number(MAC)
    asking = packets.sctp(*macs, address(A, version), ADDRESS[version], 99)
    client = Client(A, version, through)
    end = client.send(asking)
    assert isinstance(end, Sent)
    assert end.packet.fields["sctp_dst"] == 99
    assert str(ip_address(ends_of(end.packet.fields).target)) == address(A2, version)
    delivered = client.hear(A2, packets.answer(end.packet, mac_number(A2.mac), mac_number(A.mac)))
    assert isinstance(delivered, Delivered)
    assert str(ip_address(ends_of(delivered.packet.fields).source)) == ADDRESS[version]


@both
def test_a_backend_that_asks_its_own_service_hears_the_service(version: int) -> None:
    client = Client(B, version)
    packet = asking(B, version)
    asked = [client.send(packet, link=2), client.send(packet, link=0)]
    for end in asked:
        assert isinstance(end, Delivered), end
        assert end.ofport == B.ofport
        ends = ends_of(end.packet.fields)
        assert (str(ip_address(ends.source)), ends.source_port) == (ADDRESS[version], 49152)
        assert (str(ip_address(ends.target)), ends.target_port) == (address(B, version), 8080)
        assert end.packet.fields["eth_dst"] == mac_number(B.mac)
        assert end.packet.fields["eth_src"] == packet.fields["eth_dst"]
    answer = packets.answer(end.packet, mac_number(B.mac), packet.fields["eth_dst"])
    for delivered in (client.send(answer), client.send(answer)):
        assert isinstance(delivered, Delivered)
        assert delivered.ofport == B.ofport
        ends = ends_of(delivered.packet.fields)
        assert (str(ip_address(ends.source)), ends.source_port) == (ADDRESS[version], 80)
        assert (str(ip_address(ends.target)), ends.target_port) == (address(B, version), 49152)
        assert delivered.packet.fields["eth_dst"] == mac_number(B.mac)
    assert client.send(changed(packet, tcp_dst=22)) == Punted(
        bytes((Punt.NO_PORT,)), changed(packet, tcp_dst=22)
    )


@both
@pytest.mark.parametrize("client", [A, F])
def test_the_service_answers_pings(client: Routed, version: int) -> None:
    macs = mac_number(client.mac), first_hop(client, version)
    ping = packets.echo_request(*macs, address(client, version), ADDRESS[version])
    end = Client(client, version).send(ping)
    assert isinstance(end, Answered)
    ends = ends_of(end.packet.fields)
    assert (str(ip_address(ends.source)), str(ip_address(ends.target))) == (
        ADDRESS[version],
        address(client, version),
    )


@both
def test_service_mac_is_given_only_inside_its_network(version: int) -> None:
    asked = packets.request(A.mac, address(A, version), ADDRESS[version])
    end = Client(A, version).send(asked)
    assert isinstance(end, Answered)
    assert end.packet.fields["eth_src"] == mac_number(MAC)
    twin = packets.request(X.mac, address(X, version), ADDRESS[version])
    assert not isinstance(Client(X, version).send(twin), Answered)


@both
def test_another_tenants_client_does_not_reach_it(version: int) -> None:
    macs = mac_number(X.mac), mac_number(gateway_mac("twin", version))
    end = Client(X, version).send(packets.tcp(*macs, address(X, version), ADDRESS[version], 80))
    assert not isinstance(end, (Delivered, Sent, Answered))


@both
@pytest.mark.parametrize("port", [81, 8080])
def test_a_port_that_the_service_does_not_have_is_refused(version: int, port: int) -> None:
    packet = asking(A, version, port)
    assert Client(A, version).send(packet) == Punted(bytes((Punt.NO_PORT,)), packet)


GONE = {
    "drains": put(draining(ON_B2)),
    "is dead": put(health(ON_B2, is_alive=False)),
    "has no endpoint any more": [Change(Endpoint, "b2", None)],
    "is no backend any more": [Change(Backend, ON_B2.id, None)],
}


@both
@pytest.mark.parametrize("changes", GONE.values(), ids=GONE.keys())
def test_a_backend_that_takes_no_new_connection_leaves_them_to_the_others(
    version: int, changes: list[Change]
) -> None:
    through = switch(Kept(*changes).compiler)
    others = [f"{address(each, version)} 8080" for each in (A2, B, B)]
    assert list(backends(through, A, version)) == others


@both
def test_backends_of_a_dead_host_are_not_asked(version: int) -> None:
    through = switch(Kept(Change(LiveHost, "h2", None)).compiler)
    assert set(backends(through, A, version)) == {f"{address(B, version)} 8080"}


@both
def test_backends_of_an_unattended_host_are_asked_only_if_no_other_one_lives(version: int) -> None:
    kept = Kept(unattended("h2"))
    assert set(backends(switch(kept.compiler), A, version)) == {f"{address(B, version)} 8080"}
    kept.hear(*put(health(BACKENDS[2], is_alive=False)))
    far = {f"{address(each, version)} 8080" for each in (A2, B2)}
    assert set(backends(switch(kept.compiler), A, version)) == far


@both
def test_a_backend_is_asked_again_when_it_lives_again(version: int) -> None:
    kept = Kept(*put(health(ON_B2, is_alive=False)))
    kept.hear(*put(health(ON_B2, is_alive=True)))
    assert kept.compiler.flows == KEPT.compiler.flows


@both
@pytest.mark.parametrize(
    "changes",
    [
        put(*map(draining, BACKENDS)),
        [Change(Backend, each.id, None) for each in BACKENDS],
        put(*(health(each, is_alive=False) for each in BACKENDS)),
    ],
    ids=["all drain", "none is left", "all are dead"],
)
def test_without_a_backend_a_client_is_refused_at_once(version: int, changes: list[Change]) -> None:
    through = switch(Kept(*changes).compiler)
    for port in (80, 53):
        packet = asking(A, version, port)
        assert Client(A, version, through).send(packet) == Punted(bytes((Punt.NO_PORT,)), packet)


@both
def test_a_connection_to_a_draining_backend_goes_on_both_ways(version: int) -> None:
    client = Client(A, version)
    asked = client.ask(link=1)
    assert isinstance(asked, Sent)
    client.through = switch(Kept(*put(draining(ON_B2))).compiler)
    answer = packets.answer(asked.packet, mac_number(gateway_mac("web", version)), mac_number(A.mac))
    delivered = client.hear(B2, answer)
    assert isinstance(delivered, Delivered)
    assert str(ip_address(ends_of(delivered.packet.fields).source)) == ADDRESS[version]
    assert client.ask() == asked


def test_without_any_router_a_service_works_inside_its_network() -> None:
    interfaces = [Change(RouterInterface, id, None) for id in ("r1/web4", "r1/web6")]
    through = switch(Kept(*interfaces).compiler)
    assert Client(A, 4, through).backend() == f"{A2.ip} 8080"
    assert Client(A, 6, through).backend() == f"{A2.ip6} 8080"


@both
def test_the_first_service_of_a_network_without_router_finds_its_backends(version: int) -> None:
    interfaces = [Change(RouterInterface, id, None) for id in ("r1/web4", "r1/web6")]
    kept = Kept(Change(Service, "shop", None), *interfaces)
    kept.hear(*put(SHOP))
    assert kept.compiler.flows == compile_all(kept.view).flows
    assert Client(A, version, switch(kept.compiler)).backend() == f"{address(A2, version)} 8080"


def flow_count(kept: Kept) -> dict[str, int]:
    """How many flows services cost, by table."""
    tables = [Table(Flow(key, b"").table).name for key in kept.compiler.flows]
    return {name: tables.count(name) for name in ("SERVICE", "BACKEND", "SLOT", "OTHER_BACKEND", "HAIRPIN")}


def test_its_cost_is_flows_for_networks_and_slots_however_many_clients_there_are() -> None:
    nothing = flow_count(Kept(Change(Service, "shop", None)))
    few = flow_count(KEPT)
    cost = {name: count - nothing[name] for name, count in few.items()}
    ports, families, networks = 3, 2, 3
    assert cost == {
        # To the service's address, and directly to each backend's.
        "SERVICE": networks * families * (ports + 1) * (1 + len(BACKENDS)),
        # Two more for UDP that came in fragments: put together, or as it came.
        "BACKEND": families * (ports + 2),
        "SLOT": families * ports * len(BACKENDS),
        "OTHER_BACKEND": 0,
        "HAIRPIN": families * (ports + 1),
    }
    assert flow_count(Kept(Change(Attachment, M.name, None))) == few


def test_one_more_backend_is_a_handful_of_flows() -> None:
    kept = Kept()
    changed = kept.hear(*put(backend(N, 3)))
    ports, families, networks = 3, 2, 3
    direct = networks * (ports + 1)
    # Its slot and how many there are; both hashes of fragments; what it answers, whole or in fragments.
    assert len(changed) == families * (2 * ports + 2 + ports + 1 + direct)
    assert kept.compiler.flows == compile_all(kept.view).flows
    assert kept.hear(Change(Backend, "shop/n", None)) == changed
    assert kept.compiler.flows == KEPT.compiler.flows


def test_one_more_backend_is_no_more_flows_beside_those_that_drain() -> None:
    few, many = (Kept(*put(*(draining(each) for each in BACKENDS[:n]))) for n in (1, 2))
    changed = few.hear(*put(backend(N, 3)))
    assert len(changed) == len(many.hear(*put(backend(N, 3))))
    ports, families, networks = 3, 2, 3
    direct = networks * (ports + 1)
    # Besides, the second hash of each port and what it leads to.
    assert len(changed) == families * (2 * ports + 2 + ports + 1 + direct + 2 * ports)


def test_where_clients_stay_with_their_backend_a_second_choice_has_all_slots() -> None:
    takers = [None, "a", None, "b"]
    assert second_choice(SHOP, SHOP.ports[0], takers) == ["a", "b"]
    sticky = msgspec.structs.replace(SHOP, affinity=Affinity.CLIENT)
    assert second_choice(sticky, SHOP.ports[0], takers) == ["a", "a", "b", "b"]
    first, second, *_ = SHOP.ports
    one = msgspec.structs.replace(SHOP, sticky_ports=((first.protocol, first.number),))
    assert [len(second_choice(one, each, takers)) for each in (first, second)] == [4, 2]


def test_a_slot_that_was_free_is_taken_without_touching_the_hash() -> None:
    kept = Kept(Change(Backend, ON_B2.id, None))
    tables = {Flow(key, b"").table for key in kept.hear(*put(ON_B2))}
    assert tables == {Table.SERVICE, Table.SLOT, Table.OTHER_BACKEND, Table.RESTORE}


def test_another_service_with_the_same_backends_is_no_conflict() -> None:
    other = Service(
        id="other",
        name="other",
        network="web",
        mac="02:77:00:00:00:02",
        addresses=(type(SHOP.addresses[0])("web4", "10.1.0.201"),),
        ports=SHOP.ports[:1],
    )
    kept = Kept(*put(other, backend(A2, 0, service="other")))
    assert not kept.compiler.conflicts()


def test_every_flow_does_only_what_its_table_declares() -> None:
    kept = Kept(*put(draining(ON_B2)))
    for key, entry in kept.compiler.flows.items():
        check(Flow(key, entry.instructions))
