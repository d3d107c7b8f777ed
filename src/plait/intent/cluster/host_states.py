"""Hosts as their agents describe them, and the pool of controllers, read apart from writing."""

from collections.abc import Iterable, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from plait.intent.errors import NotFound, SoughtName
from plait.model import checks
from plait.model.cluster.pool import AgentlessHost, Controller, PoolMember
from plait.model.cluster.reachability import HostReachability
from plait.model.codec import decode
from plait.model.entities import Health, Host, LiveHost, Port
from plait.model.routing.external import HostSnatAddresses
from plait.store import keys, screened
from plait.store.api import MAX_COMMIT_OPS, Item, KeyAt, Reader, Revision, Snapshot
from plait.store.reads import as_read, below, portions, readable, reported

_PREFIXES = (keys.INVENTORY, keys.HOSTS, keys.HEALTH, keys.EXITS)


class Pool(msgspec.Struct, frozen=True):
    """All records of the pool at one revision, by name. `claims`: host -> the controller that drives it."""

    hosts: Mapping[str, AgentlessHost]
    controllers: Mapping[str, Controller]
    claims: Mapping[str, str]
    items: Mapping[str, Item]
    members: Mapping[str, PoolMember] = {}

    def present_members(self) -> dict[str, PoolMember]:
        """Return the members as they are once the running controllers are noted."""
        running = self.controllers.items()
        return {
            **self.members,
            **{name: PoolMember.of(each, self.members.get(name), self.hosts) for name, each in running},
        }

    def as_read(self, key: str) -> KeyAt:
        """Return a compare that holds while the key is unchanged."""
        return as_read(self.items, key)


async def read_pool(store: Reader) -> Pool:
    """Raises StoreError."""
    return pool_in(await store.snapshot(keys.POOL))


def pool_in(found: Snapshot) -> Pool:
    """Return the pool without its unreadable records: `plait audit` names those."""
    hosts = readable(AgentlessHost, below(found.items, keys.AGENTLESS))
    controllers = readable(Controller, below(found.items, keys.CONTROLLERS))
    claims = below(found.items, keys.CLAIMS).items()
    return Pool(
        {each.name: each for each in hosts},
        {each.name: each for each in controllers},
        {key.removeprefix(keys.CLAIMS): item.value.decode(errors="replace") for key, item in claims},
        found.items,
        {each.name: each for each in readable(PoolMember, below(found.items, keys.POOL_MEMBERS))},
    )


class HostState(msgspec.Struct, frozen=True, kw_only=True):
    """A host with its agent's record, if it is alive, and its addresses outside.

    `agentless`: its record in the pool, if it has no agent; `controller`: the one that drives it.
    `lost_by`: the hosts whose probes find it unreachable, although its record exists.
    """

    host: Host
    live: LiveHost | None = None
    health: Health | None = None
    exits: tuple[HostSnatAddresses, ...] = ()
    agentless: AgentlessHost | None = None
    controller: str | None = None
    lost_by: tuple[str, ...] = ()

    @property
    def alive(self) -> bool:
        """Whether other hosts send to it: its agent runs or has just stopped, and it is reachable."""
        return self.live is not None and not self.lost_by

    @property
    def is_down(self) -> bool:
        """Whether its containers count as stopped. They run on if only its agent is down."""
        return not self.alive and not self.host.is_unattended

    @property
    def silent_since(self) -> float | None:
        """When its agent ended, in seconds since 1970; None while it runs, or if the end is unknown."""
        return self.host.silent_since if self.health is None else None


async def host_states(store: Reader) -> list[HostState]:
    """Return all hosts that are known or alive, by name."""
    *found, of_pool = await screened.snapshots(store, (*_PREFIXES, keys.POOL))
    pool = pool_in(of_pool)
    inventory, live, health, exits = (
        {key.removeprefix(prefix): item.value for key, item in snapshot.items.items()}
        for prefix, snapshot in zip(_PREFIXES, found, strict=True)
    )
    exits_of: dict[str, list[bytes]] = {}
    for place, value in exits.items():
        exits_of.setdefault(place.partition("/")[0], []).append(value)
    states = [
        _state(name, inventory.get(name), live.get(name), health.get(name), exits_of.get(name, ()), pool)
        for name in sorted({*inventory, *live})
    ]
    losses = HostReachability(each.live for each in states if each.live is not None)
    return [replace(each, lost_by=losses.lost_by(each.host.name)) for each in states]


async def read_host(store: Reader, name: str) -> tuple[HostState, Revision]:
    """Return a host and its inventory record's revision (`ABSENT` if it is only alive). Raises NotFound."""
    checks.name(name, "host")
    if found := await read_hosts(store, [name]):
        return found[0]
    raise NotFound(
        f"host {name!r} is not known",
        "'plait host list' shows the known hosts",
        SoughtName(name, [keys.INVENTORY]),
    )


async def read_hosts(store: Reader, names: Sequence[str]) -> list[tuple[HostState, Revision]]:
    """As `read_host`, for several hosts. Unknown hosts are left out."""
    patterns = keys.inventory, keys.host, keys.health, keys.agentless, keys.claim, keys.confined
    states = []
    for portion in portions(names, MAX_COMMIT_OPS // len(patterns)):
        read = await store.get([key(name) for name in portion for key in patterns])
        values, pool = {key: item.value for key, item in screened.among(read.items).items()}, pool_in(read)
        exits = await store.snapshots([keys.exit.prefix(name) for name in portion])
        for name, own in zip(portion, exits, strict=True):
            inventory, live, health = (values.get(key(name)) for key in patterns[:3])
            if inventory is not None or live is not None:
                state = _state(
                    name, inventory, live, health, [item.value for item in own.items.values()], pool
                )
                states.append((state, as_read(read.items, keys.inventory(name)).revision))
    # Another host has noted its withdrawal, or its agent is stopped: only all records have the verdict.
    if any(each.live is not None and each.host.silent_since is not None for each, _ in states):
        losses = HostReachability(await screened.live_hosts(store))
        return [(replace(each, lost_by=losses.lost_by(each.host.name)), at) for each, at in states]
    return states


def _state(
    name: str,
    inventory: bytes | None,
    live: bytes | None,
    health: bytes | None,
    exits: Iterable[bytes],
    pool: Pool,
) -> HostState:
    return HostState(
        host=Host(name=name) if inventory is None else decode(Host, inventory),
        live=reported(LiveHost, keys.host(name), live),
        health=reported(Health, keys.health(name), health),
        exits=tuple(decode(HostSnatAddresses, each) for each in exits),
        agentless=pool.hosts.get(name),
        controller=pool.claims.get(name),
    )


class OneOffs:
    """The running containers of `docker compose run`. Their ports look like those of their services."""

    def __init__(self, hosts: Sequence[HostState]) -> None:
        reports = ((state.host.name, state.health.containers) for state in hosts if state.health)
        self._located = {(host, name.lower()) for host, report in reports for name in report.one_offs}

    def has(self, port: Port | None) -> bool:
        return port is not None and self.has_named(port.host, port.shown_name)

    def has_named(self, host: str | None, container: str) -> bool:
        return (host, container.lower()) in self._located
