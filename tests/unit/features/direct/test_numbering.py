"""Two hosts agree on the numbers of their connections."""

from typing import Literal

import pytest

from plait.features.direct.numbering import (
    IDLE_SWEEPS,
    MAX_OF_PORT,
    MAX_WAITING,
    PATIENCE_S,
    REPEAT_S,
    Accept,
    DirectConnections,
    ForwardPacket,
    Offer,
    Refuse,
    SendMessage,
    StoreConnection,
)
from plait.model.underlay.direct import ConnectionEnds, DirectConnection

OTHER = {"h1": "h2", "h2": "h1"}


def ends(port: int = 1000, protocol: Literal["tcp", "udp"] = "tcp", own: str = "a") -> ConnectionEnds:
    return ConnectionEnds(4, protocol, own, port, "b", 80)


class Pair:
    """h1 and h2. With `nat`, h1 is behind one, which adds so much to its ports and lets no refusal in."""

    def __init__(self, nat: int = 0) -> None:
        self.nat = nat
        self.is_cut = False
        self.hosts = {name: DirectConnections(name, 0) for name in OTHER}
        self.views: dict[str, dict[str, DirectConnection]] = {name: {} for name in OTHER}
        self.delivered: list[tuple[str, bytes]] = []
        self.tunnelled: list[bytes] = []

    def open(self, of: ConnectionEnds, frame: bytes = b"first", host: str = "h1") -> None:
        self.hosts[host].send(OTHER[host], of, frame, 0)
        self.settle()

    def restart(self, host: str) -> None:
        """The host loses all that it knew, and begins with the same number as before."""
        self.hosts[host], self.views[host] = DirectConnections(host, 0), {}

    def sweep(self, host: str, sent: int = 1, received: int = 1) -> None:
        self.hosts[host].sweep(dict.fromkeys(self.views[host], (sent, received)))
        self.settle()

    def settle(self) -> None:
        while outputs := [(name, each) for name, host in self.hosts.items() for each in host.take_output()]:
            for name, each in outputs:
                match each:
                    case StoreConnection(id, None):
                        del self.views[name][id]
                    case StoreConnection(id, DirectConnection() as connection):
                        self.views[name][id] = connection
                    case ForwardPacket():
                        self._forward(name, each)
                    case SendMessage() if not self.is_cut:
                        self._tell(name, each)

    def _forward(self, name: str, forward: ForwardPacket) -> None:
        connection, frame, is_inbound = forward
        if is_inbound:
            self.delivered.append((connection.ends.own, frame))
        elif connection.is_tunnelled:
            self.tunnelled.append(frame)
        else:
            ports = connection.number + self.nat * (name == "h1"), connection.far_port
            self.hosts[OTHER[name]].arrive(name, 4, connection.ends.protocol, ports, frame)

    def _tell(self, name: str, tell: SendMessage) -> None:
        other = self.hosts[OTHER[name]]
        match tell.message:
            case Offer() as offer:
                other.receive_offer(name, 4, offer, port=1, is_behind_nat=bool(self.nat) and name == "h1")
            case Accept(offer):
                other.receive_accept(name, offer)
            case Refuse(number) if not self.nat or name == "h1":
                other.receive_refuse(name, number)


@pytest.mark.parametrize("nat", [0, -7])
def test_packets_wait_for_the_number_and_arrive_in_order(nat: int) -> None:
    pair = Pair(nat)
    pair.hosts["h1"].send("h2", ends(), b"first", 0)

    pair.open(ends(), b"second")

    assert pair.delivered == [("b", b"first"), ("b", b"second")]
    (near,), (far,) = (view.values() for view in pair.views.values())
    assert (far.number, far.far_port) == (near.number, near.number + nat)
    assert far.ends == ConnectionEnds(4, "tcp", "b", 80, "a", 1000)


def test_two_hosts_never_choose_one_number() -> None:
    pair = Pair()
    for port in range(20):
        for host in OTHER:
            pair.hosts[host].send(OTHER[host], ends(port), b"", 0)
    pair.settle()

    assert len(pair.delivered) == len(pair.views["h1"]) == len(pair.views["h2"]) == 40


