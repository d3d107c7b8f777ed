"""Assign hosts to controllers. Pure: all controllers compute the same from the same records.

Rule 1: a host goes to a controller that it is connected to, preferably by both protocols.
Rule 2: a host stays where it is, unless another of its controllers has at least two hosts fewer.

Rendezvous hashing would need no lists of connected hosts, but it knows nothing of partitions, and is even
only on average.
"""

from collections import Counter
from collections.abc import Collection, Mapping

from plait.model.cluster.pool import Controller


def assign_hosts(
    hosts: Collection[str], controllers: Collection[Controller], claims: Mapping[str, str]
) -> dict[str, str]:
    """Return the controller for each of `hosts` that is connected to any. `claims` has the current ones."""
    candidates = _candidates(hosts, controllers)
    chosen = {host: claims[host] for host, called in candidates.items() if claims.get(host) in called}
    loads = Counter(chosen.values())
    is_settled = False
    while not is_settled:
        is_settled = True
        # Free hosts first, because they may fill the controllers that others would move to.
        for host in sorted(candidates, key=lambda host: (host in chosen, len(candidates[host]), host)):
            present = chosen.get(host)
            idlest = min(candidates[host], key=lambda name: (loads[name], name))
            if present is not None:
                if loads[present] < loads[idlest] + 2:
                    continue
                loads[present] -= 1
            chosen[host] = idlest
            loads[idlest] += 1
            is_settled = False
    return chosen


def _candidates(hosts: Collection[str], controllers: Collection[Controller]) -> dict[str, list[str]]:
    whole: dict[str, list[str]] = {}
    half: dict[str, list[str]] = {}
    for controller in controllers:
        for callers, called in ((controller.callers, whole), (controller.half_callers, half)):
            for host in callers:
                called.setdefault(host, []).append(controller.name)
    return {host: called for host, called in (half | whole).items() if host in hosts}
