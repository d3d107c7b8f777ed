"""A DHCPv6 client's questions and what they are answered, case by case as in RFC 8415."""

from contextlib import suppress
from ipaddress import IPv6Address

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from plait.intent.ports.dhcp_options import parse_option
from plait.model.entities import DhcpOption, FixedAddress, Ipv6Mode, Network, Port, Subnet
from plait.protocols.assignment import Assignment, assignment_of
from plait.protocols.dhcpv6 import answer
from plait.protocols.identity import link_local, server_duid, service_mac
from plait.wire import dhcpv6
from plait.wire.datagram import decode_datagram
from plait.wire.dhcpv6 import (
    Association,
    Dhcpv6MessageType,
    Message,
    Option,
    Status,
    decode_message,
    decode_options,
)
from plait.wire.errors import MalformedMessage

MAC = bytes.fromhex("020000000005")
SOURCE = link_local(MAC)
CLIENT, SERVER = b"\0\3\0\1client", server_duid("n1")
NETWORK = Network(id="n1", name="web", vni=5000)
SUBNET = Subnet(
    id="s1",
    name="web-6",
    network="n1",
    prefix="fd00:10::/64",
    gateway="fd00:10::1",
    lease_s=3000,
    dns=("10.0.0.53", "fd00::53"),
    ntp=("fd00::123",),
    search=("example.com",),
)
PORT = Port(
    id="p1",
    name="web-1",
    network="n1",
    mac="02:00:00:00:00:05",
    addresses=(FixedAddress("s1", "fd00:10::5"), FixedAddress("s1", "fd00:10::6")),
)
OWN, SECOND, STALE, STRANGE = (
    IPv6Address(text).packed for text in ("fd00:10::5", "fd00:10::6", "fd00:10::77", "fd00:99::5")
)
ONE = b"\0\0\0\1"


def assigned(subnet: Subnet = SUBNET, port: Port = PORT) -> Assignment:
    of_port = assignment_of(port, NETWORK, (subnet,))
    assert of_port is not None
    return of_port


def na(*addresses: bytes, id: bytes = ONE) -> Association:
    return Association(Option.IA_NA, id, addresses)


def asked(
    kind: Dhcpv6MessageType, *associations: Association, server: bytes | None = None, **more: object
) -> Message:
    fields = {"client_id": CLIENT, "server_id": server, "associations": associations, **more}
    return Message(kind, b"\1\2\3", **fields)  # type: ignore[arg-type]


def replied(
    message: Message, assignment: Assignment | None = None
) -> tuple[Dhcpv6MessageType, dict[int, list[bytes]]]:
    frame = answer(assignment or assigned(), message, mac=MAC, source=SOURCE).frame
    assert frame is not None
    datagram = decode_datagram(frame)
    assert (datagram.destination_mac, datagram.destination) == (MAC, SOURCE)
    assert (datagram.source_mac, datagram.source) == (service_mac("n1"), link_local(service_mac("n1")))
    assert (datagram.source_port, datagram.destination_port) == (547, 546)
    options: dict[int, list[bytes]] = {}
    for code, value in decode_options(datagram.payload[4:]):
        options.setdefault(code, []).append(value)
    assert datagram.payload[1:4] == message.xid
    assert options.pop(Option.SERVER_ID) == [SERVER]
    assert options.pop(Option.CLIENT_ID, None) == (None if message.client_id is None else [CLIENT])
    return Dhcpv6MessageType(datagram.payload[0]), options


def addresses(association: bytes) -> dict[bytes, int]:
    """Address -> seconds that it counts."""
    given = (value for code, value in decode_options(association[12:]) if code == Option.IA_ADDRESS)
    return {value[:16]: int.from_bytes(value[20:24], "big") for value in given}


def status(options: bytes) -> Status | None:
    value = dict(decode_options(options)).get(Option.STATUS)
    return None if value is None else Status(int.from_bytes(value[:2], "big"))


