"""Peers that don't answer are noticed by their counters, and tried by another way."""

from plait.features.encryption.peers import PATIENCE_S, RELAY_PATIENCE_S, PeerLiveness
from plait.net.devices.wireguard import PeerState


def peer(received: int, sent: int, *, shook_hands_at: int = 0) -> dict[str, PeerState]:
    return {"k": PeerState("100.64.0.2", "192.0.2.2:51820", shook_hands_at, received, sent)}


def watched(*looks: tuple[int, int], every_s: float = 5) -> tuple[PeerLiveness, float]:
    """Look at (received, sent) bytes every few seconds; return the time of the last look, too."""
    liveness, now = PeerLiveness(), 1000.0
    for received, sent in looks:
        now += every_s
        liveness.observe(peer(received, sent), now)
    return liveness, now


def test_a_peer_that_answers_is_in_contact_since_its_first_answer() -> None:
    liveness, now = watched((0, 0), (0, 148), (92, 500), (200, 900), (200, 900))
    assert (liveness.spoken_since("k"), liveness.silent_since("k", now), liveness.silent(now)) == (
        1015,
        None,
        [],
    )


def test_a_peer_that_does_not_answer_is_tried_by_another_way_and_then_again() -> None:
    liveness, now = watched((0, 0), (0, 148), (0, 296), (0, 444))
    assert liveness.silent(now) == []
    liveness.observe(peer(0, 592), now := now + 5)
    assert (liveness.silent(now), liveness.silent_since("k", now)) == (["k"], 1010)
    liveness.change("k", now, is_relayed=False)
    assert liveness.silent(now) == []
    assert liveness.silent(now + PATIENCE_S) == ["k"]
    liveness.change("k", now, is_relayed=True)
    assert liveness.silent(now + PATIENCE_S) == []
    assert liveness.silent(now + RELAY_PATIENCE_S) == ["k"]
    assert liveness.silent_since("k", now) == 1010


def test_empty_packets_that_keep_a_nat_open_need_no_answer() -> None:
    liveness, now = watched((500, 500), (500, 532), (500, 532), (500, 564), (500, 564), (500, 596))
    assert (liveness.silent(now), liveness.silent_since("k", now)) == ([], None)


def test_an_unfinished_handshake_is_no_contact() -> None:
    liveness, _ = watched((148, 92))
    assert liveness.spoken_since("k") is None


def test_an_agent_that_starts_knows_contacts_by_their_last_handshake() -> None:
    liveness = PeerLiveness()
    liveness.observe(peer(500, 500, shook_hands_at=900), 1000)
    assert liveness.spoken_since("k") == 900
    liveness.observe({}, 1005)
    assert liveness.spoken_since("k") is None
