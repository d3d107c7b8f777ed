"""VNIs of routers are none that Neutron may give to a network."""

import pytest
from oslo_config import cfg

from plait.model.entities import MAX_VNI
from plait_neutron.sync.vnis import left_by


@pytest.mark.parametrize(
    ("ranges", "first", "last"),
    [
        ([], 4096, MAX_VNI),
        ([(1, 65535)], 65536, MAX_VNI),
        ([(10_000_000, MAX_VNI)], 4096, 9_999_999),
        ([(1001, MAX_VNI)], 1, 1000),
        ([(4100, MAX_VNI)], 1, 4099),
        ([(5000, 6000), (1, 100), (50, 200), (15_000_000, MAX_VNI)], 6001, 14_999_999),
        ([(1, 4_000_000_000)], None, None),
    ],
)
def test_routers_get_the_largest_space_that_neutron_leaves(
    ranges: list[tuple[int, int]], first: int | None, last: int | None
) -> None:
    if first is None:
        with pytest.raises(cfg.ConfigFileValueError, match="leave some to Plait's routers"):
            left_by(ranges)
    else:
        space = left_by(ranges)
        assert (space.first, space.last) == (first, last)
