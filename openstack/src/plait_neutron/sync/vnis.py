"""VNIs of routers and provider networks, for which Neutron allocates none."""

from collections.abc import Iterable

from neutron.conf.plugins.ml2.drivers import driver_type
from oslo_config import cfg

from plait.model.entities import MAX_VNI
from plait.model.numbers import Space, vnis


def configured() -> Space:
    """Return VNIs outside of ML2's ranges. Raises ConfigFileValueError if there are none."""
    driver_type.register_ml2_drivers_vxlan_opts()
    driver_type.register_ml2_drivers_geneve_opts()
    driver_type.register_ml2_drivers_gre_opts()
    conf = cfg.CONF
    ranges = (
        *conf.ml2_type_vxlan.vni_ranges,
        *conf.ml2_type_geneve.vni_ranges,
        *conf.ml2_type_gre.tunnel_id_ranges,
    )
    return left_by(tuple(map(int, each.split(":"))) for each in ranges)


def left_by(ranges: Iterable[tuple[int, ...]]) -> Space:
    """Return the largest space between ranges of (first, last)."""
    free, after = (0, 0, 0), 1
    for first, last in sorted((*ranges, (MAX_VNI + 1, MAX_VNI + 1))):
        free = max(free, (first - after, after, first - 1))
        after = max(after, last + 1)
    size, first, last = free
    if size < 1:
        raise cfg.ConfigFileValueError(
            "vni_ranges and tunnel_id_ranges take all VNIs: leave some to Plait's routers, as 1:65535 does"
        )
    return vnis(first, last)
