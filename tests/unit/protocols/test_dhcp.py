"""A DHCP client's questions and what they are answered, case by case as in RFC 2131."""

from contextlib import suppress
from ipaddress import IPv4Address

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from plait.intent.ports.dhcp_options import check_options, parse_option
from plait.model.entities import DhcpOption, FixedAddress, HostRoute, Network, Port, Subnet
from plait.model.routing.routers import RouterInterface
from plait.protocols.dhcp import answer
from plait.protocols.identity import FALLBACK_SERVER, service_mac
from plait.protocols.lease import Leases, leases_of
from plait.wire.datagram import Datagram, decode_datagram
from plait.wire.dhcp import DhcpMessageType, Message, Option, decode_message, encode_message, encode_options
from plait.wire.errors import MalformedMessage

MAC = bytes.fromhex("020000000005")
XID = b"\1\2\3\4"
NETWORK = Network(id="n1", name="web", vni=5000)
SUBNET = Subnet(
    id="s1",
    name="web-4",
    network="n1",
    prefix="10.0.0.0/24",
    gateway="10.0.0.1",
    lease_s=3600,
    dns=("10.0.0.53", "fd00::53", "9.9.9.9"),
    ntp=("10.0.0.123",),
    domain="example.com",
    search=("example.com", "a.example.com"),
    routes=(HostRoute("192.168.0.0/16", "10.0.0.254"),),
)
PORT = Port(
    id="p1",
    name="web-1",
    network="n1",
    mac="02:00:00:00:00:05",
    addresses=(FixedAddress("s1", "10.0.0.5"), FixedAddress("s1", "10.0.0.6")),
)
OWN, SECOND, OTHER, GATEWAY = (IPv4Address(f"10.0.0.{n}").packed for n in (5, 6, 77, 1))
REQUESTED, SERVER = Option.REQUESTED_ADDRESS, Option.SERVER_ID


def leases(
    subnet: Subnet = SUBNET, port: Port = PORT, interfaces: tuple[RouterInterface, ...] = ()
) -> Leases:
    of_port = leases_of(port, NETWORK, (subnet,), interfaces, 1450)
    assert of_port is not None
    return of_port


def asked(kind: DhcpMessageType, options: dict[int, bytes] | None = None, **fields: bytes | bool) -> Message:
    message = encode_message(
        kind, encode_options(options or {}), xid=XID, is_request=True, **{"mac": MAC, **fields}
    )  # type: ignore[arg-type]
    return decode_message(message)


def replied(message: Message, of_port: Leases | None = None) -> tuple[Datagram, Message]:
    frame = answer(of_port or leases(), message).frame
    assert frame is not None
    datagram = decode_datagram(frame)
    return datagram, decode_message(datagram.payload)


@pytest.mark.parametrize(
    ("message", "kind", "address"),
    [
        (asked(DhcpMessageType.DISCOVER), DhcpMessageType.OFFER, OWN),
        (asked(DhcpMessageType.DISCOVER, {REQUESTED: SECOND}), DhcpMessageType.OFFER, SECOND),
        (asked(DhcpMessageType.DISCOVER, {REQUESTED: OTHER}), DhcpMessageType.OFFER, OWN),
        (asked(DhcpMessageType.REQUEST, {SERVER: GATEWAY, REQUESTED: OWN}), DhcpMessageType.ACK, OWN),
        (asked(DhcpMessageType.REQUEST, {SERVER: GATEWAY, REQUESTED: SECOND}), DhcpMessageType.ACK, SECOND),
        (asked(DhcpMessageType.REQUEST, {SERVER: GATEWAY, REQUESTED: OTHER}), DhcpMessageType.NAK, bytes(4)),
        (asked(DhcpMessageType.REQUEST, {REQUESTED: OWN}), DhcpMessageType.ACK, OWN),
        (asked(DhcpMessageType.REQUEST, {REQUESTED: OTHER}), DhcpMessageType.NAK, bytes(4)),
        (asked(DhcpMessageType.REQUEST, {REQUESTED: b"\x0a"}), DhcpMessageType.NAK, bytes(4)),
        (asked(DhcpMessageType.REQUEST, client=OWN), DhcpMessageType.ACK, OWN),
        (asked(DhcpMessageType.REQUEST, client=OTHER), DhcpMessageType.NAK, bytes(4)),
        (asked(DhcpMessageType.INFORM, client=OTHER), DhcpMessageType.ACK, bytes(4)),
    ],
    ids=[
        "discover",
        "discover its second address",
        "discover a strange address",
        "selecting",
        "selecting its second address",
        "selecting a strange address",
        "init-reboot",
        "init-reboot with a strange address",
        "init-reboot with a broken address",
        "renewing or rebinding",
        "renewing a strange address",
        "inform",
    ],
)
def test_a_client_is_answered(message: Message, kind: DhcpMessageType, address: bytes) -> None:
    _, reply = replied(message)
    assert (DhcpMessageType(reply.kind), reply.yours) == (kind, address)
    assert not reply.is_request
    assert (reply.xid, reply.mac) == (XID, MAC)
    assert reply.options[SERVER] == GATEWAY


