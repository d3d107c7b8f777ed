"""Devices of a project. Each change writes a device and its port in one commit."""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from plait.features.devices.model import DEVICES, LINK_PREFIX, Device
from plait.features.devices.records import DEVICE, address_claim, key_claim
from plait.intent.commit.allocation import AddressSearches
from plait.intent.commit.transactions import (
    Failed,
    Plan,
    born,
    carry_out,
    plan_change,
    plan_creation,
    remove_object,
    updated,
)
from plait.intent.errors import Full, IntentError, NotFound, Taken
from plait.intent.lookup import listing, names
from plait.intent.lookup.known_hosts import known_hosts, refuse_older_agents
from plait.intent.lookup.network_view import NetworkView, load
from plait.intent.objects import NamedObjects, given
from plait.intent.ports.address_pairs import check_port
from plait.intent.ports.dns_names import NameCaseCheck, check_ports
from plait.intent.ports.draft import PortDraft, refuse_taken
from plait.intent.ports.port_spec import PortSpec, check_policy
from plait.intent.ports.ports import Ports
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import LiveHost, Port
from plait.model.mesh import MeshHost
from plait.model.topology import span
from plait.store import keys
from plait.store.api import Compare, Delete, KeyAt, Store, Write
from plait.store.kinds import records_of
from plait.store.reads import read_item, read_object, readable

Commit = tuple[list[Compare], list[Write]]


@dataclass(frozen=True)
class Devices(NamedObjects[Device]):
    """The devices of one project."""

    kind = Device

    async def create(
        self,
        name: str,
        *,
        network: str,
        public_key: str,
        groups: Sequence[str] = (),
        hosts: Sequence[str] = (),
        endpoint: str | None = None,
        expires_at: int | None = None,
    ) -> Device:
        """A new device, with a port on the first of `hosts`; without any, Plait chooses one host.

        Raises NotFound (network, group, host), Taken (name, public key), Full, IntentError, Invalid.
        """
        checks.name(name, Device.kind)
        own_hosts = await self._able(hosts or [await self._best_host()])
        draft = PortDraft(PortSpec(network=network, name=name, host=own_hosts[0]), 0)
        searches, spelling = AddressSearches(self.store), NameCaseCheck(self.store)
        last: Port | None = None

        async def make(failed: Failed) -> Plan[Device]:
            nonlocal last
            await self._refuse_taken(name, failed)
            if last is not None:
                await refuse_taken(self.store, last, failed, chosen=last.ips, chosen_mac=True)
                await draft.learn(last, failed, searches)
            view, id = await load(self.store, self.project, network), names.new_id()
            port = replace(await self._new_port(draft, view, searches), device=LINK_PREFIX + id)
            last, in_groups = await self._ports.in_groups(port, tuple(groups))
            check_policy(last)
            device = Device(
                id=id,
                name=name,
                network=last.network,
                port=last.id,
                public_key=public_key,
                addresses=last.ips,
                hosts=own_hosts,
                project=self.project,
                endpoint=endpoint,
                expires_at=expires_at,
            )
            await self._refuse_taken_key(device, failed)
            await check_ports(self.store, view, [last])
            claims, writes = born(records_of(last))
            claims += (*await spelling.check([last], failed), *await check_port(self.store, view, last))
            claims += (view.unchanged, *in_groups, *await known_hosts(self.store, own_hosts))
            return plan_creation(device, *claims, writes=(*writes, *searches.cursors(draft.searched)))

        return await carry_out(self.store, make, f"device {name!r}")

    async def list(self) -> list[Device]:
        """All of the project, by name."""
        return await listing.things(self.store, Device, DEVICE.prefix, self.project)

    async def set(
        self,
        ref: str,
        *,
        name: str | UnsetType = UNSET,
        public_key: str | UnsetType = UNSET,
        groups: Sequence[str] | UnsetType = UNSET,
        hosts: Sequence[str] | UnsetType = UNSET,
        endpoint: str | UnsetType | None = UNSET,
        expires_at: int | UnsetType | None = UNSET,
    ) -> Device:
        """Change the given fields. The port moves to the first of `hosts` unless it is on one of them.

        The port of an expired device is enabled again if the device gets more time. Raises as `create`.
        """
        fields = given(
            {"name": name, "public_key": public_key, "endpoint": endpoint, "expires_at": expires_at}
        )
        spelling = NameCaseCheck(self.store)

        async def make(failed: Failed) -> Plan[Device]:
            before, revision = await self._resolve(Device, ref)
            after, now = replace(before, **fields), time.time()
            old, unchanged = await read_object(self.store, Port, keys.port(before.network, before.port))
            if old is None:
                raise NotFound(f"device {before.name!r} has lost its port", "delete it, and add it again")
            port, compares = old, list[Compare]()
            if hosts is not UNSET and tuple(hosts) != before.hosts:
                after = replace(after, hosts=await self._able(hosts))
                compares += await known_hosts(self.store, after.hosts)
                port = port if port.host in after.hosts else _moved(port, after.hosts[0])
            if groups is not UNSET:
                port, in_groups = await self._ports.in_groups(port, tuple(groups))
                check_policy(port)
                compares += in_groups
            if after.name != before.name:
                await self._refuse_taken(after.name, failed)
                port = replace(port, name=after.name)
                await refuse_taken(self.store, port, failed)
                await check_ports(
                    self.store, view := await load(self.store, self.project, port.network), [port]
                )
                compares += (view.unchanged, *await spelling.check([port], failed))
            if before.is_expired(now) and not after.is_expired(now):
                port = replace(port, enabled=True)
            await self._refuse_taken_key(after, failed)
            of_port, writes = _port_change(old, port, unchanged)
            return plan_change(before, after, revision, *compares, *of_port, writes=writes)

        return await carry_out(self.store, make, f"device {ref!r}")

    async def delete(self, ref: str) -> Device:
        """Remove a device with its port. Raises NotFound."""
        device = await self.get(ref)
        port, _ = await read_object(self.store, Port, keys.port(device.network, device.port))
        if port is None:  # An earlier release, which knows no devices, has deleted it.
            await remove_object(self.store, Device, DEVICE.key(device.id), f"device {ref!r}")
        else:
            await self._ports.delete_all([port])
        return device

    @property
    def _ports(self) -> Ports:
        return Ports(self.store, self.project)

    async def _new_port(self, draft: PortDraft, view: NetworkView, searches: AddressSearches) -> Port:
        """Return the port, with addresses that no device of any project has. Raises Full, Invalid."""
        network = view.network
        if network.physical is not None:
            raise Invalid(
                f"network {network.name!r} is external, so a device would reach machines outside of Plait: "
                "choose another network"
            )
        if not view.subnets:
            remedy = f"'plait subnet create PREFIX --network {network.name}' creates one"
            raise IntentError(f"network {network.name!r} has no subnet for the device's address", remedy)
        await searches.begin(view.subnets)
        claims = (await self.store.snapshot(address_claim.prefix())).items
        of_devices = (key.removeprefix(address_claim.prefix()) for key in claims)
        taken = [
            one for one in of_devices if any(span(each.prefix).covers(span(one)) for each in view.subnets)
        ]
        try:
            return await draft.port(view, searches, {}, [*taken, *(pair.prefix for _, pair in view.pairs)])
        except Full as error:
            problem = f"network {network.name!r} has no address that is free, and that no other device has"
            raise Full(problem, error.way_out) from None

    async def _refuse_taken_key(self, device: Device, failed: Failed) -> None:
        claim = key_claim(device.public_key)
        if claim in failed and await read_item(self.store, claim) is not None:
            raise Taken("another device has this public key", "give each device a key of its own")

    async def _able(self, hosts: Sequence[str]) -> tuple[str, ...]:
        """Return each of the hosts once. Raises IntentError if one of them can't serve devices."""
        for host in hosts:
            remedy = "upgrade it, or choose another host"
            checks.name(host, "host")
            if await read_item(self.store, keys.agentless(host)) is not None:
                raise IntentError(
                    f"host {host!r} is driven by a controller, which serves no devices",
                    "choose a host that runs an agent",
                )
            await refuse_older_agents(self.store, DEVICES, "serve devices", host=host, way_out=remedy)
        return tuple(dict.fromkeys(hosts))

    async def _best_host(self) -> str:
        """Return the first host that serves devices, and is not behind a NAT if possible. Raises NotFound."""
        living, running, in_mesh = await self.store.snapshots([keys.HOSTS, keys.HEALTH, keys.MESH])
        hidden = {each.name for each in readable(MeshHost, in_mesh.items) if each.is_hidden}
        able = [each.name for each in readable(LiveHost, living.items) if DEVICES in each.abilities]
        if not (able := [each for each in able if keys.health(each) in running.items]):
            raise NotFound("no host can serve a device", "start an agent of this version, or name a host")
        return min(able, key=lambda name: (name in hidden, name))


