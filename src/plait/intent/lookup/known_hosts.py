"""Checking that the cluster knows a host, and which hosts lack an ability."""

from collections.abc import Mapping, Sequence

from plait.intent.errors import IntentError, NotFound
from plait.model import checks
from plait.model.entities import SAFE_DEFAULTS
from plait.store import keys, screened
from plait.store.api import Compare, Item, KeyAt, Reader
from plait.store.reads import read_all


def host_keys(host: str) -> list[str]:
    """Return the keys of a host's records; a known host has at least one of them. Raises Invalid."""
    checks.name(host, "host")
    return [keys.inventory(host), keys.host(host)]


async def known_hosts(store: Reader, hosts: Sequence[str]) -> list[Compare]:
    """As `known_host`, for hosts whose records were not read yet."""
    found = await read_all(store, (key for host in hosts for key in host_keys(host)))
    return [await known_host(store, host, found) for host in hosts]


async def known_host(store: Reader, host: str, found: Mapping[str, Item]) -> Compare:
    """A compare that holds as long as the cluster knows `host`. Raises NotFound, naming those it knows."""
    for key in host_keys(host):
        if key in found:
            return KeyAt(key, found[key].revision)
    known = [*(await store.snapshot(keys.INVENTORY)).items, *(await store.snapshot(keys.HOSTS)).items]
    names = ", ".join(sorted({key.rpartition("/")[2] for key in known}))
    way_out = f"known hosts are {names}" if names else f"start its agent, or 'plait host create {host}'"
    raise NotFound(f"host {host!r} is not known", way_out)


async def hosts_without(store: Reader, ability: str, *, project: str = "") -> list[str]:
    """Return the living hosts that lack an ability.

    A confined host may deny any ability. So it counts only if it is granted a network of the `project`.
    """
    lacking = {host.name for host in await screened.live_hosts(store) if ability not in host.abilities}
    confined = screened.confinements_in(await read_all(store, map(keys.confined, lacking)))
    for name, confinement in confined.items():
        if all(grant.project != project for grant in confinement.networks.values()):
            lacking.remove(name)
    return sorted(lacking)


async def older_agents(store: Reader, *, project: str = "") -> list[str]:
    """Return the living hosts that are not `LiveHost.is_upgraded`, as `hosts_without` counts them."""
    return await hosts_without(store, SAFE_DEFAULTS, project=project)


async def refuse_confined(store: Reader, hosts: Sequence[str], duty: str) -> None:
    """Raise IntentError if one of the hosts is confined. `duty` completes "can't …"."""
    for key in await read_all(store, map(keys.confined, hosts)):
        raise IntentError(
            f"the confined host {key.removeprefix(keys.CONFINED)} can't {duty}", "choose another host"
        )