@pytest.mark.parametrize(
    "message",
    [
        asked(DhcpMessageType.REQUEST, {SERVER: OTHER, REQUESTED: OWN}),
        asked(DhcpMessageType.REQUEST),
        asked(DhcpMessageType.DISCOVER, relay=b"\x0a\0\0\x0a"),
        asked(DhcpMessageType.DISCOVER, mac=bytes.fromhex("020000000006")),
        asked(DhcpMessageType.RELEASE, {SERVER: GATEWAY}, client=OWN),
        asked(DhcpMessageType.DECLINE, {SERVER: GATEWAY, REQUESTED: OWN}),
        asked(DhcpMessageType.INFORM),
        asked(DhcpMessageType.OFFER),
        decode_message(encode_message(DhcpMessageType.DISCOVER, b"", xid=XID, mac=MAC)),
    ],
    ids=[
        "for another server",
        "a request for nothing",
        "by a relay agent",
        "a strange MAC",
        "release",
        "decline",
        "inform of nobody",
        "a server's message",
        "an answer",
    ],
)
def test_a_client_is_not_answered(message: Message) -> None:
    assert answer(leases(), message).frame is None


def test_a_declined_address_is_reported_if_it_was_given() -> None:
    assert answer(leases(), asked(DhcpMessageType.DECLINE, {REQUESTED: SECOND})).declined == SECOND
    assert answer(leases(), asked(DhcpMessageType.DECLINE, {REQUESTED: OTHER})).declined is None
    assert answer(leases(), asked(DhcpMessageType.RELEASE, client=OWN)).declined is None


@pytest.mark.parametrize(
    ("message", "to", "to_mac"),
    [
        (asked(DhcpMessageType.DISCOVER), OWN, MAC),
        (asked(DhcpMessageType.DISCOVER, wants_broadcast=True), b"\xff" * 4, b"\xff" * 6),
        (asked(DhcpMessageType.REQUEST, client=OWN), OWN, MAC),
        (asked(DhcpMessageType.REQUEST, client=OTHER), b"\xff" * 4, b"\xff" * 6),
        (asked(DhcpMessageType.REQUEST, {REQUESTED: OTHER}), b"\xff" * 4, b"\xff" * 6),
        (asked(DhcpMessageType.INFORM, client=OTHER), OTHER, MAC),
    ],
    ids=["without address", "by broadcast", "with address", "NAK of it", "NAK", "inform"],
)
def test_an_answer_goes_where_rfc_2131_sends_it(message: Message, to: bytes, to_mac: bytes) -> None:
    datagram, reply = replied(message)
    assert (datagram.destination, datagram.destination_mac) == (to, to_mac)
    assert (datagram.source, datagram.source_mac) == (GATEWAY, service_mac("n1"))
    assert (datagram.source_port, datagram.destination_port) == (67, 68)
    assert reply.wants_broadcast == message.wants_broadcast


def test_a_lease_has_all_options_of_its_address() -> None:
    _, reply = replied(asked(DhcpMessageType.DISCOVER))
    assert reply.options == {
        53: b"\2",
        54: GATEWAY,
        51: (3600).to_bytes(4, "big"),
        58: (1800).to_bytes(4, "big"),
        59: (3150).to_bytes(4, "big"),
        1: b"\xff\xff\xff\0",
        3: GATEWAY,
        6: IPv4Address("10.0.0.53").packed + IPv4Address("9.9.9.9").packed,
        26: (1450).to_bytes(2, "big"),
        121: bytes.fromhex("10c0a8 0a0000fe" + "00 0a000001"),
        15: b"example.com",
        12: b"web-1",
        28: IPv4Address("10.0.0.255").packed,
        42: IPv4Address("10.0.0.123").packed,
        119: b"\x07example\x03com\0" + b"\x01a\xc0\0",
    }


