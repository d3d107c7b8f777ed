"""The external network of a connectivity test.

Rule 1: hosts keep the addresses that they claim outside (`agent/report/snat_addresses.py`). So a test uses
only an external network on which all its hosts have them already, unless the user names the network.
"""

from collections.abc import Sequence
from typing import NamedTuple

from plait.intent import Intent
from plait.intent.cluster.host_states import host_states
from plait.intent.errors import some
from plait.intent.external.exits import exits_of
from plait.intent.lookup import listing
from plait.intent.lookup.outside import find_host_uplink, load_external, refuse_host_uplink
from plait.model.external import RouterGateway
from plait.model.routers import Router
from plait.model.segments import physical_of
from plait.store import keys
from plait.store.api import Store


class WayOut(NamedTuple):
    """A `gateway` for the test's router on the network `name` (PROJECT/NAME). The hosts that are `uplinked`
    to it need addresses of these IP `versions` there."""

    name: str
    gateway: RouterGateway
    uplinked: frozenset[str]
    versions: frozenset[int]

    async def lacking_exits(self, store: Store, hosts: Sequence[str]) -> list[str]:
        """Return those of `hosts` that will claim an address on this network."""
        exits = await exits_of(store, self.gateway.network)
        complete = {each.host for each, _ in exits if all(map(each.address, self.versions))}
        return [host for host in hosts if host in self.uplinked and host not in complete]


async def choose_way(
    intent: Intent, named: str | None, hosts: Sequence[str]
) -> tuple[WayOut | None, list[str]]:
    """Return the external network to test for `hosts`, if any, and notes for the user. Raises IntentError."""
    gateways = await _gateways_in_use(intent.store)
    networks = await listing.networks(intent.store, None)
    refs = (
        [f"{each.project}/{each.id}" for each in networks if each.id in gateways]
        if named is None
        else [named]
    )
    ways = [await _way(intent, each, gateways) for each in refs]
    if not ways:
        return None, ["egress and ingress are skipped: no router has an external gateway"]
    chosen, notes = None, []
    for way in sorted(ways, key=lambda each: each.name):
        lacking, option = await way.lacking_exits(intent.store, hosts), f"--external {way.name}"
        if lacking and named is None:
            claim = f"{some('host', lacking)} would claim addresses there, and keep them"
            notes.append(f"egress and ingress by {way.name} are skipped: {claim}; {option} allows that")
        elif chosen is not None:
            notes.append(f"routers also have a gateway on {way.name}: test it with {option}")
        else:
            chosen = way
    return chosen, notes


async def _gateways_in_use(store: Store) -> dict[str, RouterGateway]:
    """Return a router's gateway for each external network (id); prefer one that translates on every host."""
    routers = await listing.things(store, Router, keys.ROUTERS, None)
    uplink = await find_host_uplink(store)  # It has no addresses from which a test could be a client outside.
    every = (each.gateway for each in routers if each.gateway is not None)
    gateways = [each for each in every if uplink is None or each.network != uplink.id]
    return {each.network: each for each in sorted(gateways, key=lambda each: (each.snat, not each.hosts))}


async def _way(intent: Intent, ref: str, gateways: dict[str, RouterGateway]) -> WayOut:
    external = await load_external(intent.store, intent.project, ref)
    network = external.network
    refuse_host_uplink(network, "a test's floating IPs", "name an uplink with a pool, or none")
    gateway = gateways.get(network.id) or RouterGateway(network=network.id)
    physicals = set(map(physical_of, network.segments))
    living = (each.live for each in await host_states(intent.store) if each.live is not None)
    translated = () if gateway.hosts else (4, 6) if gateway.snat else (6,)
    return WayOut(
        f"{network.project}/{network.name}",
        gateway,
        frozenset(each.name for each in living if physicals.intersection(each.uplinks)),
        frozenset(each.version for each in external.subnets if each.version in translated),
    )