@pytest.mark.parametrize(
    ("message", "kind"),
    [
        (asked(Dhcpv6MessageType.SOLICIT, na()), Dhcpv6MessageType.ADVERTISE),
        (asked(Dhcpv6MessageType.SOLICIT, na(STALE)), Dhcpv6MessageType.ADVERTISE),
        (asked(Dhcpv6MessageType.SOLICIT, na(), wants_rapid_commit=True), Dhcpv6MessageType.REPLY),
        (asked(Dhcpv6MessageType.REQUEST, na(), server=SERVER), Dhcpv6MessageType.REPLY),
        (asked(Dhcpv6MessageType.REQUEST, na(OWN), server=SERVER), Dhcpv6MessageType.REPLY),
        (asked(Dhcpv6MessageType.REQUEST, na(STALE), server=SERVER), Dhcpv6MessageType.REPLY),
        (asked(Dhcpv6MessageType.RENEW, na(OWN), server=SERVER), Dhcpv6MessageType.REPLY),
        (asked(Dhcpv6MessageType.RENEW, na(OWN), server=b"a former server"), Dhcpv6MessageType.REPLY),
        (asked(Dhcpv6MessageType.REBIND, na(OWN, SECOND)), Dhcpv6MessageType.REPLY),
    ],
    ids=[
        "solicit",
        "solicit another",
        "rapid",
        "request",
        "request one",
        "request another",
        "renew",
        "renew with a former server",
        "rebind",
    ],
)
def test_a_client_gets_all_addresses_of_its_port(message: Message, kind: Dhcpv6MessageType) -> None:
    got, options = replied(message)
    assert got == kind
    assert (Option.RAPID_COMMIT in options) == message.wants_rapid_commit
    (association,) = options[Option.IA_NA]
    assert association[:4] == ONE
    assert [int.from_bytes(association[at : at + 4], "big") for at in (4, 8)] == [1500, 2400]
    assert addresses(association) == {OWN: 3000, SECOND: 3000}


@pytest.mark.parametrize("kind", [Dhcpv6MessageType.RENEW, Dhcpv6MessageType.REBIND])
def test_an_address_that_the_port_has_no_more_ends_at_once(kind: Dhcpv6MessageType) -> None:
    server = SERVER if kind is Dhcpv6MessageType.RENEW else None
    _, options = replied(asked(kind, na(OWN, STALE), server=server))
    assert addresses(options[Option.IA_NA][0]) == {OWN: 3000, SECOND: 3000, STALE: 0}


@pytest.mark.parametrize(
    ("message", "code", "expected"),
    [
        (asked(Dhcpv6MessageType.REQUEST, na(STRANGE), server=SERVER), Option.IA_NA, Status.NOT_ON_LINK),
        (
            asked(Dhcpv6MessageType.SOLICIT, na(), Association(Option.IA_PD, ONE)),
            Option.IA_PD,
            Status.NO_PREFIX,
        ),
    ],
    ids=["another link's address", "a prefix"],
)
def test_dhcpv6_reply_has_a_status_when_an_address_can_not_be_given(
    message: Message, code: Option, expected: Status
) -> None:
    _, options = replied(message)
    assert status(options[code][0][12:]) == expected


def test_temporary_and_further_associations_get_no_addresses() -> None:
    _, options = replied(
        asked(Dhcpv6MessageType.SOLICIT, na(), na(id=b"\0\0\0\2"), Association(Option.IA_TA, ONE))
    )
    first, second = options[Option.IA_NA]
    assert addresses(first).keys() == {OWN, SECOND}
    assert status(second[12:]) == Status.NO_ADDRESSES
    assert status(options[Option.IA_TA][0][4:]) == Status.NO_ADDRESSES


@pytest.mark.parametrize(
    ("kind", "server", "expected"),
    [
        (Dhcpv6MessageType.SOLICIT, None, Status.NO_ADDRESSES),
        (Dhcpv6MessageType.REQUEST, SERVER, Status.NO_ADDRESSES),
        (Dhcpv6MessageType.RENEW, SERVER, Status.NO_BINDING),
        (Dhcpv6MessageType.REBIND, None, Status.NO_BINDING),
    ],
)
def test_a_stateless_subnet_gives_no_addresses(
    kind: Dhcpv6MessageType, server: bytes | None, expected: Status
) -> None:
    stateless = msgspec.structs.replace(SUBNET, ipv6_mode=Ipv6Mode.STATELESS)
    _, options = replied(asked(kind, na(OWN), server=server), assigned(stateless))
    assert status(options[Option.IA_NA][0][12:]) == expected