def test_dhcp_inform_gets_all_options_but_a_lease() -> None:
    _, offer = replied(asked(DhcpMessageType.DISCOVER))
    _, reply = replied(asked(DhcpMessageType.INFORM, client=OTHER))
    lease = {51: None, 58: None, 59: None, 53: None}
    assert {**reply.options, **lease} == {**offer.options, **lease}
    assert reply.options.keys().isdisjoint({51, 58, 59})


def test_a_nak_says_nothing_but_who_says_it() -> None:
    _, reply = replied(asked(DhcpMessageType.REQUEST, {REQUESTED: OTHER, Option.CLIENT_ID: b"me"}))
    assert reply.options == {53: b"\6", 54: GATEWAY, 61: b"me"}


@pytest.mark.parametrize("kind", [DhcpMessageType.DISCOVER, DhcpMessageType.INFORM])
def test_a_client_identifier_comes_back(kind: DhcpMessageType) -> None:
    _, reply = replied(asked(kind, {Option.CLIENT_ID: b"\1\2\3"}, client=OWN))
    assert reply.options[Option.CLIENT_ID] == b"\1\2\3"


def test_free_options_replace_ours_and_those_of_a_port_the_subnets() -> None:
    subnet = msgspec.structs.replace(
        SUBNET,
        dhcp_options=(DhcpOption(4, 26, "0578"), DhcpOption(4, 66, "61"), DhcpOption(6, 67, "62")),
    )
    port = msgspec.structs.replace(
        PORT, hostname="www", dhcp_options=(DhcpOption(4, 66, "63"), DhcpOption(4, 53, "06"))
    )
    _, reply = replied(asked(DhcpMessageType.DISCOVER), leases(subnet, port))
    assert reply.options[26] == b"\x05\x78"
    assert reply.options[66] == b"c"
    assert reply.options[12] == b"www"
    assert reply.kind == DhcpMessageType.OFFER
    assert 67 not in reply.options


def test_an_option_without_data_leaves_a_default_one_out() -> None:
    port = msgspec.structs.replace(PORT, dhcp_options=(DhcpOption(4, 3, ""), DhcpOption(4, 224, "")))
    _, reply = replied(asked(DhcpMessageType.DISCOVER), leases(port=port))
    assert Option.ROUTER not in reply.options
    assert reply.options[224] == b""


@pytest.mark.parametrize(
    ("server", "addresses", "next_server", "server_name"),
    [
        (b"10.0.0.9", b"", b"\x0a\0\0\x09", b""),
        (b"\x0a\0\0\x09", b"", b"\x0a\0\0\x09", b""),
        (b"boot.example", b"", bytes(4), b"boot.example"),
        (b"tftp", b"", bytes(4), b"tftp"),
        (b"boot.example", b"\x0a\0\0\x07\x0a\0\0\x08", b"\x0a\0\0\x07", b"boot.example"),
        (b"10.0.0.9", b"\x0a\0\0\x07", b"\x0a\0\0\x07", b""),
        (b"10.0.0.9", b"\x0a", b"\x0a\0\0\x09", b""),
    ],
    ids=[
        *("an address", "packed", "a name", "a name as short as an address"),
        *("a name, and addresses", "another address", "half an address"),
    ],
)
def test_clients_that_boot_find_server_and_file_in_the_header(
    server: bytes, addresses: bytes, next_server: bytes, server_name: bytes
) -> None:
    chosen = {66: server, 67: b"pxelinux.0", 150: addresses}
    options = tuple(DhcpOption(4, code, value.hex()) for code, value in chosen.items())
    of = leases(port=msgspec.structs.replace(PORT, dhcp_options=options))
    for kind, wanted in (
        (DhcpMessageType.DISCOVER, OWN),
        (DhcpMessageType.REQUEST, OWN),
        (DhcpMessageType.REQUEST, OTHER),
    ):
        frame = answer(of, asked(kind, {REQUESTED: wanted})).frame
        assert frame is not None
        header = decode_datagram(frame).payload[:236]
        fields = header[20:24], header[44:108].rstrip(b"\0"), header[108:236].rstrip(b"\0")
        is_refused = wanted == OTHER
        assert fields == ((bytes(4), b"", b"") if is_refused else (next_server, server_name, b"pxelinux.0"))


def interface(router: str, address: str) -> RouterInterface:
    return RouterInterface(
        router=router,
        network="n1",
        subnet="s1",
        prefix="10.0.0.0/24",
        address=address,
        mac="02:00:00:00:00:0f",
    )


