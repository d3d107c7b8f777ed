"""Real moves and their undo give the answers of the last release, and leave the hosts as it did."""

from tests.releases import moves
from tests.releases.answers import changes
from tests.releases.replay import LAST_RELEASE, check


def test_a_project_is_split_and_moved_back_as_by_the_last_release(tmp_path):
    recorded = moves.recorded(LAST_RELEASE)
    played = dict(moves.play(recorded, tmp_path))
    check(
        "moves",
        (change for line, was in recorded.items() for change in changes(was, played[line], f"{line}: ")),
    )
