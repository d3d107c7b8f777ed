"""Following the statuses that Plait's agents report of ports."""

from contextlib import aclosing

from plait.intent import Intent
from plait.model.entities import Port
from plait.store import keys
from plait.store.follow import Changes, follow
from plait_neutron import sync
from plait_neutron.kinds.entities import neutron_ids
from plait_neutron.sync.neutron import Neutron


async def follow_port_statuses(plait: Intent, neutron: Neutron) -> None:
    """Queue each port whose status changes, so that `settle` writes the status to Neutron. Never returns.

    The audit handles earlier changes.
    """
    async with aclosing(follow(plait.store, keys.STATUSES)) as events:
        async for event in events:
            if isinstance(event, Changes):
                ports = [each.key.rpartition("/")[2] for each in event.changes if each.value is not None]
                sync.changed("port", *(await neutron_ids(plait, Port, ports)).values())
