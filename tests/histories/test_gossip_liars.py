"""Members that have the keys and lie, or talk nonsense: nobody believes them, and nobody stops."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from random import Random

import pytest
from msgspec import structs
from tests.support.gossip.cluster import Cluster, Host, QuickSigner

from plait.reach.gossip.authors import Authors
from plait.reach.gossip.knowledge import Contradicted, Unsigned
from plait.reach.gossip.log import LIVES, Log, begun
from plait.wire.errors import MalformedMessage
from plait.wire.gossip import messages
from plait.wire.gossip.messages import AnyMessage, Delta, decode, encode, encoded_name, packet

UNSIGNED = bytes(64)


def cluster_where_h1_says_the_truth(count: int = 9, seed: int = 1) -> Cluster:
    cluster = Cluster(seed)
    cluster.is_recording = True
    cluster.start_acquainted(count, "n")
    cluster.run(2)
    cluster.write("h1", "n", "p", b"true")
    cluster.run(1)
    return cluster


def send(host: Host, *messages: AnyMessage, sender: str = "h2") -> None:
    host.receive(packet(encoded_name(sender), [*map(encode, messages)]), sender)


def refused(cluster: Cluster) -> list[tuple[str, Unsigned]]:
    """Return each host that refused a record, and its event."""
    return [
        (host.name, event)
        for host in cluster.living()
        for event in host.events
        if isinstance(event, Unsigned)
    ]


def true_log(cluster: Cluster) -> Log:
    return cluster.hosts["h1"].node.know.topics["n"].get("h1")


def signed_by_h2(log: Log) -> Delta:
    return Authors("h2", QuickSigner("h2")).signed("n", log).since("n", 0)


AHEAD = [1, 1000, 19 * 365 * 86_400_000]


@pytest.mark.parametrize("ahead_ms", AHEAD)
@pytest.mark.parametrize("base", [0, 1], ids=["all", "a change"])
def test_forged_records_of_another_host_are_refused_and_their_sender_named(ahead_ms: int, base: int) -> None:
    """By whatever he signs it: not at all, himself, or with what the other has signed of something else."""
    cluster = cluster_where_h1_says_the_truth()
    true = true_log(cluster)
    version = true.version + ahead_ms * LIVES
    lie = (("p", b"lie"), ("q", b"lie"))
    for victim, signature in (
        ("h3", UNSIGNED),
        ("h4", signed_by_h2(begun("h1", version, lie)).signature),
        ("h5", true.signature),
        ("h6", cluster.hosts["h1"].node.know.cards.get("h1").signature),
    ):
        send(cluster.hosts[victim], Delta("n", "h1", true.version if base else 0, version, lie, signature))
        assert refused(cluster)[-1] == (victim, Unsigned("n", "h1", "h2"))
    cluster.run(1)
    assert cluster.disagreements("n") == []
    assert len(refused(cluster)) == 4
    assert true_log(cluster) == true, "h1 had to say it again"


def test_signature_counts_only_for_its_own_topic_and_host() -> None:
    """A host in two networks signs for each of them separately."""
    cluster = cluster_where_h1_says_the_truth()
    for host in cluster.living():
        cluster.take_part(host.name, ["n", "m"])
    cluster.run(1)
    true = true_log(cluster).since("", 0)
    send(cluster.hosts["h3"], structs.replace(true, topic="m"))
    send(cluster.hosts["h4"], structs.replace(true, topic="m", owner="h5"))
    assert [(victim, event.owner) for victim, event in refused(cluster)] == [("h3", "h1"), ("h4", "h5")]
    assert cluster.disagreements("m") == []


def test_nobody_takes_the_name_of_another() -> None:
    """With a card of his own making, newer than the true one."""
    cluster = cluster_where_h1_says_the_truth()
    liar = QuickSigner("liar")
    card = cluster.hosts["h1"].node.know.cards.get("h1")
    version = card.version + LIVES
    for key in (liar.public, QuickSigner("h1").public):
        mine = begun("h1", version, [("at", b"liar"), ("signs", key), ("+n", b"%d" % version)])
        send(cluster.hosts["h3"], Authors("h1", liar).signed("", mine).since("", 0))
    assert [event.owner for _, event in refused(cluster)] == ["h1", "h1"]
    assert cluster.hosts["h3"].node.know.members.find("h1") == ("h1", card.version)


def test_a_host_that_lost_its_key_is_believed_once_the_store_tells_of_the_new_one() -> None:
    cluster = cluster_where_h1_says_the_truth()
    new = QuickSigner("h1 after its disk was changed")
    cluster.signers["h1"] = new
    cluster.written["n"].clear()
    cluster.kill("h1")
    cluster.start("h1", ["n"])
    cluster.run(3)
    cluster.write("h1", "n", "p", b"new")
    cluster.run(3)
    others = [host for host in cluster.living() if host.name != "h1"]
    assert all(b"new" not in cluster.known(host, "n").values() for host in others)
    for host in cluster.living():
        host.node.know.authors.stored_keys = {"h1": new.public}
    cluster.run(5)
    assert cluster.disagreements("n") == cluster.mistaken() == []


def test_host_asks_for_a_card_when_endpoints_arrive_before_it() -> None:
    cluster = cluster_where_h1_says_the_truth()
    cluster.hosts["h3"].node.know.cards.drop("h1")
    cluster.hosts["h3"].node.know.topics["n"].drop("h1")
    send(cluster.hosts["h3"], true_log(cluster).since("n", 0))
    cluster.run(0.01)
    assert cluster.disagreements("n") == []


def test_forged_record_with_the_highest_version_is_refused() -> None:
    """Its owner, if it overruled that, would not be understood any more."""
    cluster = cluster_where_h1_says_the_truth()
    last = 2**62 - 1
    for lie in (
        Delta("n", "h1", 0, last, (("p", b"lie"),), UNSIGNED),
        messages.Accusation("h1", last, True, "h2"),
        messages.Heads("gone", 0, (("h1", last, False),)),
    ):
        for victim in ("h1", "h3"):
            with suppress(MalformedMessage):
                send(cluster.hosts[victim], lie)
    cluster.write("h1", "n", "q", b"true")
    cluster.run(1)
    assert cluster.disagreements("n") == cluster.mistaken() == []


@pytest.mark.parametrize("seed", range(2))
def test_forwarded_record_is_refused_when_it_was_changed_on_the_way(seed: int) -> None:
    """Its version and its signature are the true ones."""
    cluster = cluster_where_h1_says_the_truth(seed=seed)
    carry = cluster.network.carry

    def change(source, target, packets, is_stream, deliver) -> None:
        carry(source, target, tuple(map(changed, packets)) if source == "h2" else packets, is_stream, deliver)

    def changed(data: bytes) -> bytes:
        messages = [
            structs.replace(each, records=tuple((key, b"lie") for key, _ in each.records))
            if isinstance(each, Delta) and (each.topic, each.owner) == ("n", "h1")
            else each
            for each in decode(data).messages
        ]
        return packet(encoded_name("h2"), [*map(encode, messages)])

    cluster.network.carry = change  # type: ignore[method-assign]
    for number in range(10):
        cluster.write("h1", "n", f"p{number}", b"true")
        cluster.run(0.1)
        assert all(b"lie" not in cluster.known(host, "n").values() for host in cluster.living())
    cluster.run(1)
    assert cluster.disagreements("n") == []
    assert {event for _, event in refused(cluster)} == {Unsigned("n", "h1", "h2")}


def test_host_overrules_records_that_it_never_sent() -> None:
    """It may be from an earlier life, whose key was lost."""
    cluster = cluster_where_h1_says_the_truth()
    version = true_log(cluster).version + 10**6 * LIVES
    send(cluster.hosts["h1"], Delta("n", "h1", 0, version, (("p", b"lie"),), UNSIGNED))
    assert Contradicted("n", "h2") in cluster.hosts["h1"].events
    cluster.run(1)
    assert cluster.disagreements("n") == []


@pytest.mark.parametrize("address", [b"", b"x" * 256])
def test_a_member_without_a_usable_address_is_not_asked_for(address: bytes) -> None:
    """A host with such an address could not ask others to ping it: they would not understand the request."""
    cluster = cluster_where_h1_says_the_truth(5)
    version = cluster.hosts["h1"].node.know.cards.get("h1").version
    stranger = QuickSigner("stranger")
    card = begun("stranger", version, [("at", address), ("signs", stranger.public)])
    send(cluster.hosts["h3"], Authors("stranger", stranger).signed("", card).since("", 0))
    assert "stranger" in cluster.hosts["h3"].up
    cluster.run(5)
    assert cluster.downs == []


@pytest.mark.parametrize("seed", range(3))
def test_nonsense_in_good_packets_neither_stops_a_host_nor_stays(seed: int) -> None:
    cluster, random = cluster_where_h1_says_the_truth(5, seed), Random(seed)
    nonsense = nonsense_about(cluster, random)
    for _ in range(300):
        with suppress(MalformedMessage):
            send(random.choice(cluster.living()), next(nonsense), next(nonsense), sender=random.choice(NAMES))
        cluster.run(random.choice((0, 0, 0.05)))
    cluster.run(15)
    for host in cluster.living():
        assert host.up >= cluster.hosts.keys()
        known = {
            place: value for place, value in cluster.known(host, "n").items() if place[0] in cluster.hosts
        }
        assert known == {("h1", "p"): b"true"}


NAMES = ("h0", "h1", "h2", "h3", "h4", "stranger", "\0", "é" * 100)
TOPICS = ("", "n", "elsewhere")
KEYS = ("at", "host", "keys", "rests", "+n", "+", "+elsewhere", "p", "\0")
VALUES = (None, b"", b"nan", b"inf", b"-1", b"1", b"9" * 400, b"\xff\xfe", b"h1", "²".encode())
NUMBERS = (0, 1, 2**32, 2**63, 2**64 - 1)


def nonsense_about(cluster: Cluster, random: Random) -> Iterator[AnyMessage]:
    """Messages that are well formed, with whatever is extreme, or almost right."""
    some = random.choice

    def version() -> int:
        current = cluster.hosts["h1"].node.know.topics[some(("", "n"))].get("h1").version
        return some(
            (0, 1, 2**62 - 1, current, current + 1, current + LIVES, current - LIVES, random.getrandbits(61))
        )

    def rows(row: Callable[[], tuple]) -> tuple:
        return tuple(row() for _ in range(random.randrange(5)))

    kinds: tuple[Callable[[], AnyMessage], ...] = (
        lambda: messages.Ping(some(NUMBERS), some(NAMES)),
        lambda: messages.Ack(some(NUMBERS)),
        lambda: messages.PingFor(some(NUMBERS), some(NAMES), some(NAMES)),
        lambda: messages.Accusation(some(NAMES), version(), some((True, False)), some(NAMES), some(NUMBERS)),
        lambda: Delta(
            some(TOPICS),
            some(NAMES),
            some((0, version())),
            version(),
            rows(lambda: (some(KEYS), some(VALUES))),
            some((UNSIGNED, true_log(cluster).signature)),
        ),
        lambda: messages.Compare(some(TOPICS), some(NUMBERS)),
        lambda: messages.Parts(some(TOPICS), tuple(some(NUMBERS) for _ in range(some((0, 3, 64))))),
        lambda: messages.Heads(
            some(TOPICS),
            some(NUMBERS),
            rows(lambda: (some(NAMES), version(), some((True, False)))),
        ),
        lambda: messages.Want(some(TOPICS), rows(lambda: (some(NAMES), version()))),
        lambda: messages.Ask(some(TOPICS)),
        lambda: messages.UpToDate(some(TOPICS)),
    )
    while True:
        yield some(kinds)()