@pytest.mark.parametrize(
    ("gateway", "interfaces", "router"),
    [
        ("10.0.0.1", (), "10.0.0.1"),
        ("10.0.0.1", (interface("r1", "10.0.0.1"), interface("r2", "10.0.0.2")), "10.0.0.1"),
        (None, (interface("r1", "10.0.0.2"),), "10.0.0.2"),
        ("10.0.0.1", (interface("r1", "10.0.0.2"),), "10.0.0.2"),
    ],
    ids=["gateway alone", "router at the gateway", "router without a gateway", "router beside the gateway"],
)
def test_the_default_router_is_where_one_is(
    gateway: str | None, interfaces: tuple[RouterInterface, ...], router: str
) -> None:
    subnet = msgspec.structs.replace(SUBNET, gateway=gateway)
    _, reply = replied(asked(DhcpMessageType.DISCOVER), leases(subnet, interfaces=interfaces))
    assert reply.options[3] == reply.options[54] == IPv4Address(router).packed


def test_without_gateway_there_is_no_router_and_a_server_all_the_same() -> None:
    subnet = msgspec.structs.replace(SUBNET, gateway=None)
    datagram, reply = replied(asked(DhcpMessageType.DISCOVER), leases(subnet))
    assert 3 not in reply.options
    assert reply.options[121] == bytes.fromhex("10c0a80a0000fe")
    assert datagram.source == reply.options[54] == FALLBACK_SERVER


def test_a_route_leads_to_each_next_hop_outside_the_subnet() -> None:
    """Before the routes that need it."""
    subnet = msgspec.structs.replace(SUBNET, gateway="192.0.2.1", routes=())
    _, reply = replied(asked(DhcpMessageType.DISCOVER), leases(subnet))
    assert reply.options[3] == IPv4Address("192.0.2.1").packed
    assert reply.options[121] == bytes.fromhex("20c0000201 00000000" + "00c0000201")
    routes = HostRoute("10.9.0.0/16", "10.7.0.1"), HostRoute("10.8.0.0/16", "10.7.0.1")
    subnet = msgspec.structs.replace(SUBNET, gateway="10.0.0.1", routes=routes)
    _, reply = replied(asked(DhcpMessageType.DISCOVER), leases(subnet))
    to_hop, by_hop = "200a070001 00000000", "100a09 0a070001" + "100a08 0a070001"
    assert reply.options[121] == bytes.fromhex(to_hop + by_hop + "000a000001")


def test_port_with_metadata_has_a_route_to_it_where_no_router_leads_there() -> None:
    metadata = ("192.0.2.254", "fe80::c000:2fe")
    for gateway, routes in ((None, "20c00002fe00000000"), ("10.0.0.1", "000a000001")):
        subnet = msgspec.structs.replace(SUBNET, gateway=gateway)
        of_port = leases_of(PORT, NETWORK, (subnet,), (), 1450, served=metadata)
        _, reply = replied(asked(DhcpMessageType.DISCOVER), of_port)
        assert reply.options[121] == bytes.fromhex(f"10c0a80a0000fe{routes}")
    bare = msgspec.structs.replace(SUBNET, gateway=None, routes=())
    _, reply = replied(
        asked(DhcpMessageType.DISCOVER), leases_of(PORT, NETWORK, (bare,), (), 1450, served=metadata)
    )
    assert reply.options[121] == bytes.fromhex("20c00002fe00000000")


def test_a_port_without_an_address_for_dhcp_has_no_lease() -> None:
    off = msgspec.structs.replace(SUBNET, dhcp=False)
    assert leases_of(PORT, NETWORK, (off,), (), 1450) is None
    assert leases_of(msgspec.structs.replace(PORT, addresses=()), NETWORK, (SUBNET,), (), 1450) is None


LONG = msgspec.structs.replace(
    SUBNET, dhcp_options=tuple(DhcpOption(4, code, "ab" * 200) for code in (224, 225))
)


def test_a_small_client_gets_what_it_asks_for_as_far_as_it_goes_in() -> None:
    _, reply = replied(
        asked(DhcpMessageType.DISCOVER, {Option.PARAMETERS: bytes((225, 3, 1, 224))}), leases(LONG)
    )
    assert reply.options.keys() == {53, 54, 51, 58, 59, 1, 3, 224}


def test_a_client_with_room_gets_all() -> None:
    _, reply = replied(
        asked(DhcpMessageType.DISCOVER, {Option.MAX_SIZE: (1500).to_bytes(2, "big")}), leases(LONG)
    )
    assert {224, 225, 119, 12} <= reply.options.keys()


