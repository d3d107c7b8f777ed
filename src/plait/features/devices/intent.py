"""Devices of a project. Each change writes a device and its ports in one commit.

Only its other networks are joined and left one at a time.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import combinations, product
from zlib import crc32

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from plait.features.devices.model import (
    DEFAULT_GROUP,
    DEVICES,
    MAX_NETWORKS,
    Device,
    DevicePort,
)
from plait.features.devices.new_port import Commit, NewPort, check_network
from plait.features.devices.records import DEVICE, key_claim, port_keys
from plait.intent.closing import named_groups
from plait.intent.commit.transactions import (
    Failed,
    Plan,
    carry_out,
    plan_change,
    plan_creation,
    remove_object,
    updated,
)
from plait.intent.errors import IntentError, NotFound, Taken
from plait.intent.lookup import names
from plait.intent.lookup.known_hosts import known_hosts, refuse_confined
from plait.intent.lookup.network_view import load
from plait.intent.lookup.uses import uses_of
from plait.intent.objects import NamedObjects, given
from plait.intent.policy.groups import Groups
from plait.intent.ports.deletion import delete_ports
from plait.intent.ports.dns_names import NameCaseCheck, check_ports
from plait.intent.ports.draft import refuse_taken
from plait.intent.ports.port_spec import PortSpec, check_policy
from plait.intent.ports.ports import Ports
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import LiveHost, Network, Port
from plait.model.routing.topology import span
from plait.model.underlay.mesh import MeshHost
from plait.store import keys, screened
from plait.store.api import Compare, Delete, KeyAt, Store, Write
from plait.store.reads import read_all, read_item, read_object, readable


@dataclass(frozen=True)
class Devices(NamedObjects[Device]):
    """The devices of one project."""

    kind = Device
    _prefix = DEVICE.prefix

    def review(self, expires_at: int | None, *, spelled: str = "") -> Iterator[Invalid]:
        """Yield the doubts about a new device. `spelled`: the expiry as the user wrote it."""
        if expires_at is not None and expires_at <= time.time():
            spelled = spelled or time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(expires_at))
            yield Invalid(f"expiry {spelled!r} has passed", "choose a later time")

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
        other_networks: Sequence[str] = (),
    ) -> Device:
        """A new device, with a port on the first of `hosts`; without any, Plait chooses one host.

        Raises NotFound (network, group, host), Taken (name, public key), Full, IntentError, Invalid.
        """
        checks.name(name, Device.kind)
        own_hosts = await self._able(hosts or [await self._best_host()])
        others = await self._joinable(network, other_networks)
        new = NewPort(self._ports, PortSpec(network=network, name=name, host=own_hosts[0]))
        groups = groups or await self._default_groups()

        async def make(failed: Failed) -> Plan[Device]:
            await self._refuse_taken(name, failed)
            port, (claims, writes) = await new.plan(failed, id := names.new_id(), groups)
            device = Device(
                id=id,
                name=name,
                network=port.network,
                port=port.id,
                public_key=public_key,
                addresses=port.ips,
                hosts=own_hosts,
                project=self.project,
                endpoint=endpoint,
                expires_at=expires_at,
            )
            await self._refuse_taken_key(device, failed)
            return plan_creation(device, *claims, *await known_hosts(self.store, own_hosts), writes=writes)

        device = await carry_out(self.store, make, f"device {name!r}")
        try:
            return await self._set_networks(device, others)
        except (IntentError, Invalid):
            await self.delete(device.id)
            raise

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
        other_networks: Sequence[str] | UnsetType = UNSET,
    ) -> Device:
        """Change the given fields. The port moves to the first of `hosts` unless it is on one of them.

        The port of an expired device is enabled again if the device gets more time, and one without a group
        gets the default group. Raises as `create`.
        """
        fields = given(
            {"name": name, "public_key": public_key, "endpoint": endpoint, "expires_at": expires_at}
        )
        spelling = NameCaseCheck(self.store)

        async def make(failed: Failed) -> Plan[Device]:
            before, revision = await self._resolve(Device, ref)
            after, now = replace(before, **fields), time.time()
            compares, writes = list[Compare](), list[Write]()
            if hosts is not UNSET and tuple(hosts) != before.hosts:
                after = replace(after, hosts=await self._able(hosts))
                compares += await known_hosts(self.store, after.hosts)
            if after.name != before.name:
                await self._refuse_taken(after.name, failed)
            for old, unchanged in await _read_ports(self.store, before):
                port = old if hosts is UNSET or old.host in after.hosts else _moved(old, after.hosts[0])
                if groups is not UNSET or not named_groups(port):
                    wanted = groups or await self._default_groups()
                    port, in_groups = await self._ports.in_groups(port, tuple(wanted))
                    check_policy(port)
                    compares += in_groups
                if after.name != before.name:
                    view = await load(self.store, self.project, port.network)
                    port = _named(port, after, view.network.name)
                    await refuse_taken(self.store, port, failed)
                    await check_ports(self.store, view, [port])
                    compares += (view.unchanged, *await spelling.check([port], failed))
                if before.is_expired(now) and not after.is_expired(now):
                    port = replace(port, enabled=True)
                of_port = _port_change(old, port, unchanged)
                compares, writes = compares + of_port[0], writes + of_port[1]
            await self._refuse_taken_key(after, failed)
            return plan_change(before, after, revision, *dict.fromkeys(compares), writes=writes)

        device = await carry_out(self.store, make, f"device {ref!r}")
        if other_networks is UNSET:
            return device
        return await self._set_networks(device, await self._joinable(device.network, other_networks))

    async def delete(self, ref: str) -> Device:
        """Remove a device with its ports. Raises NotFound."""
        device = await self._set_networks(await self.get(ref), ())
        port, _ = await read_object(self.store, Port, keys.port(device.network, device.port))
        if port is None:  # The device's record has outlasted its port.
            await remove_object(self.store, Device, DEVICE.key(device.id), f"device {ref!r}")
        else:
            await self._ports.delete_all([port])
        return device

    @property
    def _ports(self) -> Ports:
        return Ports(self.store, self.project)

    async def _default_groups(self) -> tuple[str, ...]:
        with suppress(Taken):
            await Groups(self.store, self.project).create(DEFAULT_GROUP, isolated=True)
        return (DEFAULT_GROUP,)

    async def _joinable(self, first: str, others: Sequence[str]) -> Sequence[Network]:
        """Return each of the other networks once. Raises IntentError, Invalid."""
        if not others:
            return ()
        loaded = [await load(self.store, self.project, each) for each in (first, *others)]
        views = [*{view.network.id: view for view in loaded}.values()]
        checks.at_most(MAX_NETWORKS, views, "networks", "a device")
        for view in views:
            check_network(view)
        for one, other in combinations(views, 2):
            both = f"networks {one.network.name!r} and {other.network.name!r}"
            pairs = [(a, b) for a, b in product(one.subnets, other.subnets) if a.version == b.version]
            if one is views[0] and not pairs:
                raise Invalid(f"{both} have no IP version in common", "add a second device for one of them")
            for a, b in pairs:
                if span(a.prefix).covers(span(b.prefix)) or span(b.prefix).covers(span(a.prefix)):
                    raise Invalid(f"{both} overlap in {b.prefix}", "add a second device for one of them")
        return [view.network for view in views[1:]]

    async def _set_networks(self, device: Device, others: Sequence[Network]) -> Device:
        wanted = {network.id for network in others}
        left = [keys.port(each.network, each.port) for each in device.others if each.network not in wanted]
        for port in readable(Port, await read_all(self.store, left)):
            await self._ports.delete_all([port])
        for network in others:
            await self._join(device, network)
        return await self.get(device.id) if left or others else device

    async def _join(self, device: Device, network: Network) -> None:
        name = _name_in(device, network.name)
        new = NewPort(self._ports, PortSpec(network=network.id, name=name, aliases=(device.name,)))

        async def make(failed: Failed) -> Plan[Device]:
            before, revision = await self._resolve(Device, device.id)
            if network.id in before.other_networks:
                return Plan(before)
            first, unchanged = (await _read_ports(self.store, before))[0]
            alike = {"host": first.host, "enabled": first.enabled, "of_device": before.name}
            port, (claims, writes) = await new.plan(failed, names.new_id(), named_groups(first), **alike)
            of_first = _port_change(first, replace(first, of_device=before.name), unchanged)
            after = replace(before, others=(*before.others, DevicePort(network.id, port.id)))
            return plan_change(before, after, revision, *claims, *of_first[0], writes=writes + of_first[1])

        await carry_out(self.store, make, f"device {device.name!r}")

    async def _refuse_taken_key(self, device: Device, failed: Failed) -> None:
        claim = key_claim(device.public_key)
        if claim in failed and await read_item(self.store, claim) is not None:
            raise Taken("another device has this public key", "give each device a key of its own")

    async def _able(self, hosts: Sequence[str]) -> tuple[str, ...]:
        """Return each of the hosts once. Raises IntentError if one of them can't serve devices."""
        for host in hosts:
            checks.name(host, "host")
            if await read_item(self.store, keys.agentless(host)) is not None:
                raise IntentError(
                    f"host {host!r} is driven by a controller, which serves no devices",
                    "choose a host that runs an agent",
                )
        await refuse_confined(self.store, hosts, "serve devices")
        return tuple(dict.fromkeys(hosts))

    async def _best_host(self) -> str:
        """Return the first host that serves devices, and is not behind a NAT if possible. Raises NotFound."""
        living, running, in_mesh, confined = await screened.snapshots(
            self.store, [keys.HOSTS, keys.HEALTH, keys.MESH, keys.CONFINED]
        )
        hidden = {each.name for each in readable(MeshHost, in_mesh.items) if each.is_hidden}
        able = [each.name for each in readable(LiveHost, living.items) if DEVICES in each.abilities]
        able = [name for name in able if keys.confined(name) not in confined.items]
        if not (able := [each for each in able if keys.health(each) in running.items]):
            raise NotFound("no host can serve a device", "start an agent of this version, or name a host")
        return min(able, key=lambda name: (name in hidden, name))


