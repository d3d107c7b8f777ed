"""Real moves and their undo give the answers of a release, and leave the hosts as it did."""

from tests.releases import moves
from tests.releases.answers import changes


def test_a_project_is_split_and_moved_back_as_by_the_last_release(tmp_path):
    recorded = moves.recorded("d9f6a7ed")
    assert list(changes(recorded, dict(moves.play(recorded, tmp_path)), "")) == []