@given(st.integers(0, 65535), st.binary(max_size=20), st.lists(st.integers(1, 254), max_size=9, unique=True))
def test_no_answer_is_larger_than_its_client_can_take(size: int, client_id: bytes, codes: list[int]) -> None:
    subnet = msgspec.structs.replace(
        SUBNET, dhcp_options=tuple(DhcpOption(4, code, "ab" * 255) for code in codes)
    )
    options = {Option.MAX_SIZE: size.to_bytes(2, "big"), Option.CLIENT_ID: client_id}
    datagram, reply = replied(asked(DhcpMessageType.DISCOVER, options), leases(subnet))
    assert len(datagram.payload) + 28 <= max(576, min(size, 1450))
    assert {53, 54, 51} <= reply.options.keys()


@given(st.binary(max_size=400), st.sampled_from(list(DhcpMessageType)))
def test_dhcp_client_gets_its_own_address_or_none_for_any_message(data: bytes, kind: DhcpMessageType) -> None:
    with suppress(MalformedMessage):
        message = decode_message(encode_message(kind, b"", xid=XID, mac=MAC, is_request=True)[:243] + data)
        if (frame := answer(leases(LONG), message).frame) is not None:
            reply = decode_message(decode_datagram(frame).payload)
            assert reply.yours in (OWN, SECOND, bytes(4))


def with_options(*texts: str, **fields: str) -> Port:
    return msgspec.structs.replace(PORT, dhcp_options=check_options(map(parse_option, texts)), **fields)


@pytest.mark.parametrize("kind", [DhcpMessageType.DISCOVER, DhcpMessageType.REQUEST])
@pytest.mark.parametrize(
    "texts",
    [
        ("no-ipxe:67=text:loader", "ipxe:67=text:script"),
        ("67=text:loader", "ipxe:67=text:script"),
        ("no-ipxe:67=text:loader", "67=text:script"),
    ],
)
@pytest.mark.parametrize(
    ("says", "file"),
    [({}, b"loader"), ({77: b"other"}, b"loader"), ({175: b"\1"}, b"script"), ({77: b"iPXE"}, b"script")],
)
def test_the_firmware_gets_the_loader_and_ipxe_the_script(
    kind: DhcpMessageType, texts: tuple[str, ...], says: dict[int, bytes], file: bytes
) -> None:
    datagram, reply = replied(asked(kind, {REQUESTED: OWN} | says), leases(port=with_options(*texts)))
    assert reply.options[Option.BOOT_FILE_NAME] == datagram.payload[108:236].rstrip(b"\0") == file


def test_a_ports_option_for_all_clients_replaces_its_subnets_for_ipxe() -> None:
    subnet = msgspec.structs.replace(SUBNET, dhcp_options=(parse_option("ipxe:67=text:script"),))
    for port, file in ((PORT, b"script"), (with_options("67=text:own"), b"own")):
        _, reply = replied(asked(DhcpMessageType.DISCOVER, {175: b"\1"}), leases(subnet, port))
        assert reply.options[Option.BOOT_FILE_NAME] == file


def test_a_ports_lease_time_also_moves_renewal_and_rebinding() -> None:
    port = with_options("51=hex:00000320", "59=hex:00000258")
    _, reply = replied(asked(DhcpMessageType.DISCOVER), leases(port=port))
    assert [int.from_bytes(reply.options[code]) for code in (51, 58, 59)] == [800, 400, 600]


def test_a_request_may_name_the_server_that_an_option_gives() -> None:
    of_port = leases(port=with_options("54=ip:10.0.0.77"))
    _, reply = replied(asked(DhcpMessageType.REQUEST, {SERVER: OTHER, REQUESTED: OWN}), of_port)
    assert (reply.kind, reply.options[SERVER]) == (DhcpMessageType.ACK, OTHER)


def test_a_port_whose_dhcp_is_off_has_no_lease() -> None:
    assert leases_of(with_options("off"), NETWORK, (SUBNET,), (), 1450) is None
    assert leases(port=with_options("6/off")) == leases()


def test_a_guests_own_routes_add_to_its_subnets() -> None:
    own, subnets, default = "100a090a000009", "10c0a80a0000fe", "000a000001"

    def routes(*texts: str, **fields: str) -> str:
        return leases(port=with_options(*texts, **fields)).leases[0].options[121].hex()

    assert routes(f"121=hex:{own}") == own
    assert routes(f"121=hex:{own}", tenant="t") == own + subnets + default
    assert routes(f"121=hex:{own}", "3=hex:", tenant="t") == own + subnets
    assert routes("121=hex:000a000009", tenant="t") == "000a000009" + subnets
