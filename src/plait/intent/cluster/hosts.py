"""Hosts that the cluster knows, alive or not. They belong to no project."""

import asyncio
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass

import msgspec

from plait.intent.cluster.docker import docker_networks, remove_docker
from plait.intent.cluster.host_states import HostState, host_states, read_host
from plait.intent.cluster.mesh import leave_mesh
from plait.intent.cluster.silent_hosts import has_ended_on_purpose, note_silence
from plait.intent.commit import spares
from plait.intent.commit.transactions import (
    Failed,
    Plan,
    carry_out,
    gone,
    plan_change,
    plan_creation,
    remove_all,
)
from plait.intent.errors import InUse, NotFound, Taken, counted
from plait.intent.ports.deletion import delete_ports
from plait.model.cluster.pool import AgentlessHost
from plait.model.codec import encode
from plait.model.entities import Host, Port
from plait.model.routing.external import HostSnatAddresses
from plait.model.underlay.mesh import MeshHost
from plait.store import keys
from plait.store.api import ABSENT, Delete, KeyAt, PrefixUnchanged, Put, Store, StoreUnavailable, Write
from plait.store.kinds import records_of, records_of_all
from plait.store.reads import as_read, decode_all, read_object

_CUT_OFF_WITHIN_S = 10
_MAY_RETURN_S = 30 * 86400.0
"""For how long a host that was deleted is known, should its agent be started again before the host boots."""


