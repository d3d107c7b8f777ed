"""The replacement of a Docker network under its containers.

Rule 1: a container's settings are on disk before it is disconnected, because Docker forgets them.
Rule 2: each step follows from Docker's present state, so a repeated run continues an interrupted one.
Rule 3: a container that can't be connected keeps no other one waiting.
"""

import asyncio
import re
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from ipaddress import ip_address, ip_network
from itertools import islice

from msgspec.structs import replace

from plait.docker.adoption.members import inspect_member, inspect_members, keep_id, member_of
from plait.docker.adoption.records import Member, Swap
from plait.docker.driver.networks import DockerNetworks
from plait.model.engines.docker import DRIVER, AddressPool, NetworkDefinition
from plait.model.routing.topology import span
from plait.net.docker.containers import Container
from plait.net.docker.engine import ContainerError, DockerEngine
from plait.net.docker.networks import GAP, PresentNetwork
from plait.net.http.unix_http import HttpError

_ATTEMPTS = 3
"""Containers may start and stop meanwhile."""
_MOST_GAPS = 256
_ID = re.compile(r"[0-9a-f]{12,64}")


def is_as_wanted(present: PresentNetwork, wanted: NetworkDefinition) -> bool:
    """Whether a network needs no replacement. Docker adds its defaults to the options of a bridge."""
    has = present.definition
    is_alike = (has.driver, has.prefixes, has.labels) == (wanted.driver, wanted.prefixes, wanted.labels)
    return is_alike and (has.driver != DRIVER or wanted.options.items() <= has.options.items())


