"""The part that makes Docker's networks match the host's adoptions.

Rule 1: one network changes at a time, because Docker connects no container whose first network is missing.
Rule 2: a refusal leads back to the former network. A Docker that does not answer only delays the work.
Rule 3: a removed network stays removed, unless it has a use (`uses.py`).
Rule 4: the remover waits for that decision. So its next command finds the subnet free, or the network back
before it can create a bridge. Docker has freed the name when it waits for `DeleteNetwork`.
"""

import asyncio
import secrets
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import aclosing, suppress
from functools import cached_property, partial
from ipaddress import ip_network
from typing import TYPE_CHECKING, Any

import msgspec
import structlog
from msgspec.structs import replace

from plait.agent.api.calls import Handler, NotNow
from plait.agent.frontend import Site
from plait.agent.part import Part
from plait.docker.adoption import uses
from plait.docker.adoption.members import release_ids
from plait.docker.adoption.records import (
    RESERVATION,
    SEEN_NOTES,
    Adoption,
    FilesRead,
    HostState,
    LocatedSource,
    Member,
    Swap,
)
from plait.docker.adoption.swap import NetworkSwap, is_as_wanted
from plait.docker.driver.networks import DockerNetworks
from plait.frontends.engines import options
from plait.frontends.engines.provisioning import ProvisionedNetwork, SubnetRequest, give_up, provide
from plait.frontends.plugging import read_call
from plait.intent import Intent, IntentError, Taken
from plait.intent.commit import spares
from plait.model.checks import Invalid
from plait.model.engines.docker import (
    DRIVER,
    IMAGE_NOTES,
    MOVED_NOTES,
    AddressPool,
    DockerNetwork,
    MovedProject,
    NetworkDefinition,
)
from plait.model.entities import Endpoint, Port
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault
from plait.model.routing.topology import span
from plait.model.view.screening import confined_hosts
from plait.net.docker.engine import TROUBLE, DockerEngine, in_full
from plait.net.docker.networks import PresentNetwork
from plait.net.http.unix_http import HttpError
from plait.runtime.retry import Retry
from plait.runtime.tasks import wait_at_most
from plait.store import keys
from plait.store.api import StoreError

if TYPE_CHECKING:
    from plait.docker.adoption.conditions import Conditions

log = structlog.get_logger("plait.docker")

_REFUSALS = (HttpError, IntentError, Invalid, StoreError)
_LONGEST_PAUSE_S = 10.0
_REMOVER_WAITS_S = 20.0
"""Docker waits 30 s for a plugin."""


class _Named(msgspec.Struct, frozen=True):
    network: str