@pytest.mark.parametrize(
    ("confirmed", "expected"),
    [((OWN,), Status.SUCCESS), ((OWN, SECOND), Status.SUCCESS), ((OWN, STRANGE), Status.NOT_ON_LINK)],
)
def test_a_client_that_moved_learns_whether_its_addresses_are_right(
    confirmed: tuple[bytes, ...], expected: Status
) -> None:
    kind, options = replied(asked(Dhcpv6MessageType.CONFIRM, na(*confirmed)))
    assert kind == Dhcpv6MessageType.REPLY
    assert int.from_bytes(options[Option.STATUS][0][:2], "big") == expected


@pytest.mark.parametrize("kind", [Dhcpv6MessageType.RELEASE, Dhcpv6MessageType.DECLINE])
def test_a_release_or_decline_is_acknowledged(kind: Dhcpv6MessageType) -> None:
    message = asked(kind, na(OWN), na(STRANGE, id=b"\0\0\0\2"), server=SERVER)
    _, options = replied(message)
    assert options[Option.STATUS][0][:2] == b"\0\0"
    (unknown,) = options[Option.IA_NA]
    assert unknown[:4] == b"\0\0\0\2"
    assert status(unknown[12:]) == Status.NO_BINDING
    declined = answer(assigned(), message, mac=MAC, source=SOURCE).declined
    assert declined == ((OWN,) if kind is Dhcpv6MessageType.DECLINE else ())


def test_dhcpv6_information_request_gets_the_requested_options() -> None:
    free = msgspec.structs.replace(SUBNET, dhcp_options=(DhcpOption(6, 59, "61"), DhcpOption(6, 2, "00")))
    port = msgspec.structs.replace(PORT, dhcp_options=(DhcpOption(6, 59, "62"),))
    everything = frozenset(range(100))
    kind, options = replied(
        asked(Dhcpv6MessageType.INFORMATION_REQUEST, requested=everything), assigned(free, port)
    )
    assert kind == Dhcpv6MessageType.REPLY
    ntp = IPv6Address("fd00::123").packed
    assert options == {
        Option.DNS_SERVERS: [IPv6Address("fd00::53").packed],
        Option.DOMAIN_LIST: [b"\x07example\x03com\0"],
        Option.SNTP_SERVERS: [ntp],
        Option.NTP_SERVER: [b"\0\1\0\x10" + ntp],
        Option.REFRESH_TIME: [(3000).to_bytes(4, "big")],
        59: [b"b"],
    }
    _, options = replied(
        asked(Dhcpv6MessageType.INFORMATION_REQUEST, requested=frozenset({23}), client_id=None)
    )
    assert options.keys() == {23}


@pytest.mark.parametrize(
    "message",
    [
        asked(Dhcpv6MessageType.SOLICIT, na(), server=SERVER),
        asked(Dhcpv6MessageType.SOLICIT, na(), client_id=None),
        asked(Dhcpv6MessageType.REQUEST, na()),
        asked(Dhcpv6MessageType.REQUEST, na(), server=b"somebody else"),
        asked(Dhcpv6MessageType.REQUEST, na(OWN), server=b"somebody else"),
        asked(Dhcpv6MessageType.RENEW, na(STALE), server=b"somebody else"),
        asked(Dhcpv6MessageType.RENEW, na(OWN)),
        asked(Dhcpv6MessageType.REBIND, na(OWN), server=SERVER),
        asked(Dhcpv6MessageType.CONFIRM, na(OWN), server=SERVER),
        asked(Dhcpv6MessageType.CONFIRM, na()),
        asked(Dhcpv6MessageType.RELEASE, na(OWN)),
        asked(Dhcpv6MessageType.INFORMATION_REQUEST, na()),
        asked(Dhcpv6MessageType.INFORMATION_REQUEST, server=b"somebody else"),
        asked(Dhcpv6MessageType.ADVERTISE, na(OWN)),
        asked(Dhcpv6MessageType.REPLY, na(OWN)),
    ],
)
def test_dhcpv6_ignores_messages_that_rfc_8415_discards(message: Message) -> None:
    assert answer(assigned(), message, mac=MAC, source=SOURCE).frame is None


