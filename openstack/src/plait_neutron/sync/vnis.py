"""VNIs of routers and provider networks, for which Neutron allocates none."""

from collections.abc import Iterable

from neutron.conf.plugins.ml2.drivers import driver_type
from oslo_config import cfg

from plait.model.entities import MAX_VNI
from plait.model.numbers import FIRST_VNI, Space, vnis


def configured() -> Space:
    """Return VNIs outside of ML2's ranges. Raises ConfigFileValueError if there are none."""
    return left_by(_ranges())


def is_allocatable(vni: int) -> bool:
    """Return whether Neutron or Plait may choose this VNI for a network or a router."""
    own = configured()
    return any(first <= vni <= last for first, last in ((own.first, own.last), *_ranges()))


def _ranges() -> list[tuple[int, ...]]:
    driver_type.register_ml2_drivers_vxlan_opts()
    driver_type.register_ml2_drivers_geneve_opts()
    driver_type.register_ml2_drivers_gre_opts()
    conf = cfg.CONF
    ranges = (
        *conf.ml2_type_vxlan.vni_ranges,
        *conf.ml2_type_geneve.vni_ranges,
        *conf.ml2_type_gre.tunnel_id_ranges,
    )
    return [tuple(map(int, each.split(":"))) for each in ranges]


def left_by(ranges: Iterable[tuple[int, ...]]) -> Space:
    """Return the largest space between ranges of (first, last).

    Its VNIs below `FIRST_VNI` are left to the GRE keys of tap mirrors, if at least as many others remain.
    """
    free, after = (0, 0, 0), 1
    for first, last in sorted((*ranges, (MAX_VNI + 1, MAX_VNI + 1))):
        free = max(free, (first - after, after, first - 1))
        after = max(after, last + 1)
    size, first, last = free
    if size < 1:
        raise cfg.ConfigFileValueError(
            "vni_ranges and tunnel_id_ranges take all VNIs: leave some to Plait's routers, as 1:65535 does"
        )
    return vnis(max(first, FIRST_VNI) if last >= 2 * FIRST_VNI else first, last)