async def take_over(store: Store, id: str, host: str) -> bool:
    """Move a device's port to one of its hosts, and return whether it has moved."""

    def moved(device: Device, port: Port) -> Port:
        return _moved(port, host) if host in device.hosts and port.host != host else port

    return await _change_ports(store, id, moved)


async def disable_expired(store: Store, id: str, now: float) -> bool:
    """Disable the port of a device that has expired, so that it is down for all; return whether it was up."""
    return await _change_ports(
        store, id, lambda device, port: replace(port, enabled=False) if device.is_expired(now) else port
    )


async def delete_leftover(store: Store, port: Port) -> bool:
    """Delete a port whose device was deleted with its first port; return False if it has a device."""
    if (await uses_of(store, port.id)).by(Device):
        return False
    await delete_ports(store, [port], missing_is_fine=True)
    return True


async def _change_ports(store: Store, id: str, change: Callable[[Device, Port], Port]) -> bool:
    async def make(failed: Failed) -> Plan[bool]:
        device, as_read = await read_object(store, Device, DEVICE.key(id))
        if device is None:
            return Plan(False)
        compares, writes = list[Compare]([as_read]), list[Write]()
        for port, unchanged in await _read_ports(store, device):
            if (after := change(device, port)) != port:
                of_port = _port_change(port, after, unchanged)
                compares, writes = compares + of_port[0], writes + of_port[1]
        return Plan(True, compares, writes) if writes else Plan(False)

    with suppress(NotFound):
        return await carry_out(store, make, f"device {id}")
    return False