async def take_over(store: Store, id: str, host: str) -> bool:
    """Move a device's port to one of its hosts, and return whether it has moved."""

    def moved(device: Device, port: Port) -> Port:
        return _moved(port, host) if host in device.hosts and port.host != host else port

    return await _change_port(store, id, moved)


async def disable_expired(store: Store, id: str, now: float) -> bool:
    """Disable the port of a device that has expired, so that it is down for all; return whether it was up."""
    return await _change_port(
        store, id, lambda device, port: replace(port, enabled=False) if device.is_expired(now) else port
    )


async def _change_port(store: Store, id: str, change: Callable[[Device, Port], Port]) -> bool:
    async def make(failed: Failed) -> Plan[bool]:
        device, as_read = await read_object(store, Device, DEVICE.key(id))
        if device is None:
            return Plan(False)
        port, unchanged = await read_object(store, Port, keys.port(device.network, device.port))
        if port is None or (after := change(device, port)) == port:
            return Plan(False)
        compares, writes = _port_change(port, after, unchanged)
        return Plan(True, (as_read, *compares), writes)

    return await carry_out(store, make, f"device {id}")


def _moved(port: Port, host: str) -> Port:
    return replace(port, host=host, sequence=port.sequence + 1)


def _port_change(before: Port, after: Port, unchanged: KeyAt) -> Commit:
    compares, writes = updated(before, after, unchanged.revision)
    if before.host not in (None, after.host):
        writes.append(Delete(keys.status(before.host or "", before.id)))
    return compares, writes
