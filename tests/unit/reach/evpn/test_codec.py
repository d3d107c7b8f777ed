"""Routes as GoBGP's messages and back, for both of its versions; and what is no route."""

import random
from contextlib import suppress

import pytest

from plait.reach.evpn.codec import EVPN, Withdrawal, decode, encode, encode_membership
from plait.reach.evpn.gobgp_pb import gobgp_pb2 as pb
from plait.reach.evpn.routes import FloodRoute, MacRoute, Route
from plait.reach.evpn.wrapping import InAny, InOneof, Wrapping
from plait.wire.errors import MalformedMessage

from .routes import MAC, TARGET, prefix_route, route

WRAPPINGS = [pytest.param(InAny(), id="3"), pytest.param(InOneof(), id="4")]
VTEP = "172.16.0.1"
ROUTES: list[Route] = [
    route(VTEP),
    route(VTEP, ip="10.0.0.1", sequence=7, is_sticky=True),
    route(VTEP, ip="fd00::1", rd="65000:1", targets=frozenset({TARGET, "4200000000:7", "192.0.2.1:8"})),
    route("fd00:16::1", rd="4200000000:5", vni=0xFFFFFF, encapsulation=19, record=None),
    route(VTEP, ip="10.0.0.1", router_vni=7000, router_mac="02:50:ac:10:00:01"),
    prefix_route("10.1.0.0/16"),
    prefix_route("fd00:1::5/128", at="fd00:16::1"),
    prefix_route("::/0"),
    FloodRoute(rd=f"{VTEP}:5000", vni=5000, vtep=VTEP, targets=frozenset({TARGET})),
    FloodRoute(rd=f"{VTEP}:5000", vni=5000, vtep="fd00:16::1", targets=frozenset()),
]


@pytest.mark.parametrize("wrapping", WRAPPINGS)
@pytest.mark.parametrize("one", ROUTES)
def test_a_route_comes_back_as_it_was(one: Route, wrapping: Wrapping) -> None:
    sent = pb.Path.FromString(encode(one, wrapping).SerializeToString())
    assert decode(sent, wrapping) == one
    assert decode(encode(one, wrapping, withdraw=True), wrapping) == Withdrawal(one.key)


def test_a_sequence_that_outranks_a_neighbour_s_last_one_is_sent_as_the_last() -> None:
    sent = encode(route(VTEP, sequence=1 << 32), InAny())
    assert decode(sent, InAny()) == route(VTEP, sequence=0xFFFFFFFF)


def test_version_4_has_a_route_in_the_field_of_its_kind() -> None:
    """osrg/gobgp, proto/api/nlri.proto: `NLRI.evpn_macadv` = 6, there `mac_address` = 4."""
    data = encode(route(VTEP), InOneof()).nlri
    assert data[0] == 6 << 3 | 2
    assert b"\x22\x11" + MAC.encode() in data


@pytest.mark.parametrize(("target", "field"), [(TARGET, 1), ("192.0.2.1:8", 2), ("4200000000:7", 3)])
def test_version_4_has_other_fields_for_targets_that_are_wanted(target: str, field: int) -> None:
    """osrg/gobgp, proto/api/extcom.proto: `RouteTarget` numbers kinds otherwise than `ExtendedCommunity`."""
    nlri = encode_membership(target, 65000, InOneof()).nlri
    _, membership = InOneof().unwrap(nlri, {"RouteTargetMembershipNLRI": None})
    assert pb.RouteTargetMembershipNLRI.FromString(membership).rt[0] == field << 3 | 2


@pytest.mark.parametrize("wrapping", WRAPPINGS)
def test_unused_route_types_are_skipped(wrapping: Wrapping) -> None:
    assert decode(encode_membership(TARGET, 65000, wrapping), wrapping) is None
    segment = pb.Any(type_url="type.googleapis.com/apipb.EVPNEthernetSegmentRoute").SerializeToString()
    assert decode(pb.Path(nlri=segment, family=EVPN), InAny()) is None


@pytest.mark.parametrize(
    "broken",
    [
        {"mac": "nonsense"},
        {"mac": "01:00:5e:00:00:01"},
        {"ip": "10.0.0.300"},
        {"ip": "ff02::1"},
        {"vtep": "nowhere"},
        {"vtep": "0.0.0.0"},
        {"vtep": "224.0.0.1"},
    ],
)
def test_a_route_with_impossible_values_is_malformed(broken: dict[str, object]) -> None:
    path = encode(
        MacRoute(**({"rd": "1:1", "mac": MAC, "vni": 1, "vtep": VTEP, "targets": frozenset()} | broken)),
        InAny(),
    )  # type: ignore[arg-type]
    with pytest.raises(MalformedMessage):
        decode(path, InAny())


def test_a_route_without_next_hop_or_vni_is_malformed() -> None:
    whole = encode(route(VTEP), InAny())
    with pytest.raises(MalformedMessage, match="next hop"):
        decode(pb.Path(nlri=whole.nlri, family=EVPN), InAny())


@pytest.mark.parametrize("wrapping", WRAPPINGS)
@pytest.mark.parametrize("seed", range(20))
def test_decoder_raises_only_malformed_for_any_path(seed: int, wrapping: Wrapping) -> None:
    dice = random.Random(seed)
    for _ in range(200):
        path = encode(dice.choice(ROUTES), wrapping)
        fields = [bytearray(path.nlri), *map(bytearray, path.pattrs)]
        for _ in range(dice.randint(1, 4)):
            field = dice.choice(fields)
            field[dice.randrange(len(field))] = dice.randrange(256)
        broken = pb.Path(nlri=bytes(fields[0]), pattrs=[bytes(each) for each in fields[1:]], family=EVPN)
        with suppress(MalformedMessage):
            decode(broken, wrapping)