async def _read_ports(store: Store, device: Device) -> list[tuple[Port, KeyAt]]:
    """Return a device's ports, the first one first. Raises NotFound."""
    found = [await read_object(store, Port, key) for key in port_keys(device)]
    if found[0][0] is None:
        raise NotFound(f"device {device.name!r} has lost its port", "delete it, and add it again")
    return [(port, unchanged) for port, unchanged in found if port is not None]


def _name_in(device: Device, network: str) -> str:
    """Return the name of a device's port in one of its other networks (a name)."""
    name = f"{device.name}-{network}"
    return name if checks.is_name(name) else f"{name[:54]}-{crc32(name.encode()):08x}"


def _named(port: Port, device: Device, network: str) -> Port:
    if port.id == device.port:
        return replace(port, name=device.name, of_device=port.of_device and device.name)
    return replace(port, name=_name_in(device, network), aliases=(device.name,), of_device=device.name)


def _moved(port: Port, host: str) -> Port:
    return replace(port, host=host, sequence=port.sequence + 1)


def _port_change(before: Port, after: Port, unchanged: KeyAt) -> Commit:
    compares, writes = updated(before, after, unchanged.revision)
    if before.host not in (None, after.host):
        writes.append(Delete(keys.status(before.host or "", before.id)))
    return compares, writes
