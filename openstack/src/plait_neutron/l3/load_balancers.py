"""Floating IPs of load balancers.

A load balancer's virtual IP belongs to an unbound port, which Plait does not have. So the floating IP is only
kept for `PORT/ADDRESS`, and plait-octavia publishes the listeners there.
"""

from collections.abc import Collection
from contextlib import aclosing

from plait.intent import Intent
from plait.intent.lookup.uses import uses_of
from plait.model.codec import decode
from plait.model.routing.external import FloatingAddress, Publication
from plait.store import keys
from plait.store.follow import Changes, Full, follow
from plait.store.reads import read_objects
from plait_neutron import sync
from plait_neutron.kinds.entities import named
from plait_neutron.sync.neutron import Neutron


async def close(plait: Intent, id: str) -> None:
    """Unpublish the ports of load balancers at a floating IP."""
    published = (await uses_of(plait.store, (await plait.floating.get(id)).id)).publications
    await plait.published.unpublish_all([each.id for each in published if each.service is not None])


async def balanced(plait: Intent, ids: Collection[str]) -> set[str]:
    """Return those of the floating IPs at which a load balancer has published a port."""
    kept = (each for each in await named(plait, FloatingAddress, ids) if each.kept_for)
    return {each.name for each in kept if (await uses_of(plait.store, each.id)).publications}


async def follow_load_balancers(plait: Intent, neutron: Neutron) -> None:
    """Settle a floating IP, for its status, whenever a load balancer's port is published or closed there."""
    floating_of: dict[str, str] = {}
    async with aclosing(follow(plait.store, keys.PUBLICATIONS)) as events:
        async for event in events:
            changes = [(each.key, each.value) for each in event.changes] if isinstance(event, Changes) else []
            touched = set()
            for key, value in event.items.items() if isinstance(event, Full) else changes:
                new = None if value is None else decode(Publication, value)
                if new is not None and new.service is not None and new.floating is not None:
                    touched.add(floating_of.setdefault(key, new.floating))
                elif key in floating_of:
                    touched.add(floating_of.pop(key))
            found = await read_objects(plait.store, FloatingAddress, [keys.floating(id) for id in touched])
            sync.changed("floatingip", *(each.name for each in found if each.kept_for))
