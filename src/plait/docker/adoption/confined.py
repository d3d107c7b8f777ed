"""A confined host creates no network, so it can only join those that it is granted."""

from plait.docker.adoption.plan import Plan
from plait.model.checks import Invalid
from plait.model.cluster.grants import Confinement
from plait.model.entities import Network
from plait.store import keys
from plait.store.api import Store
from plait.store.reads import read_object, read_objects


async def check(plan: Plan, store: Store, host: str) -> None:
    """Add an obstacle for each step that managers would refuse after containers have left their bridge."""
    confinement, _ = await read_object(store, Confinement, keys.confined(host))
    if confinement is None:
        return
    networks = await read_objects(store, Network, map(keys.network, confinement.networks))
    granted = {network.name for network in networks}
    plan.note(
        Invalid(
            f"the confined host {host} is not granted network {name!r}",
            "adopt or move it on another host first; then place a service here with 'plait application "
            f"place', or run 'plait host confine {host} --network {name} --name CONTAINER' on a manager",
        )
        for step in plan.steps
        if (name := plan.networks.get(step.name, step.name)) not in granted
    )