def test_an_offer_is_repeated_and_then_the_tunnel_is_taken_for_a_while() -> None:
    pair = Pair()
    pair.is_cut = True
    pair.open(ends(1), b"lost offer")
    pair.is_cut = False
    assert pair.hosts["h1"].next_deadline() == REPEAT_S
    pair.hosts["h1"].tick(REPEAT_S)
    pair.settle()
    pair.is_cut = True
    pair.open(ends(2), b"no answer")
    pair.hosts["h1"].tick(PATIENCE_S)
    pair.open(ends(2), b"next")

    assert (pair.delivered, pair.tunnelled) == ([("b", b"lost offer")], [b"no answer", b"next"])
    assert pair.hosts["h1"].next_deadline() is None
    pair.sweep("h1")
    assert [each.ends for each in pair.views["h1"].values()] == [ends(1)]


def test_a_number_that_is_given_again_never_leads_to_the_former_endpoint() -> None:
    pair = Pair()
    pair.open(ends())
    pair.restart("h1")

    pair.open(ConnectionEnds(4, "tcp", "c", 1000, "d", 80), b"other tenant")
    assert not pair.views["h2"]
    pair.hosts["h1"].tick(REPEAT_S)
    pair.settle()

    assert pair.delivered == [("b", b"first"), ("d", b"other tenant")]


def test_a_host_that_lost_a_number_makes_the_other_forget_it() -> None:
    pair = Pair()
    pair.open(ends())
    pair.restart("h2")

    pair.open(ends(), b"lost")

    assert pair.views == {"h1": {}, "h2": {}}


@pytest.mark.parametrize("trouble", ["server lost it", "NAT lost it"])
def test_a_connection_behind_a_nat_heals_when_nothing_comes_back(trouble: str) -> None:
    pair = Pair(nat=-7)
    pair.open(ends())
    if trouble == "server lost it":
        pair.restart("h2")
    else:
        pair.nat = -8
    pair.open(ends(), b"lost")

    pair.sweep("h1", sent=2, received=0)
    pair.open(ends(), b"healed")

    assert [frame for _, frame in pair.delivered] == [b"first", b"healed"]


@pytest.mark.parametrize("nat", [0, -7])
def test_a_packet_from_another_port_does_not_take_over_a_connection(nat: int) -> None:
    pair = Pair(nat)
    pair.open(ends())
    (before,) = pair.views["h2"].values()

    pair.hosts["h2"].arrive("h1", 4, "tcp", (9, before.number), b"foreign")

    assert pair.hosts["h2"].take_output() == []


@pytest.mark.parametrize(
    ("protocol", "received", "is_closed", "sweeps"),
    [("tcp", 1, False, IDLE_SWEEPS["tcp"]), ("tcp", 1, True, 1), ("tcp", 0, False, 1), ("udp", 0, False, 5)],
    ids=["open", "closed", "unanswered", "udp"],
)
def test_an_idle_connection_is_forgotten(
    protocol: Literal["tcp", "udp"], received: int, is_closed: bool, sweeps: int
) -> None:
    pair = Pair()
    pair.open(ends(protocol=protocol))
    if is_closed:
        pair.hosts["h1"].close(*pair.views["h1"])

    for _ in range(sweeps):
        pair.sweep("h1", received=received)
        assert pair.views["h1"]
    pair.sweep("h1", received=received)

    assert (pair.views["h1"], len(pair.hosts["h1"])) == ({}, 0)


def test_an_endpoint_that_scans_leaves_numbers_for_others() -> None:
    pair = Pair()
    for port in range(MAX_OF_PORT + 1):
        pair.open(ends(port))
    pair.open(ends(own="other"), b"other")

    assert (len(pair.delivered), pair.tunnelled) == (MAX_OF_PORT + 1, [b"first"])


def test_offers_without_an_answer_are_bounded() -> None:
    pair = Pair()
    pair.is_cut = True
    for port in range(MAX_WAITING + 3):
        pair.open(ends(port))

    assert (len(pair.hosts["h1"]), len(pair.tunnelled)) == (MAX_WAITING, 3)
