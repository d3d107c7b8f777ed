"""Adding hosts without an agent."""

from plait.intent.commit.transactions import Failed, Plan, carry_out
from plait.intent.errors import InUse, Taken
from plait.model.codec import encode
from plait.model.entities import Host
from plait.model.pool import AgentlessHost
from plait.store import keys
from plait.store.api import Put, Store, Write
from plait.store.kinds import records_of
from plait.store.reads import as_read


async def add_host(store: Store, host: AgentlessHost, *, replaces: bool = False) -> None:
    """Let the pool drive a host, which may be known already. Raises Taken, InUse.

    `replaces`: the pool may have the host; its former certificate opens nothing from now on.
    """
    own, inventory, health = keys.agentless(host.name), keys.inventory(host.name), keys.health(host.name)

    async def make(failed: Failed) -> Plan[None]:
        found = (await store.get([own, inventory, health])).items
        if own in found and not replaces:
            way_out = "--replace gives it these options and a new certificate"
            raise Taken(f"host {host.name!r} is added already", way_out)
        if own not in found and health in found:
            raise InUse(f"host {host.name!r} has an agent", "stop it first, or choose another name")
        read = (own, inventory) if own in found else (own, inventory, health)
        writes: list[Write] = [Put(own, encode(host))]
        if inventory not in found:
            writes += (Put(*record) for record in records_of(Host(name=host.name)).items())
        return Plan(None, [as_read(found, key) for key in read], writes)

    await carry_out(store, make, f"host {host.name!r}")
