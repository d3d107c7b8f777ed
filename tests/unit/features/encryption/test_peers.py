"""The peers of a host follow from the records of all hosts, and are changed by difference."""

import base64

from msgspec.structs import replace

from plait.features.encryption.paths import endpoints, guides
from plait.features.encryption.peers import PeerDelta, difference, others, peers
from plait.model.underlay.mesh import MeshHost
from plait.net.devices.wireguard import Peer


def host(number: int, **fields: str) -> MeshHost:
    return MeshHost(
        name=f"h{number}",
        address=f"100.64.0.{number}",
        public_key=key(number),
        endpoints=(f"192.0.2.{number}:51820",),
        device=fields.get("device", "a"),
        seen_at=fields.get("seen_at", ""),
    )


def key(number: int) -> str:
    return base64.b64encode(bytes([number]) * 32).decode()


ALL = peers(host(1), [host(2), host(3)])


def test_all_hosts_but_this_one_are_peers() -> None:
    wanted = {key(n): Peer(f"100.64.0.{n}", f"192.0.2.{n}:51820") for n in (2, 3)}
    assert difference({}, ALL, ()) == PeerDelta(wanted)


def test_a_device_that_has_all_peers_is_left_alone() -> None:
    assert difference(ALL, ALL, ALL) == PeerDelta({})


def test_peers_that_the_device_lacks_are_added_again_and_strange_ones_are_removed() -> None:
    found = difference(ALL, ALL, (key(2), key(9)))
    assert found == PeerDelta({key(9): None, key(3): Peer("100.64.0.3", "192.0.2.3:51820")})


def test_a_host_with_a_new_device_is_met_anew_and_one_that_moved_keeps_its_session() -> None:
    moved = replace(host(2), endpoints=("198.51.100.2:51820",))
    after = peers(host(1), [moved, host(3, device="b")])
    found = difference(ALL, after, ALL)
    assert found.changes[key(2)] == Peer("100.64.0.2", "198.51.100.2:51820")
    assert found.anew == {key(3)}


def test_a_key_or_an_address_that_two_hosts_have_stays_with_the_first() -> None:
    same_key = replace(host(4), public_key=key(2))
    same_address = replace(host(5), address="100.64.0.2")
    own_address = replace(host(0), address="100.64.0.1")
    assert others([same_key, same_address, own_address, host(1), host(2)], "h1") == {key(2): host(2)}


def test_a_hidden_host_keeps_its_nat_open_and_leaves_endpoints_alone() -> None:
    hidden = peers(host(1, seen_at="203.0.113.1:7"), [host(2), host(3)])
    found = difference(ALL, hidden, ALL)
    assert found == PeerDelta({key(n): Peer(f"100.64.0.{n}", None, 25) for n in (2, 3)})


def test_a_public_host_keeps_the_endpoint_that_it_learned_from_a_hidden_one() -> None:
    hidden, moved = (peers(host(1), [host(2, seen_at=f"203.0.113.2:{port}")]) for port in (7, 8))
    assert hidden[key(2)].peer.endpoint == "203.0.113.2:7"
    assert difference(peers(host(1), [host(2)]), hidden, hidden).changes == {key(2): Peer("100.64.0.2")}
    assert difference(hidden, moved, hidden).changes == {key(2): Peer("100.64.0.2")}


def test_two_hidden_hosts_send_to_where_others_see_them_also_if_they_learned_another_endpoint() -> None:
    there = host(2, seen_at="203.0.113.2:7")
    before, after = peers(host(1), [there]), peers(host(1, seen_at="203.0.113.1:7"), [there])
    assert difference(before, after, before).changes == {key(2): Peer("100.64.0.2", "203.0.113.2:7", 25)}


def test_two_hosts_of_a_vpc_keep_their_private_path_when_they_learn_of_their_nats() -> None:
    before = peers(host(1), [host(2)])
    after = peers(host(1, seen_at="203.0.113.1:7"), [host(2, seen_at="203.0.113.2:7")])
    working = {(key(2), "192.0.2.2:51820")}
    assert difference(before, after, before, working).changes == {key(2): Peer("100.64.0.2", None, 25)}


def test_hosts_behind_one_nat_try_their_own_addresses_first() -> None:
    one, two = host(1, seen_at="203.0.113.1:7"), host(2, seen_at="203.0.113.1:8")
    assert endpoints(one, two) == ("192.0.2.2:51820", "203.0.113.1:8")


def test_hosts_elsewhere_without_a_nat_can_tell_of_ours() -> None:
    elsewhere = replace(host(2), endpoints=("198.51.100.2:51820",))
    hidden = replace(host(3, seen_at="203.0.113.3:7"), endpoints=("10.1.0.2:51820",))
    assert guides(host(1), [elsewhere, hidden, host(4)]) == [elsewhere]