def with_gaps(pool: AddressPool, members: Sequence[Member]) -> AddressPool:
    """Return a bridge's pool whose lowest free addresses are the members', if that costs few addresses."""
    assigned = ip_network(pool.range or pool.prefix)
    fixed = {ip_address(address) for member in members for address in member.fixed}
    used = {ip_address(address) for member in members for address in member.addresses}
    last = max((int(address) for address in used - fixed if address in assigned), default=0)
    gateway = ip_address(pool.gateway) if pool.gateway else next(iter(assigned.hosts()))
    taken = {*used, *fixed, gateway, ip_network(pool.prefix)[0], *map(ip_address, pool.reserved.values())}
    below = (assigned[index] for index in range(last - int(assigned[0])))
    most = min(_MOST_GAPS, assigned.num_addresses // 4)
    gaps = list(islice((address for address in below if address not in taken), most + 1))
    if len(gaps) > most or (pool.range and not pool.gateway):
        return pool
    return replace(pool, reserved=pool.reserved | {f"{GAP}{n}": str(gap) for n, gap in enumerate(gaps, 1)})


class NetworkSwap:
    """One attempt for the network `name`. `save` puts members on disk. Methods raise as `DockerEngine`."""

    def __init__(
        self,
        engine: DockerEngine,
        networks: DockerNetworks,
        name: str,
        swap: Swap,
        save: Callable[[tuple[Member, ...]], Awaitable[None]],
    ) -> None:
        self._engine = engine
        self._networks = networks
        self._name = name
        self._members = {member.id: member for member in swap.members}
        self._keeps_addresses = swap.keeps_addresses
        self._save = save
        self._is_saved = False
        """An earlier attempt may have noted members that a full disk has refused."""

    async def remove(self, present: PresentNetwork) -> None:
        """Disconnect the running containers, and remove the network."""
        for attempts_left in reversed(range(_ATTEMPTS)):
            containers = await self._note_members()
            try:
                await self._disconnect(c for c in containers if c.has_endpoint(self._name))
                return await self._engine.remove_network(present.id)
            except HttpError:
                if not attempts_left:
                    raise
        return None

    async def create(self, wanted: NetworkDefinition) -> str:
        """Create the network, and return its id. Stopped containers still have that of the former one."""
        await self._disconnect(await self._note_members())
        named = {member.first_network for member in self._members.values()} - {self._name}
        for id in filter(_ID.fullmatch, named):
            await keep_id(self._engine, id, self._name)
        if wanted.driver == DRIVER:
            pools = tuple(AddressPool(pool.prefix, pool.gateway) for pool in wanted.pools)
            return await self._engine.create_network(replace(wanted, pools=pools), allocator=DRIVER)
        pools = tuple(with_gaps(pool, list(self._members.values())) for pool in wanted.pools)
        return await self._engine.create_network(replace(wanted, pools=pools), allocator="default")

    async def connect(self, id: str, wanted: NetworkDefinition) -> None:
        """Connect all members to the network, and start those that have failed for the lack of it."""
        members = sorted((self._within(member, wanted) for member in self._members.values()), key=_turn)
        inspected = await asyncio.gather(
            *(inspect_member(self._engine, member.id, self._name) for member in members)
        )
        pairs = zip(members, inspected, strict=True)
        absent = [member for member, now in pairs if now and self._lacks(now) and not now.state.restarting]
        docker = await self._networks.find(id) if wanted.driver == DRIVER else None
        fixed = [member for member in absent if member.fixed and {*member.addresses} <= {*member.fixed}]
        await _all(self._try_to_connect(member, asyncio.Event()) for member in fixed)
        try:
            async with asyncio.TaskGroup() as tasks:
                for member in (member for member in absent if member not in fixed):
                    are_taken = self._networks.expected.offer(
                        {
                            pool.id: address
                            for pool in (docker.pools if docker else ())
                            for address in set(member.addresses).difference(member.fixed)
                            if span(pool.prefix).covers(span(address))
                        }
                    )
                    connecting = tasks.create_task(self._try_to_connect(member, are_taken))
                    # Only the requests for addresses need their order, but a bridge does not show them.
                    await (connecting if docker is None or member.fixed else are_taken.wait())
        finally:
            self._networks.expected.offer({})
        await _all(map(self._disconnect_if_wrong, members))
        await _all(map(self._complete, members))

    async def _note_members(self) -> list[Container]:
        containers = await inspect_members(self._engine, self._name)
        present = (member_of(container, self._name) for container in containers)
        new = {member.id: member for member in present if member.id not in self._members}
        if new or (containers and not self._is_saved):
            self._members |= new
            await self._save(tuple(self._members.values()))
            self._is_saved = True
        await _all(map(self._hold, containers))
        return containers

    async def _hold(self, container: Container) -> None:
        """Stop a container between two restarts: Docker refuses to connect it, or leaks its endpoint."""
        if container.state.restarting:
            id = container.id
            self._members[id] = replace(self._members[id], is_held=True)
            await self._save(tuple(self._members.values()))
            await self._engine.stop(id)

    async def _disconnect(self, containers: Iterable[Container]) -> None:
        await _all(self._engine.disconnect(self._name, container.id) for container in containers)

    def _within(self, member: Member, wanted: NetworkDefinition) -> Member:
        """Return a member with only the addresses that it can keep."""
        prefixes = list(map(span, wanted.prefixes)) if self._keeps_addresses else []
        kept = (at for at in member.addresses if any(prefix.covers(span(at)) for prefix in prefixes))
        return replace(member, addresses=tuple(kept))

    def _lacks(self, container: Container) -> bool:
        if container.has_process:
            return not container.has_endpoint(self._name)
        return self._name not in container.networks

    async def _try_to_connect(self, member: Member, is_done: asyncio.Event) -> None:
        """`_complete` repeats a failure, and raises it."""
        with suppress(HttpError, OSError):
            await self._engine.connect(self._name, member.id, member.settings)
        is_done.set()

    async def _disconnect_if_wrong(self, member: Member) -> None:
        """A container that starts without any network joins its first one, but without its settings."""
        container = await inspect_member(self._engine, member.id, self._name)
        if container is None or self._lacks(container):
            return
        now = member_of(container, self._name)
        has_names = set(member.settings.get("Aliases", ())) <= set(now.settings.get("Aliases", ()))
        has_addresses = set(_needed(member, container)) <= set(now.addresses)
        if not (has_names and has_addresses and member.fixed in ([], now.fixed)):
            await self._hold(container)
            await self._disconnect([container])

    async def _complete(self, member: Member) -> None:
        """Connect a member that is still absent: with its addresses as fixed ones, or else with any."""
        refusal = None
        for attempt in range(_ATTEMPTS):
            if (container := await inspect_member(self._engine, member.id, self._name)) is None:
                return
            await self._hold(container)  # It may have ended just before it was connected.
            if not self._lacks(container):
                if self._members[member.id].is_held or (member.is_running and container.has_failed_start):
                    with suppress(HttpError):  # Its own fault must not undo the network.
                        await self._engine.start(member.id)
                return
            settings = dict(member.settings)
            if not attempt and (needed := _needed(member, container)):
                fixed = {f"IPv{span(address).version}Address": address for address in needed}
                settings["IPAMConfig"] = settings.get("IPAMConfig", {}) | fixed
            try:
                await self._engine.connect(self._name, member.id, settings)
                refusal = None
            except ContainerError as error:
                effect = f"container {member.name!r} can't be connected"
                refusal = ContainerError(error.status, error.text, effect=effect)
        if refusal is not None:
            raise refusal


def _needed(member: Member, container: Container) -> tuple[str, ...]:
    """Return the addresses that a container must keep. One that has started again needs none."""
    is_same_run = container.has_process and container.state.started_at == member.started_at
    return member.addresses if is_same_run else ()


def _turn(member: Member) -> tuple[bool, bool, list[int]]:
    """Running containers come first: those with fixed addresses, then the others in ascending order."""
    numbers = [int(ip_address(address)) for address in member.addresses]
    return not member.is_running, not member.fixed, numbers or [1 << 128]


async def _all(steps: Iterable[Awaitable[None]]) -> None:
    """Run all steps to their ends, and then raise the first failure."""
    for result in await asyncio.gather(*steps, return_exceptions=True):
        if result is not None:
            raise result
