"""The outside of Plait is as it was recorded. `__main__.py` shows differences, and records intended ones."""

import pytest
from tests.pinned.pins import DIGESTS, PINS, digests
from tests.pinned.world import World

pytestmark = pytest.mark.xdist_group("pinned")


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> World:
    return World(tmp_path_factory.mktemp("pinned"))


@pytest.mark.parametrize("pin", PINS)
def test_the_outside_is_as_recorded(pin: str, world: World) -> None:
    recorded, now = (DIGESTS / f"{pin}.txt").read_text(), digests(PINS[pin](world))
    changed = sorted({line.partition(" ")[2] for line in {*recorded.splitlines()} ^ {*now.splitlines()}})
    assert not changed, f"`python -m tests.pinned diff {pin}` shows how these differ: {changed}"
