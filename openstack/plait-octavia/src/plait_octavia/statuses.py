"""The statuses that Octavia should show for a load balancer and its parts. Pure."""

from collections.abc import Collection, Container, Iterator

from plait_octavia.balancer import Balancer, Member, Part, Pool

ONLINE, OFFLINE, DEGRADED, ERROR = "ONLINE", "OFFLINE", "DEGRADED", "ERROR"
Update = dict[str, list[dict[str, str]]]
"""As `DriverLibrary.update_loadbalancer_status` takes it."""
_KINDS = ("members", "healthmonitors", "pools", "listeners", "loadbalancers")
"""In Octavia's order. The load balancer comes last, because it admits the next request."""
_DELETIONS_AT_ONCE = 4


def update_of(
    balancer: Balancer, healthy: Container[str], left_out: Container[str], *, has_failed: bool
) -> Update:
    """Return the statuses that differ from Octavia's.

    `healthy` and `left_out` are ids of members. `has_failed`: Plait has refused the service. The load
    balancer is ACTIVE even then, because Octavia would refuse every change of one in ERROR.
    """
    update: Update = {}
    for kind, part, is_deleted, operating in _parts(balancer, healthy, left_out):
        record = {}
        if has_failed and part is balancer:
            operating = ERROR
        if is_deleted:
            record["provisioning_status"] = "DELETED"
        elif part.is_pending or (part.provisioning_status == ERROR and balancer.is_pending):
            record["provisioning_status"] = ERROR if has_failed and part is not balancer else "ACTIVE"
        if not is_deleted and operating != part.operating_status:
            record["operating_status"] = operating
        if record:
            update.setdefault(kind, []).append({"id": part.id, **record})
    return update


def in_portions(update: Update) -> Iterator[Update]:
    """Split an update's deletions, so that Octavia answers within the 30 s that its library waits.

    Octavia reads the whole load balancer for each part that it deletes. It continues after the timeout, so a
    second attempt would run beside the first.
    """
    portion: Update = {}
    deletions = 0
    for kind in _KINDS:
        for record in update.get(kind, ()):
            portion.setdefault(kind, []).append(record)
            deletions += record.get("provisioning_status") == "DELETED"
            if deletions == _DELETIONS_AT_ONCE:
                yield portion
                portion, deletions = {}, 0
    if portion:
        yield portion


def _parts(
    balancer: Balancer, healthy: Container[str], left_out: Container[str]
) -> Iterator[tuple[str, Part, bool, str]]:
    """Yield each part with its kind, whether it is to be deleted, and its operating status."""
    of_pools: dict[str | None, str] = {}
    for pool in balancer.pools:
        is_deleted = balancer.is_deleted or pool.is_deleted
        is_used = any(balancer.serving(pool))
        states = []
        for member in pool.members:
            state = ERROR if member.id in left_out else _of_member(member, pool, healthy, is_used=is_used)
            yield "members", member, is_deleted or member.is_deleted, state
            states += [state] if member.is_on else []
        if (monitor := pool.health_monitor) is not None:
            yield (
                "healthmonitors",
                monitor,
                is_deleted or monitor.is_deleted,
                ONLINE if monitor.enabled else OFFLINE,
            )
        of_pools[pool.id] = _together(states) if is_used else OFFLINE
        yield "pools", pool, is_deleted, of_pools[pool.id]
    for each in balancer.listeners:
        state = DEGRADED if of_pools.get(each.default_pool_id) in (DEGRADED, ERROR) else ONLINE
        is_on = each.is_on and balancer.is_on
        yield "listeners", each, balancer.is_deleted or each.is_deleted, state if is_on else OFFLINE
    state = _together([each for each in of_pools.values() if each != OFFLINE])
    yield "loadbalancers", balancer, balancer.is_deleted, state if balancer.is_on else OFFLINE


def _of_member(member: Member, pool: Pool, healthy: Container[str], *, is_used: bool) -> str:
    if not member.is_on:
        return OFFLINE
    if pool.monitor is None:
        return "NO_MONITOR"
    if not is_used:
        return OFFLINE
    if member.id not in healthy:
        return ERROR
    return ONLINE if member.weight else "DRAINING"


def _together(states: Collection[str]) -> str:
    if ERROR not in states and DEGRADED not in states:
        return ONLINE
    return ERROR if set(states) == {ERROR} else DEGRADED
