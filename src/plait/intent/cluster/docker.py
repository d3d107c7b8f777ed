"""Docker networks of the hosts, and the networks in Plait that they use.

Writing a Docker network writes the record of its network again, as for a subnet. So a network can't be
deleted while an engine begins to use it.

The removal of a network takes many commits. The first one withdraws its name, and no Docker network is
written for it after that. So an engine joins a whole network, or creates a new one.
"""

from collections.abc import Iterable

import msgspec

from plait.intent.commit.transactions import (
    Failed,
    Plan,
    born,
    carry_out,
    plan_change,
    remove_all,
    remove_object,
)
from plait.intent.errors import NotFound, Stale
from plait.intent.lookup.additions import read_additions
from plait.intent.lookup.network_view import load, touched
from plait.model.codec import decode, encode
from plait.model.engines.docker import DockerNetwork
from plait.model.entities import EngineSettings, Network, Port
from plait.store import keys
from plait.store.api import KeyAt, PrefixUnchanged, Put, Store
from plait.store.kinds import records_of
from plait.store.reads import as_read, decode_all, read_all, read_below, read_objects

_LONGEST_NAME = 63


async def docker_networks(store: Store, host: str) -> list[DockerNetwork]:
    """Return the Docker networks of a host."""
    return await read_below(store, DockerNetwork, keys.docker.prefix(host))


async def docked_networks(store: Store, network: str) -> list[DockerNetwork]:
    """Return the Docker networks of all hosts that map to a network (an id)."""
    docked = (await store.snapshot(keys.docked.prefix(network))).items
    return await read_objects(store, DockerNetwork, map(_record, docked))


async def write_docker(store: Store, docker: DockerNetwork) -> None:
    """Record the network that a Docker network maps to. All records of one network agree on `is_made`.

    One without groups gets those that other hosts filter the network's containers by. Raises Stale if the
    network or one of the subnets has gone.
    """

    async def make(failed: Failed) -> Plan[None]:
        try:
            view = await load(store, docker.project, docker.network)
        except NotFound:
            raise Stale(f"network {docker.network} is gone by now", "try again") from None
        if is_withdrawn(view.network):
            raise Stale(f"network {docker.network} is being removed", "try again")
        if not {pool.subnet for pool in docker.pools} <= {subnet.id for subnet in view.subnets}:
            raise Stale(f"network {view.network.name!r} has other subnets by now", "try again")
        docked, confined = await store.snapshots([keys.docked.prefix(docker.network), keys.CONFINED])
        # The word of a confined host counts neither for the groups, nor for the network's removal.
        beside = [
            _record(key) for key in docked.items if keys.confined(key.split("/")[-2]) not in confined.items
        ]
        has_made = docker.is_made and keys.confined(docker.host) not in confined.items
        if not has_made and docker.groups:
            beside = beside[:1]  # They agree, so one is enough to ask.
        others = await read_all(store, beside)
        known = {key: decode(DockerNetwork, item.value) for key, item in others.items()}
        is_made = has_made or any(each.is_made for each in known.values())
        groups = docker.groups or tuple(sorted({group for each in known.values() for group in each.groups}))
        written = msgspec.structs.replace(docker, is_made=is_made, groups=groups)
        compares, writes = born(records_of(written))
        for key, other in known.items():
            if other.is_made != is_made:
                compares.append(KeyAt(key, others[key].revision))
                writes.append(_as_made(key, other))
        finished = msgspec.structs.replace(view.network, is_unfinished=False)
        return Plan(None, (view.unchanged, *compares), (*writes, touched(finished)))

    await carry_out(store, make, f"Docker network {docker.id}")


async def set_earlier_containers(store: Store, docker: DockerNetwork, ids: tuple[str, ...]) -> None:
    """Write `DockerNetwork.earlier_containers`, unless the record is gone. Raises Stale."""
    key = keys.docker(docker.host, docker.id)

    async def make(failed: Failed) -> Plan[None]:
        if (item := (await store.get([key])).items.get(key)) is None:
            return Plan(None, (), ())
        changed = msgspec.structs.replace(decode(DockerNetwork, item.value), earlier_containers=ids)
        return Plan(None, (KeyAt(key, item.revision),), (Put(key, encode(changed)),))

    await carry_out(store, make, f"Docker network {docker.id}")


