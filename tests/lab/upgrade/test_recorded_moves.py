"""Real moves and their undo give the answers of the releases, and leave the hosts as these did."""

from tests.releases import moves
from tests.releases.answers import changes


def test_a_project_is_split_and_moved_back_as_by_the_releases(tmp_path):
    played = dict(moves.play(moves.LINES, tmp_path))
    for release, expected in moves.expected().items():
        assert list(changes(expected, played, release)) == []
