"""The problems of floating IPs."""

from collections.abc import Mapping, Sequence, Set

from plait.intent.cluster.host_states import HostState
from plait.model.entities import Host, Problem
from plait.model.routing.external import FloatingAddress
from plait.store.api import Item, Store
from plait.store.reads import readable


async def floating_problems(
    store: Store, records: Mapping[str, Item], hosts: Sequence[HostState], held: Set[str]
) -> list[Problem]:
    """Return a problem for each floating IP that no host serves. A `held` host serves without a record."""
    if not records:
        return []
    # It is large, and most clusters have no floating IP.
    from plait.intent.cluster.unserved_floating import unserved_floating

    unreported = (HostState(host=Host(name=name, is_unattended=True)) for name in held)
    faults = await unserved_floating(store, list(readable(FloatingAddress, records)), (*hosts, *unreported))
    return [fault.of("floating", floating.name, floating.project) for floating, fault in faults.items()]