async def withdraw_network(
    store: Store, id: str, *, is_made: bool, last: DockerNetwork | None = None
) -> Network | None:
    """Free the name of a network that is to be removed, and return the network with its former name.

    Return None if it is gone, or has a Docker network or a port that is not auxiliary. If it `is_made` for
    Docker, its Docker networks record that, because they may have joined after the last one that knew it.
    Also return None, and mark it as kept, if an operator has built on it. `last`: its removed Docker network.
    Raises Stale.
    """

    async def make(failed: Failed) -> Plan[Network | None]:
        docked, ports = await store.snapshots([keys.docked.prefix(id), keys.port.prefix(id)])
        if users := await read_all(store, map(_record, docked.items)):
            dockers = {key: decode(DockerNetwork, item.value) for key, item in users.items()}
            writes = [
                _as_made(key, docker) for key, docker in dockers.items() if is_made and not docker.is_made
            ]
            return Plan(None, [as_read(users, key) for key in users] if writes else (), writes)
        item = (await store.get([keys.network(id)])).items.get(keys.network(id))
        if item is None or not all(port.is_auxiliary for port in decode_all(Port, ports.items)):
            return Plan(None)
        if is_withdrawn(network := decode(Network, item.value)):
            return Plan(msgspec.structs.replace(network, name=network.name.removesuffix(_suffix(network))))
        unused = PrefixUnchanged(keys.docked.prefix(id), docked.revision)
        given = _given_by(network, last)
        added = await read_additions(store, network, given)
        if added.ties or (added.settings and last is not None and _may_return(network, last)):
            kept = msgspec.structs.replace(network, of_engine=given) if is_made else network
            marking = plan_change(network, kept, item.revision, unused)
            return Plan(None, marking.compares, marking.writes)
        name = network.name[: _LONGEST_NAME - len(_suffix(network))] + _suffix(network)
        renaming = plan_change(network, msgspec.structs.replace(network, name=name), item.revision, unused)
        return Plan(network, (*renaming.compares, *added.unchanged), renaming.writes)

    return await carry_out(store, make, f"network {id}")


def _given_by(network: Network, last: DockerNetwork | None) -> EngineSettings:
    """Return the settings of Docker's networks, as a kept network records them."""
    known = network.of_engine or EngineSettings()
    options, routers = {*known.options}, {*known.routers}
    if last is not None:
        options.update(
            name for name, is_set in (("internal", last.is_internal), ("external", last.external)) if is_set
        )
        routers.update(filter(None, [last.router]))
    return EngineSettings(options=tuple(sorted(options)), routers=tuple(sorted(routers)), is_kept=True)


def _may_return(network: Network, last: DockerNetwork) -> bool:
    """Whether the next `up` finds it by its name. Only the operator's own command ends an adopted one."""
    return last.bridge is None and not last.is_of_swarm and network.name != f"docker-{last.id[:12]}"


def is_withdrawn(network: Network) -> bool:
    """Whether the removal of a network has begun."""
    return network.name.endswith(_suffix(network))


def _as_made(key: str, docker: DockerNetwork) -> Put:
    return Put(key, encode(msgspec.structs.replace(docker, is_made=True)))


def _suffix(network: Network) -> str:
    return f"-removed-{network.id[:16]}"


async def remove_docker(store: Store, host: str, id: str) -> DockerNetwork | None:
    """Remove a Docker network; returns None if there was none."""
    return await remove_object(store, DockerNetwork, keys.docker(host, id), f"Docker network {id}")


async def forget_docker(store: Store, docked: Iterable[str]) -> None:
    """Remove the records of all Docker networks that keys below `keys.docked.prefix` name."""
    await remove_all(store, [each for key in docked for each in (_record(key), key)])


def _record(docked: str) -> str:
    """The record that a key below `keys.DOCKED` was written with."""
    return keys.DOCKER + docked.removeprefix(keys.DOCKED).partition("/")[2]