class AdoptedNetworks(Part):
    """Answers `plait docker adopt`, finishes interrupted replacements, and follows removals."""

    def __init__(self, site: Site, networks: DockerNetworks) -> None:
        self._site = site
        self._networks = networks
        self._adoptions = networks.adoptions
        self._engine = DockerEngine.at(site.config.docker_engine)
        self._working = asyncio.Lock()
        self._is_due, self._is_used = asyncio.Event(), asyncio.Event()
        self._former_groups = uses.FormerGroups(site.own.records, self._adoptions)
        self._next_pass = asyncio.Event()
        """It is set at the end of the pass that begins next."""
        self._watched: set[str] = set()
        """The ids of the adopted networks and of the reservation, unless this part is removing them."""
        networks.removal_watchers.append(self._await_decision)

    @cached_property
    def _conditions(self) -> "Conditions":
        # Imported here, because many hosts adopt nothing.
        from plait.docker.adoption.conditions import Conditions

        return Conditions(self._site, self._engine, self._adoptions, self._networks.inspections)

    def handlers(self) -> Mapping[str, Handler]:
        return {
            "adopted": self._state,
            "adopt": self._adopt,
            "adopted-source": self._source,
            "adopted-files-read": self._files_read,
            "delete-adopted": self._delete,
        }

    async def run(self) -> None:
        await self._site.engine.gate.opened()
        await self._site.own.replica.ready.wait()
        if not (self._site.own.records.notes(SEEN_NOTES, object) or await self._has_adoptions()):
            await self._is_used.wait()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._follow_docker())
            tasks.create_task(self._conditions.run())
            retry = Retry(last_s=_LONGEST_PAUSE_S)
            while True:
                self._is_due.clear()
                this_pass, self._next_pass = self._next_pass, asyncio.Event()
                is_done = False
                with suppress(*TROUBLE, *_REFUSALS):  # Other parts report a silent Docker or store.
                    async with self._working:
                        is_done = await self._reconcile()
                this_pass.set()
                self._networks.inspections.changed.set()
                if is_done:
                    retry.succeeded()
                await wait_at_most(self._is_due, None if is_done else retry.next_delay_s())

    async def _await_decision(self, id: str, docker: DockerNetwork | None) -> None:
        """Apply rule 4 to a removal by another program, also to one before the first pass."""
        adoption = self._adoptions.of_network(docker.network) if docker else None
        if id in self._watched or (adoption is not None and adoption.swap is None):
            self._watched.discard(id)
            self._is_due.set()
            await wait_at_most(self._next_pass, _REMOVER_WAITS_S)

    async def _has_adoptions(self) -> bool:
        """A host that has lost its replica waits for the store, which has copies of the records."""
        retry = Retry(last_s=_LONGEST_PAUSE_S)
        while not self._adoptions.by_name:
            with suppress(StoreError):
                return any(docker.bridge for docker in await self._networks.all())
            await retry.pause()
        return True

    async def _follow_docker(self) -> None:
        async for retry in Retry():
            with suppress(*TROUBLE):
                async with aclosing(self._engine.network_changes()) as changes:
                    async for _ in changes:
                        self._is_due.set()
                        retry.succeeded()

    # -- the command's calls

    async def _state(self, _: dict[str, Any]) -> HostState:
        async with self._working:
            config, view = self._site.config, self._site.engine.view
            filtered = frozenset(port.network for port in view.all(Port) if port.groups)
            shared = frozenset(end.network for end in view.all(Endpoint) if end.host != config.host)
            moved = self._site.own.records.notes(MOVED_NOTES, MovedProject)
            engine, adoptions = str(config.docker_engine), self._adoptions.by_name
            images = self._site.own.records.notes(IMAGE_NOTES, dict[str, str])
            return HostState(
                config.host, engine, adoptions, filtered, shared, moved, config.image_labels, images
            )

    async def _adopt(self, request: dict[str, Any]) -> None:
        """Put a record in force. Raises NotNow."""
        adoption = read_call("adopt", request, Adoption)
        async with self._working:
            swap, earlier = adoption.swap or Swap(), self._adoptions.by_name.get(adoption.name)
            if earlier is not None and earlier.swap is not None:
                swap = replace(
                    swap, members=earlier.swap.members, outdated=swap.outdated or earlier.swap.outdated
                )
            has_returned = swap.former is not None and not swap.former.is_on_plait
            if (
                has_returned
                and earlier is not None
                and earlier.swap is None
                and earlier.network != adoption.network
            ):
                await self._end(earlier)  # The new bridge's network needs its name in Plait.
            self._adoptions.put(adoption.name, replace(adoption, swap=swap))
            if earlier is None or has_returned:
                self._former_groups.begin(adoption.name)
                self._conditions.forget_files(adoption.name)
            try:
                await self._swap_or_return(adoption.name)
            except (*TROUBLE, *_REFUSALS) as error:
                fault = fault_kinds.ADOPTION_UNFINISHED(network=adoption.name, reason=in_full(error))
                raise NotNow(fault.text) from None
            finally:
                self._is_used.set()
                self._is_due.set()
        if adoption.bridge.compose_project:
            await self._conditions.read_files(adoption.name)  # The user's next edit is a change.

    async def _source(self, request: dict[str, Any]) -> LocatedSource:
        """Raises NotNow."""
        name = self._named("adopted-source", request).name
        if (located := await self._conditions.read_files(name)) is None:
            remedy = "run 'plait docker move' in the project's folder"
            raise NotNow(f"no Compose file is known that defines network {name!r}", remedy)
        return located

    async def _files_read(self, request: dict[str, Any]) -> None:
        await self._conditions.note_reading(read_call("adopted-files-read", request, FilesRead))

    async def _delete(self, request: dict[str, Any]) -> None:
        """Remove a network whatever uses it, unless Docker refuses. Raises NotNow."""
        async with self._working:
            adoption = self._named("delete-adopted", request)
            try:
                present = (await self._engine.networks_by_name()).get(adoption.name)
                self._adoptions.put(adoption.name, None)
                if present is not None and present.definition.driver == DRIVER:
                    self._watched.discard(present.id)
                    await self._engine.remove_network(present.id)
            except TROUBLE as error:
                self._adoptions.put(adoption.name, adoption)
                raise NotNow(f"network {adoption.name!r} stays, because {error}") from None
            await self._end(adoption)
            self._is_due.set()
            with suppress(*TROUBLE):  # The next pass repeats it.
                await self._reserve()

    def _named(self, call: str, request: dict[str, Any]) -> Adoption:
        name = read_call(call, request, _Named).network
        if name not in self._adoptions.by_name:
            raise NotNow(f"network {name!r} is not adopted", "see 'docker network ls'")
        return self._adoptions.by_name[name]

    # -- all networks

    async def _reconcile(self) -> bool:
        """Return whether all work is done."""
        present = await self._engine.networks_by_name()
        await self._recover_records(present)
        for name, adoption in self._adoptions.by_name.items():
            if adoption.swap is None and name not in present:
                await self._follow_removal(adoption, [network.id for network in present.values()])
        self._former_groups.follow_adoptions()
        failures = []
        for name in [name for name, adoption in self._adoptions.by_name.items() if adoption.swap]:
            try:
                await self._swap_or_return(name)
            except NotNow as error:
                log.info("adoption given up", network=name, reason=str(error.__cause__))
            except _REFUSALS as error:
                failures.append(fault_kinds.ADOPTION_UNFINISHED(network=name, reason=error))
        try:
            await self._reserve()
        except HttpError as error:
            failures.append(fault_kinds.SUBNETS_UNRESERVED(reason=error))
        faults = self._faults(await self._engine.networks_by_name())
        self._site.engine.faults.set("adopted networks", *failures, *faults)
        await release_ids(self._engine, present)
        return not failures

    async def _recover_records(self, present: Mapping[str, PresentNetwork]) -> None:
        """Rebuild the records of a lost replica from the store's copies."""
        for name in present.keys() - self._adoptions.by_name.keys():
            docker = await self._networks.find(present[name].id)
            if docker is not None and docker.bridge is not None and docker.bridge.name == name:
                adoption = Adoption(bridge=docker.bridge, wanted=present[name].definition)
                self._adoptions.put(name, replace(adoption, network=docker.network, is_made=docker.is_made))

    def _faults(self, present: Mapping[str, PresentNetwork]) -> Iterator[Fault]:
        for name, adoption in self._adoptions.by_name.items():
            if adoption.swap is not None or name not in present:
                continue
            if (driver := present[name].definition.driver) != DRIVER:
                yield fault_kinds.ADOPTION_LOST(network=name, driver=driver)
                continue
            for prefix in adoption.wanted.prefixes:
                for other in _holders(prefix, present):
                    yield fault_kinds.ADOPTED_SUBNET_TAKEN(network=name, prefix=prefix, other=other)

    async def _reserve(self) -> None:
        """Hold exactly the adopted subnets in Docker's allocator, as far as they are free there."""
        present = await self._engine.networks_by_name()
        for name in present.keys() & {RESERVATION, *self._adoptions.by_name}:
            if present[name].definition.driver == DRIVER:
                self._watched.add(present[name].id)
        adopted = (adoption.wanted for adoption in self._adoptions.by_name.values() if adoption.is_on_plait)
        prefixes = sorted({p for wanted in adopted for p in wanted.prefixes if not _holders(p, present)})
        listed = {options.RESERVATION: ",".join(prefixes)}
        if (former := present.get(RESERVATION)) is not None:
            if former.definition.driver != DRIVER or listed.items() <= former.definition.options.items():
                return
            self._watched.discard(former.id)
            await self._engine.remove_network(former.id)
        if prefixes:
            versions = {span(prefix).version for prefix in prefixes}
            reservation = NetworkDefinition(
                name=RESERVATION,
                driver=DRIVER,
                pools=tuple(map(AddressPool, prefixes)),
                options=listed,
                has_ipv4=4 in versions,
                has_ipv6=6 in versions,
            )
            self._watched.add(await self._engine.create_network(reservation, allocator="default"))

    # -- one network

    async def _follow_removal(self, adoption: Adoption, listed: Collection[str]) -> None:
        """Apply rule 3. Docker hides a network before its `DeleteNetwork`, so its record may remain."""
        for docker in await self._networks.all():
            if docker.network == adoption.network and docker.id in self._watched.difference(listed):
                await self._networks.forget(docker.id)
        if use := await self._use_of(adoption):
            self._adoptions.put(adoption.name, replace(adoption, swap=Swap(is_final=True), restored_for=use))
        else:
            await self._end(adoption)

    async def _use_of(self, adoption: Adoption) -> str:
        """Return one use of a network that Docker lacks; "" if it has none."""
        for container in await self._engine.containers():
            if adoption.name in container.networks and container.state not in ("removing", "dead"):
                return f"container {container.name!r}"
        if not self._site.own.replica.outage:
            groups = self._former_groups.by_network.get(adoption.name)
            found = uses.in_cluster(self._in_store(adoption), self._site.config.host, adoption, groups)
            with suppress(StoreError):
                return next(iter([use async for use in found]), "")
        return "any use that the unavailable store may have"

    async def _end(self, adoption: Adoption) -> None:
        """Drop the record of a network that Docker lacks, and remove it from Plait unless others have it."""
        self._site.own.tidy_later(
            DockerNetwork(
                host=self._site.config.host,
                id=secrets.token_hex(32),
                network=adoption.network or "none",
                project=options.read(adoption.wanted.options).project,
                is_made=adoption.is_made,
                bridge=adoption.bridge,
            )
        )
        self._adoptions.put(adoption.name, None)
        await self._site.own.stored()
        await self._site.own.sync()
        log.info("adoption ended", network=adoption.name)

    async def _swap_or_return(self, name: str) -> None:
        """Raises NotNow if the former network is back, and anything else if work remains."""
        try:
            await self._swap(name)
        except _REFUSALS as error:
            failed, swap = self._under_way(name)
            if swap.is_final or (swap.former is None and swap.members):
                raise
            back = Swap(former=replace(failed, swap=None), members=swap.members, is_final=True)
            self._adoptions.put(name, swap.former and replace(swap.former, swap=back))
            await (self._release(failed) if swap.former is None else self._swap(name))
            raise NotNow(f"network {name!r} is as it was, because {in_full(error)}") from error

    def _under_way(self, name: str) -> tuple[Adoption, Swap]:
        adoption = self._adoptions.by_name[name]
        assert adoption.swap is not None
        return adoption, adoption.swap

    async def _swap(self, name: str) -> None:
        adoption, swap = self._under_way(name)
        steps = NetworkSwap(self._engine, self._networks, name, swap, partial(self._save_members, name))
        present = (await self._engine.networks_by_name()).get(name)
        is_restoring = swap.is_final and swap.former is None
        if (
            present is not None
            and present.id != swap.outdated
            and (is_restoring or is_as_wanted(present, adoption.wanted))
        ):
            await steps.connect(present.id, present.definition)
        else:
            if present is not None and present.definition.driver == adoption.wanted.driver == DRIVER:
                self._watched.discard(present.id)
                await steps.remove(present)  # A renumbered network needs its name in Plait.
                present = None
            await (self._provide(adoption, swap) if adoption.is_on_plait else self._reserve())
            if present is not None:
                self._watched.discard(present.id)
                await steps.remove(present)
            wanted = self._adoptions.by_name[name].wanted
            if adoption.is_on_plait and options.read(wanted.options).has_docker_gateway:
                await self._reserve()  # Docker would give the free subnet to its new gateway bridge.
            id = await steps.create(wanted)
            if adoption.is_on_plait and swap.keeps_addresses and not self._site.own.replica.outage:
                with suppress(StoreError):
                    await self._claim_addresses(id, self._under_way(name)[1].members)
            await steps.connect(id, wanted)
        finished = replace(self._adoptions.by_name[name], swap=None)
        self._adoptions.put(name, finished if finished.is_on_plait else None)
        await self._site.own.sync()
        log.info("network of Docker replaced", network=name, driver=finished.wanted.driver)
        if swap.former is not None:
            await self._release(swap.former)
        with suppress(*TROUBLE):  # The next pass repeats it.
            await self._reserve()

    async def _claim_addresses(self, id: str, members: Sequence[Member]) -> None:
        """Hold the members' addresses in a Docker network, or each would wait for the store in turn."""
        docker, replica = await self._networks.get(id), self._site.own.replica
        claims = [
            keys.address(pool.subnet, address)
            for pool in docker.pools
            for member in members
            for address in member.addresses
            if span(pool.prefix).covers(span(address))
        ]
        await spares.claim(replica, docker.host, docker.network, claims)
        await replica.complete()

    async def _save_members(self, name: str, members: tuple[Member, ...]) -> None:
        adoption, swap = self._under_way(name)
        self._adoptions.put(name, replace(adoption, swap=replace(swap, members=members)))
        if not await self._site.own.sync() and not swap.is_final:
            raise Invalid("the agent can't write to its disk", "see 'plait status'")

    async def _provide(self, adoption: Adoption, swap: Swap) -> None:
        """Create the network in Plait before any container waits for it, and record its id and subnets."""
        if swap.is_final and self._site.own.replica.outage:
            return
        wanted, requested = adoption.wanted, options.read(adoption.wanted.options)
        intent, name = self._in_store(adoption), requested.network or adoption.name

        async def keep(provided: ProvisionedNetwork) -> None:
            if not (provided.is_new or swap.may_share or provided.network.id == adoption.network):
                raise Taken(f"another network has the name {name!r} by now", "run the command again")
            pools = []
            for pool, subnet in zip(wanted.pools, provided.subnets, strict=True):
                if pool.range and provided.is_new:
                    assigned = ip_network(pool.range)
                    await intent.subnets.set(subnet.id, pool=(str(assigned[0]), str(assigned[-1])))
                pools.append(replace(pool, prefix=subnet.prefix, gateway=subnet.gateway or ""))
            final = replace(wanted, pools=tuple(pools))
            is_same = final.prefixes == adoption.bridge.prefixes
            record = replace(
                self._adoptions.by_name[adoption.name],
                bridge=adoption.bridge if is_same else replace(adoption.bridge, pools=final.pools),
                wanted=final,
                network=provided.network.id,
                is_made=adoption.is_made or provided.is_new,
            )
            self._adoptions.put(adoption.name, record)

        asked = [SubnetRequest(pool.prefix, pool.gateway, swap.takes_any_subnet) for pool in wanted.pools]
        is_free = self._site.config.host not in confined_hosts(self._site.engine.view)
        await provide(
            intent, name, requested, asked, is_internal=wanted.is_internal, keep=keep, resumes=is_free
        )

    async def _release(self, former: Adoption) -> None:
        """Remove a network from Plait that may have had no Docker network to take it along."""
        is_kept = self._adoptions.of_network(former.network) is not None
        if former.network and former.is_made and not is_kept and not self._site.own.replica.outage:
            with suppress(StoreError, IntentError):
                await give_up(self._in_store(former), former.network, is_made=True)

    def _in_store(self, adoption: Adoption) -> Intent:
        """The replica would hide an outage until containers are disconnected, and lacks other hosts' use."""
        return Intent(self._site.store, project=options.read(adoption.wanted.options).project)


def _holders(prefix: str, present: Mapping[str, PresentNetwork]) -> list[str]:
    """Return the other drivers' networks that overlap a prefix. `null` is that of mere configurations."""
    return [
        name
        for name, network in present.items()
        if network.definition.driver not in (DRIVER, "null")
        and any(span(prefix).overlaps(span(other)) for other in network.definition.prefixes)
    ]
