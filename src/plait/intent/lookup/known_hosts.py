"""Checking that the cluster knows a host, and that no agent is too old to obey a request."""

from collections.abc import Mapping, Sequence

from plait.intent.errors import IntentError, NotFound, some
from plait.model import checks
from plait.model.entities import LiveHost
from plait.store import keys, screened
from plait.store.api import Compare, Item, KeyAt, Reader
from plait.store.reads import read_all, readable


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


async def older_agents(
    store: Reader, ability: str, *, host: str | None = None, project: str = "", network: str = ""
) -> list[str]:
    """Return the living hosts that lack an ability, out of all or only `host`.

    A confined host may deny any ability. So among all hosts it counts only if it is granted the `network`
    (an id) that the request concerns, or a network of its `project`.
    """
    if host is not None:
        hosts = list(readable(LiveHost, await screened.read(store, [keys.host(host)])))
    else:
        hosts = await screened.live_hosts(store)
    older = {each.name for each in hosts if ability not in each.abilities}
    if older and host is None:
        confined = screened.confinements_in(await read_all(store, map(keys.confined, older)))
        for name, confinement in confined.items():
            projects = {grant.project for grant in confinement.networks.values()}
            if network not in confinement.networks and project not in projects:
                older.remove(name)
    return sorted(older)


async def refuse_older_agents(
    store: Reader,
    ability: str,
    wish: str,
    *,
    host: str | None = None,
    project: str = "",
    network: str = "",
    way_out: str = "upgrade it first",
) -> None:
    """Raises IntentError if there are `older_agents`. `wish` completes "can't …"."""
    if older := await older_agents(store, ability, host=host, project=project, network=network):
        raise IntentError(f"the agent of {some('host', older)} can't {wish} yet", way_out)


async def refuse_confined(store: Reader, hosts: Sequence[str], duty: str) -> None:
    """Raise IntentError if one of the hosts is confined. `duty` completes "can't …"."""
    for key in await read_all(store, map(keys.confined, hosts)):
        raise IntentError(
            f"the confined host {key.removeprefix(keys.CONFINED)} can't {duty}", "choose another host"
        )