@dataclass(frozen=True, slots=True)
class Hosts:
    """The hosts of the cluster."""

    store: Store

    async def create(self, name: str, *, labels: Mapping[str, str] | None = None) -> Host:
        """Make a host known before its agent first runs. Raises Taken, Invalid."""
        host = Host(name=name, labels=dict(labels or {}))

        async def make(failed: Failed) -> Plan[Host]:
            if keys.inventory(name) in failed and (await self.store.get([keys.inventory(name)])).items:
                raise Taken(f"host {name!r} is known already", f"'plait host set {name}' changes it")
            return plan_creation(host)

        return await carry_out(self.store, make, f"host {name!r}")

    async def get(self, name: str) -> HostState:
        """Raises NotFound."""
        return (await read_host(self.store, name))[0]

    async def list(self) -> list[HostState]:
        """All that are known or alive, by name."""
        return await host_states(self.store)

    async def set(self, name: str, *, labels: Mapping[str, str | None]) -> Host:
        """Change labels; None removes one. Raises NotFound, Invalid."""

        async def make(failed: Failed) -> Plan[Host]:
            state, revision = await read_host(self.store, name)
            kept = {**state.host.labels, **labels}
            after = msgspec.structs.replace(
                state.host, labels={label: value for label, value in kept.items() if value is not None}
            )
            return plan_creation(after) if revision == ABSENT else plan_change(state.host, after, revision)

        return await carry_out(self.store, make, f"host {name!r}")

    async def delete(self, name: str) -> Host:
        """Delete a host that has no agent and no ports, and is no gateway host. Raises NotFound, InUse.

        Its addresses on external networks and in the mesh are free again, and other hosts drop its packets
        there. An agent that was stopped leaves its host alive for a while, because traffic goes on, but
        without a health record. A host without an agent may be alive: its controller lets go of it.
        """

        async def make(failed: Failed) -> Plan[Host]:
            try:
                state, revision = await read_host(self.store, name)
            except NotFound:
                if not (await self.store.get([keys.admitted(name)])).items:
                    raise
                return Plan(Host(name=name))  # An earlier attempt was interrupted.
            if state.health is not None and state.agentless is None:
                raise InUse(f"host {name!r} is alive", "stop its agent first")
            bound = await self.store.snapshot(keys.bound.prefix(name))
            if bound.items:
                raise InUse(
                    f"host {name!r} has {counted(len(bound.items), 'port')}",
                    f"delete or move them first ('plait port list --host {name}')",
                )
            gateway_of = await self.store.snapshot(keys.gateway_host.prefix(name))
            if gateway_of.items:
                router = min(item.value for item in gateway_of.items.values()).decode()
                raise InUse(
                    f"host {name!r} is a gateway host of router {router!r}",
                    f"name other hosts first ('plait router set-gateway {router} NETWORK --via-host HOST')"
                    ", or in OpenStack disable its agent",
                )
            exits = await self.store.snapshot(keys.exit.prefix(name))
            part, part_unchanged = await read_object(self.store, MeshHost, keys.mesh_host(name))
            compares = (
                part_unchanged,
                KeyAt(keys.inventory(name), revision),
                *(() if state.agentless else (KeyAt(keys.health(name), ABSENT),)),
                PrefixUnchanged(keys.bound.prefix(name), bound.revision),
                PrefixUnchanged(keys.exit.prefix(name), exits.revision),
                PrefixUnchanged(keys.gateway_host.prefix(name), gateway_of.revision),
            )
            removed = [*records_of(state.host), keys.host(name), keys.accepted(name), keys.rekey(name)]
            if state.agentless is not None:
                removed.extend(_of_pool(name))
            removed.extend(records_of_all(filter(None, (part, *decode_all(HostSnatAddresses, exits.items)))))
            return Plan(state.host, compares, (*gone(removed), last_write))

        # Without it an agent that is started again would take this store for an older backup.
        last_write = Put(keys.written(name), b"", await self.store.grant(_MAY_RETURN_S))
        host = await carry_out(self.store, make, f"host {name!r}")
        await self._remove_reports(name)
        for docker in await docker_networks(self.store, name):
            await remove_docker(self.store, name, docker.id)
        await spares.release(self.store, (await self.store.snapshot(keys.spare.prefix(name))).items)
        # At the end, because a host that leaves does all this itself, and has no right to afterwards.
        await self.store.commit([], [Delete(keys.admitted(name))])
        return host

    async def delete_containers(self, name: str) -> None:
        """Delete the ports that ended with a dead host. Those of virtual machines stay, and can be moved."""
        ports = decode_all(Port, (await self.store.snapshot(keys.bound.prefix(name))).items)
        ended = [each for each in ports if each.namespace or each.workload or each.is_auxiliary]
        await delete_ports(self.store, ended, missing_is_fine=True)

    async def shut_out(self, name: str) -> None:
        """Take a living host's right to be a member, its connections to the store and its part in the mesh.

        Its ports stay, on a host that is dead for all others. Raises NotFound, and InUse if the host has no
        certificate that could be refused, unless its agent is down while its switch still forwards.
        """
        state, _ = await read_host(self.store, name)
        if state.agentless is not None:
            await self.store.commit([], gone((*_of_pool(name), keys.host(name))))
            return
        if not (await self.store.get([keys.admitted(name)])).items:
            if not state.host.is_unattended:
                raise InUse(f"host {name!r} needs no certificate for this store", "stop its agent")
            await note_silence(self.store, name, time.time(), on_purpose=True)
            return
        await self.store.commit([], [Delete(keys.admitted(name))])
        signs = [keys.host(name), keys.health(name)]
        for _ in range(_CUT_OFF_WITHIN_S):
            # Until a manager has cut it off, its agent may write them again.
            # The manager ends all connections from the host's address, which this client may share.
            with suppress(StoreUnavailable):
                await note_silence(self.store, name, time.time(), on_purpose=True)
                await self.store.commit([], [Delete(key) for key in signs])
                await leave_mesh(self.store, name)
            await asyncio.sleep(1)
            is_gone = not (await self.store.get([*signs, keys.mesh_host(name)])).items
            if is_gone and await has_ended_on_purpose(self.store, name):
                return
        raise InUse(f"host {name!r} still reaches the store", "is 'plait-manager' running on the managers?")

    async def _remove_reports(self, name: str) -> None:
        """Remove the host's reports: for features, of containers, and of endpoints that have left since."""
        own = keys.announced.prefix(name)
        prefixes = [own, keys.status.prefix(name), keys.report.prefix(name), keys.container.prefix(name)]
        announced, *others = await self.store.snapshots(prefixes)
        places = (key.removeprefix(own).split("/", 1) for key in announced.items)
        reach = [keys.reach(network, port, name) for network, port in places]
        # If the host is back, its agent does this.
        is_away = KeyAt(keys.inventory(name), ABSENT)
        reports = [key for snapshot in (announced, *others) for key in snapshot.items]
        await remove_all(self.store, [*reports, *reach], is_away)


def _of_pool(host: str) -> tuple[str, ...]:
    """Return the keys without which no controller drives a host, or accepts its certificate."""
    return keys.agentless(host), keys.claim(host), keys.health(host)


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