def test_a_strange_mac_is_not_answered() -> None:
    assert (
        answer(assigned(), asked(Dhcpv6MessageType.SOLICIT, na()), mac=b"\2" * 6, source=SOURCE).frame is None
    )


@pytest.mark.parametrize("mode", [Ipv6Mode.SLAAC, Ipv6Mode.OFF])
def test_other_modes_have_no_dhcpv6(mode: Ipv6Mode) -> None:
    assert assignment_of(PORT, NETWORK, (msgspec.structs.replace(SUBNET, ipv6_mode=mode),)) is None


@given(st.binary(max_size=300), st.sampled_from(list(Dhcpv6MessageType)), st.booleans())
def test_dhcpv6_client_gets_its_own_addresses_or_none_for_any_message(
    data: bytes, kind: Dhcpv6MessageType, names_server: bool
) -> None:
    head = dhcpv6.encode_option(Option.CLIENT_ID, CLIENT)
    if names_server:
        head += dhcpv6.encode_option(Option.SERVER_ID, SERVER)
    with suppress(MalformedMessage):
        message = decode_message(bytes((kind,)) + b"\1\2\3" + head + data)
        frame = answer(assigned(), message, mac=MAC, source=SOURCE).frame
        assert frame is None or len(frame) <= 1514


def test_the_largest_answer_fits_into_a_packet_that_every_link_carries() -> None:
    many = tuple(IPv6Address(f"fd00:10::{n:x}").packed for n in range(100, 144))
    subnet = msgspec.structs.replace(
        SUBNET,
        dns=tuple(f"fd00::{n:x}" for n in range(1, 30)),
        ntp=tuple(f"fd00::{n:x}" for n in range(1, 30)),
        search=tuple(f"{'x' * 60}.example{n}.com" for n in range(30)),
        dhcp_options=tuple(DhcpOption(6, code, "ab" * 255) for code in range(100, 110)),
    )
    port = msgspec.structs.replace(
        PORT, addresses=tuple(FixedAddress("s1", f"fd00:10::{n:x}") for n in range(1, 33))
    )
    associations = tuple(na(*many, id=bytes((0, 0, 0, n))) for n in range(40))
    message = asked(
        Dhcpv6MessageType.REBIND, *associations, requested=frozenset(range(200)), client_id=bytes(130)
    )
    frame = answer(assigned(subnet, port), message, mac=MAC, source=SOURCE).frame
    assert frame is not None
    assert len(frame) <= 14 + 1280
    (association,) = (
        value for code, value in decode_options(decode_datagram(frame).payload[4:]) if len(value) > 800
    )
    assert set(addresses(association).values()) == {3000}


def with_options(*texts: str) -> Port:
    return msgspec.structs.replace(PORT, dhcp_options=tuple(map(parse_option, texts)))


@pytest.mark.parametrize(
    ("says", "url", "vendor_classes"),
    [
        (b"", b"http://b/loader", None),
        (b"\0\x0f\0\6\0\4iPXE", b"http://b/script", None),
        (b"\0\x10\0\x15\0\0\1\x57\0\x0fHTTPClient:Arch", b"http://b/loader", [b"\0\0\1\x57\0\x0aHTTPClient"]),
    ],
    ids=["PXE", "iPXE", "HTTP boot"],
)
def test_the_firmware_gets_the_loader_and_ipxe_the_script(
    says: bytes, url: bytes, vendor_classes: list[bytes] | None
) -> None:
    port = with_options("no-ipxe:6/59=text:http://b/loader", "ipxe:6/59=text:http://b/script")
    solicit = b"\1\1\2\3" + b"\0\1\0\x0a" + CLIENT + b"\0\6\0\2\0\x3b" + says
    _, options = replied(decode_message(solicit), assigned(port=port))
    assert (options[59], options.get(16)) == ([url], vendor_classes)


def test_a_ports_options_replace_the_servers_id_and_the_refresh_time() -> None:
    of_port = assigned(port=with_options("6/2=hex:00030001020000000009", "6/32=hex:00001000"))
    assert (of_port.duid.hex(), of_port.refresh_s) == ("00030001020000000009", 4096)


def test_a_port_whose_dhcpv6_is_off_gets_nothing() -> None:
    assert assignment_of(with_options("6/off"), NETWORK, (SUBNET,)) is None
    assert assigned(port=with_options("off")) == assigned()
