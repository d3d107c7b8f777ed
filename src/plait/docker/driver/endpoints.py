"""A container's endpoint in a Docker network is an attachment of this host.

    RequestAddress     an address that the host holds is promised (`promises.py`)
    CreateEndpoint     known by the endpoint's id, too
    Join               link and port are created, and up; Docker moves the container's end, and sets it up
    DeleteEndpoint     taken out, with all that it had

The first two calls both carry the MAC, which correlates them. From `CreateEndpoint` on the
attachment is marked with the endpoint's id, by which all later calls name it, also to an agent that was
restarted. From `Join` on it is Docker's to remove. Before, and without a link, it goes when its address is
given back: that is Docker's last call about an endpoint. After `DeleteEndpoint` that call is late: the
address may be another container's by then. If an endpoint gets no IPv6 address, Docker gives up without
returning its IPv4 address, so the agent abandons such an endpoint itself.

Docker requests an address before it names the endpoint. Whatever can't be promised gets its
link and port in that call, and so its refusal: after one at `Join`, Docker 29 drops the container's network.
A restarted container's former address is a preference.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Collection, Mapping
from collections.abc import Set as AbstractSet
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum, auto
from math import inf
from typing import cast

from msgspec.structs import replace

from plait.agent.frontend import Site
from plait.docker.containers.roster import Roster, returning_addresses
from plait.docker.driver.networks import DockerNetworks
from plait.docker.driver.promises import Promise, Promises
from plait.docker.driver.protocol import Interface
from plait.docker.driver.routes import Sibling, plan_routes
from plait.docker.driver.starting import StartingContainers
from plait.frontends.attachment_spec import Attached, AttachmentSpec, Veth
from plait.frontends.attachments import Attachments, other_end
from plait.frontends.endpoint_config import interface_config, refuse_small_mtu
from plait.frontends.engines.containers import FirstFilter
from plait.frontends.publishing import network_has_egress
from plait.intent import Intent, IntentError, NotFound, PortSpec, Taken
from plait.intent.closing import named_groups
from plait.intent.ports.port_spec import PortSettings
from plait.migrations.ports import ports_of_endpoint
from plait.model import checks
from plait.model.engines.docker import DockerNetwork, DockerPool
from plait.model.entities import FixedAddress, OtherNames, Port
from plait.model.networks import addresses
from plait.model.routing.host_uplink import DEVICE
from plait.model.view.lens import Lens
from plait.net.devices.links import LinkUnusable, Route
from plait.store import keys
from plait.store.api import StoreError

PREFIX = "docker/"
"""Prefix of the names of all of Docker's attachments."""
_NAMED = "docker-"
"""Begins the name of a port until its container's name is known."""
CREATED_WITHIN_S = 45.0
"""`CreateEndpoint` follows `RequestAddress` at once, but Docker repeats a call for up to 30 s."""


class _State(Enum):
    BEGINNING = auto()
    """Its address is being chosen."""
    ADDRESSED = auto()
    """It has a promise or a port, and Docker has not named the endpoint yet."""
    CREATED = auto()
    JOINED = auto()
    INHERITED = auto()
    """An earlier agent has created it. Unless it has joined, the groups in its options are lost."""


@dataclass(slots=True)
class _Endpoint:
    """An attachment. `preferred`: its container's former addresses. `groups`: the ids in its options.

    `interface_name`: the one in its options. `routes`: those that this agent has given it.
    `serial`: that of its promise, also after this has ended.
    `mtu_bytes`: that of its link, if it is known. If this agent has begun it, `docker` is its network's id,
    and Docker has until `expires_at` to create it.
    """

    key: str
    state: _State
    port: str = ""
    preferred: tuple[str, ...] = ()
    groups: tuple[str, ...] = ()
    interface_name: str = ""
    routes: list[Route] | None = None
    serial: str = ""
    mtu_bytes: int | None = None
    docker: str = ""
    expires_at: float = inf
    has_begun: asyncio.Event = field(default_factory=asyncio.Event)
    fulfilling: asyncio.Lock = field(default_factory=asyncio.Lock)


class DockerEndpoints:
    """The endpoints of this host's containers, by Docker's ids.

    Without an agent nothing is promised, because the next call may reach another controller.
    """

    def __init__(
        self,
        site: Site,
        attachments: Attachments,
        networks: DockerNetworks,
        starting: StartingContainers,
        roster: Roster,
    ) -> None:
        self.may_have_leftovers = True
        """Docker's calls may have been lost, and its containers have not been inspected since."""
        self._site = site
        self._attachments = attachments
        self._networks = networks
        self._starting = starting
        self._roster = roster
        self._own = site.own
        # While dockerd itself starts, every container is one that returns.
        self._reserved: Callable[[str], Mapping[str, str]] = lambda id: (
            roster.addresses_in(id) if starting.has_started else {}
        )
        self._own.addresses.reserved = self._reserved
        self._by_key: dict[str, _Endpoint] = {}
        self._by_id: dict[str, _Endpoint] = {}
        self._reservations: set[asyncio.Event] = set()
        """One for each `RequestAddress` that is under way. It is set at the call's end."""
        self._deleted: deque[str] = deque(maxlen=256)
        """The last endpoints that Docker has deleted. An inspection from a moment ago may still list them."""
        self._to_release: set[tuple[str, str]] = set()
        """Addresses (network, address) of deleted endpoints, which Docker has yet to give back."""
        self._expiry: asyncio.TimerHandle | None = None
        self._promises = Promises(site.own)
        for key, promise in self._promises.by_key.items():
            known = self._by_key[key] = _Endpoint(key, _State.ADDRESSED, serial=promise.serial)
            if promise.endpoint:
                self._note_creation(known, promise.endpoint, promise.groups, promise.interface_name)
        site.own.records.watchers.append(self._records_changed)

    def _records_changed(self, changed: Collection[str]) -> None:
        for key in self._promises.without_network(changed):
            self._forget(key)

    async def remember(self) -> None:
        """Read the endpoints' ids from the links that an earlier agent left. Raises OSError."""
        marks = await self._attachments.keys(PREFIX)
        for key, id in marks.items():
            if id:
                self._by_id[id] = self._by_key.setdefault(key, _Endpoint(key, _State.INHERITED))

    async def existing(self) -> list[str]:
        """Return the keys of all endpoints, also of calls that outlive their dockerd. Raises OSError.

        Call this when Docker answers again: a dockerd that has ended gives no address back any more.
        """
        self._to_release.clear()
        for has_ended in list(self._reservations):
            await has_ended.wait()
        for endpoint in [known for known in self._by_key.values() if known.state is _State.BEGINNING]:
            await endpoint.has_begun.wait()
        return await self.keys()

    async def keys(self) -> list[str]:
        """Return the keys of the endpoints that have a link or their addresses. Raises OSError."""
        linked = await self._attachments.keys(PREFIX)
        begun = (key for key, known in self._by_key.items() if known.state is not _State.BEGINNING)
        return list(dict.fromkeys((*begun, *linked)))

    def id_at(self, key: str) -> str:
        """Return the short id of the endpoint with a key; "" if Docker has not named it."""
        return next((id for id, known in self._by_id.items() if known.key == key), "")

    async def is_plugged(self, key: str) -> bool:
        """Whether a container has an endpoint's interface. Docker moves it back, or its link ends."""
        device, links = self._attachments.device_of(key), self._site.links
        return not await links.exists(other_end(device)) and await links.exists(device)

    async def serial(self, key: str) -> str | None:
        """Return a value that differs for the next attachment with the same key. Raises StoreError."""
        if key in self._by_key and self._by_key[key].serial:
            return self._by_key[key].serial
        port = await self._attachments.port(key)
        return None if port is None else port.id

    async def check_mtu(self, network: str) -> None:
        """Raises IntentError if a Docker network has IPv6, but too small an MTU for it; StoreError."""
        docker = await self._networks.get(network)
        if any(":" in pool.prefix for pool in docker.pools):
            found = await self._site.transact(
                docker.project, lambda intent: intent.networks.get(docker.network)
            )
            refuse_small_mtu(self._site.engine.view, found)

    async def reserve(self, pool_id: str, address: str, mac: str, container: str | None = None) -> str:
        """Handle RequestAddress: give an endpoint `address` ("": any), and return it as a CIDR.

        For an address of the other family, the MAC identifies the endpoint. A repeated call gets the
        same answer. `container`: its name, if Docker sends it. Raises IntentError, Invalid, StoreError,
        LinkUnusable.
        """
        self._reservations.add(has_ended := asyncio.Event())
        try:
            return await self._reserve(pool_id, address, mac, container)
        finally:
            self._reservations.remove(has_ended)
            has_ended.set()

    async def _reserve(self, pool_id: str, address: str, mac: str, container: str | None) -> str:
        docker, pool = await self._networks.with_pool(pool_id)
        asked = str(checks.ip(address)) if address else None
        mac = checks.mac(mac)
        key = key_of(docker.network, mac)
        wanted = PortSpec(
            network=docker.network,
            addresses=(asked,) if asked else None,
            subnets=() if asked else (pool.subnet,),
        )
        holder = self._promises.by_key.get(key) or await self._existing_port(key)
        if holder is None:
            holder = await self._begin(docker, replace(wanted, mac=mac), container)
        elif self._has_endpoint(key):
            raise _duplicate_mac(mac)
        if (fixed := _find_address(holder, pool, asked)) is None:
            wanted = replace(wanted, preferred=self._by_key[key].preferred if key in self._by_key else ())
            try:
                fixed = _find_address(await self._add_address(docker, holder, wanted), pool, asked)
            except Exception:
                if not self._has_endpoint(key):  # A container with the same MAC may have started meanwhile.
                    await self.detach(key)
                raise
        assert fixed is not None
        return f"{fixed.address}/{checks.prefix(pool.prefix).prefixlen}"

    async def _add_address(
        self, docker: DockerNetwork, holder: Promise | Port, wanted: PortSpec
    ) -> Promise | Port:
        """Give an endpoint its address of the other family."""
        if isinstance(holder, Promise):
            key = key_of(docker.network, holder.mac)
            both = replace(wanted, mac=holder.mac, addresses=holder.ips, groups=docker.groups)
            if wanted.subnets and (port := await self._attachments.promise(key, docker.project, both)):
                self._promises.put(key, holder := replace(holder, addresses=port.addresses))
                return holder
            holder = await self._fulfil(docker, self._by_key[key], PortSpec(network=docker.network))
        return await self._own.add_address(holder, wanted)

    async def abandon_all(self, network: str) -> None:
        """Remove the endpoints of a Docker network that have addresses, but that Docker has not created."""
        for key in [key for key, known in self._by_key.items() if known.docker == network]:
            await self._abandon(key)

    def _expire(self) -> None:
        """Abandon the endpoints that Docker has not created in time, and set the timer for the next one."""
        loop, next_at = asyncio.get_running_loop(), inf
        for known in (known for known in self._by_key.values() if known.state is _State.ADDRESSED):
            if known.expires_at <= loop.time():
                self._attachments.containers.queue.add(known.key, self._abandon)
            else:
                next_at = min(next_at, known.expires_at)
        self._expiry = None if next_at == inf else loop.call_at(next_at, self._expire)

    async def _abandon(self, key: str) -> bool:
        """Remove an endpoint unless Docker has created it. A later `CreateEndpoint` begins it again."""
        if key in self._by_key and self._by_key[key].state is _State.ADDRESSED:
            await self.detach(key)
        return True

    async def release(self, pool_id: str, address: str) -> None:
        """Handle ReleaseAddress: remove the endpoint, unless a container has it. Raises StoreError."""
        with suppress(NotFound):
            docker, pool = await self._networks.with_pool(pool_id)
            if (docker.network, address) in self._to_release:
                self._to_release.remove((docker.network, address))
                return
            if (promised := self._promises.key_with(FixedAddress(pool.subnet, address))) is not None:
                await self.detach(promised)
                return
            owner = self._own.records.items.get(keys.address(pool.subnet, address))
            if owner is not None and (port := self._own.records.port(owner.value.decode())) is not None:
                key = key_of(port.network, port.mac)
                if await self._existing_port(key) is None or not self._has_joined(key):
                    await self.detach(key)

    async def create(
        self,
        network: str,
        endpoint: str,
        wanted: Interface,
        groups: tuple[str, ...] = (),
        interface_name: str = "",
    ) -> Interface:
        """Handle CreateEndpoint: record the id, and return the MAC and addresses that Docker left open.

        `groups` (names) are to filter it. With another IPAM driver, its port is created only now. A repeated
        call gets the same answer. Raises as `reserve`.
        """
        docker = await self._networks.get(network)

        async def group_ids(intent: Intent) -> tuple[str, ...]:
            return tuple([(await intent.groups.get(name)).id for name in groups])

        filtering = await self._site.transact(docker.project, group_ids)
        mac = checks.mac(wanted.mac_address) if wanted.mac_address else addresses.mac_of(endpoint)
        key, id = key_of(docker.network, mac), short_id(endpoint)
        asked = tuple(
            str(checks.ip(cidr.partition("/")[0])) for cidr in (wanted.address, wanted.address_v6) if cidr
        )
        if (promise := self._promises.by_key.get(key)) is not None:
            if promise.endpoint not in ("", id):
                raise _duplicate_mac(mac)
            if set(asked) == set(promise.ips) and self._is_possible(docker, promise):
                self._note_creation(self._by_key[key], id, filtering, interface_name)
                self._promises.put(
                    key, replace(promise, endpoint=id, groups=filtering, interface_name=interface_name)
                )
                return Interface(mac_address="" if wanted.mac_address else mac)
            await self._fulfil(docker, self._by_key[key], PortSpec(network=docker.network))
        if (port := await self._existing_port(key)) is None:
            spec = PortSpec(network=docker.network, mac=mac, addresses=asked or None)
            port = cast("Port", await self._begin(docker, spec))
        is_known = self._key_of(endpoint) == key
        if not is_known and self._has_endpoint(key):
            raise _duplicate_mac(mac)
        if missing := set(asked) - set(port.ips):
            raise IntentError(
                f"address {min(missing)} is of another network than this one",
                "'docker network rm' the network, and create it again",
            )
        if not is_known:
            try:
                await self._attachments.mark(key, id)
            except LinkUnusable as error:
                raise LinkUnusable(self._own.lost.get(port.id, str(error))) from None
        if not self._has_joined(key):
            known = self._by_key.setdefault(key, _Endpoint(key, _State.CREATED))
            known.port = port.id
            self._note_creation(known, id, filtering, interface_name)
        chosen = {} if asked else await self._addresses_by_version(docker, port)
        return Interface(
            mac_address="" if wanted.mac_address else mac,
            address=chosen.get(4, ""),
            address_v6=chosen.get(6, ""),
        )

    def _is_possible(self, docker: DockerNetwork, promise: Promise) -> bool:
        """Whether the subnets and groups of a promised port still exist."""
        subnets = (keys.subnet(promise.network, fixed.subnet) for fixed in promise.addresses)
        return all(key in self._own.records.items for key in (*subnets, *map(keys.group, docker.groups)))

    def _note_creation(self, known: _Endpoint, id: str, groups: tuple[str, ...], interface_name: str) -> None:
        self._by_id[id], known.preferred = known, ()
        known.state, known.groups, known.interface_name = _State.CREATED, groups, interface_name

    async def join(
        self,
        docker: DockerNetwork,
        endpoint: str,
        namespace: str | None,
        first: FirstFilter,
        *,
        lacks_host_uplink: bool = False,
    ) -> Attached:
        """Handle Join: return once it is up. `namespace` is its container's, and `first` its filter.

        It comes up while the container's name and DNS servers become known. A silent switch may have this
        device with other groups, so only an endpoint with no more than its network's starts without it.
        Raises NotFound, IntentError (NotUp), Invalid, StoreError, LinkUnusable.
        """
        id, groups, restrictions = short_id(endpoint), sorted(first.groups), first.restrictions
        is_limited = restrictions.is_disabled or restrictions.qos is not None
        if (known := self._by_id.get(id)) is not None and known.key in self._promises.by_key:
            spec = PortSpec(
                network=docker.network,
                name=_NAMED + id,
                namespace=namespace,
                other_names=OtherNames.HOLD,
                lacks_host_uplink=lacks_host_uplink,
                groups=(*known.groups, *groups),
                enabled=not restrictions.is_disabled,
                qos=restrictions.qos,
            )
            created = await self._fulfil(docker, known, spec)
            known.state, needs_switch = _State.JOINED, not set(created.groups) <= set(docker.groups)
            return await self._attachments.finish(known.key, created, needs_switch=needs_switch or is_limited)
        port = await self.port(endpoint)
        known = self._by_id.get(id)
        if known is None or port is None or known.state is _State.INHERITED:
            reason = self._own.lost.get(known.port if known else "", f"endpoint {id!r} is not known here")
            raise NotFound(reason, "start its container again")
        begun = port
        if known.state is not _State.JOINED:
            settings = PortSettings(name=_NAMED + id, namespace=namespace, other_names=OtherNames.HOLD)
            if lacks_host_uplink:
                settings["lacks_host_uplink"] = True
            if known.groups or groups:
                settings["groups"] = (*named_groups(port), *known.groups, *groups)
            if is_limited:
                settings |= PortSettings(enabled=not restrictions.is_disabled, qos=restrictions.qos)
            port = await self._own.intent(port.project).ports.set(port.id, **settings)
        known.state = _State.JOINED
        needs_switch = port.groups != begun.groups or is_limited
        return await self._attachments.finish(known.key, port, needs_switch=needs_switch)

    async def routes(
        self, attached: Attached, others: AbstractSet[str | None], *, is_gateway: bool
    ) -> list[Route]:
        """Return the routes of an endpoint that has joined. Raises StoreError, OSError.

        `others`: the Docker networks that its container may have besides (None: any).
        """
        view, own, siblings, on_link = self._site.engine.view, attached.port, [], list[str]()
        for port in list(view.members("ports of namespace", own.namespace or "").values()):
            if (
                isinstance(port, Port)
                and port.id != own.id
                and (config := interface_config(Lens(view), port))
            ):
                known = self._by_key.get(key_of(port.network, port.mac))
                has_egress = await network_has_egress(self._site, port.project, port.network)
                siblings.append(Sibling(config, has_egress, known.routes if known else None))
        if not is_gateway and attached.config.inside:
            dockers = [docker for docker in await self._networks.all() if {None, docker.id} & others]
            on_link += (pool.prefix for docker in dockers for pool in docker.pools)
            reached = await self._site.links.reached()  # Bridges of Docker's own, among others.
            on_link += (route.prefix for route in reached if route.is_on_link and route.device != DEVICE)
        routes = plan_routes(attached.config, siblings, on_link, is_gateway=is_gateway)
        if known := self._by_key.get(key_of(own.network, own.mac)):
            known.routes = routes
        return routes

    async def port(self, endpoint: str) -> Port | None:
        """Return the endpoint's port, if it has one. Raises StoreError."""
        key = self._key_of(endpoint)
        return None if key is None else await self._existing_port(key)

    def groups_of(self, endpoint: str) -> tuple[str, ...]:
        """Return the ids of the groups that an endpoint's options name, if this agent has created it."""
        known = self._by_id.get(short_id(endpoint))
        return () if known is None else known.groups

    def interface_name_of(self, endpoint: str) -> str:
        """Return the name that an endpoint's options give its interface; "" for any."""
        known = self._by_id.get(short_id(endpoint))
        return "" if known is None else known.interface_name

    def id_of_port(self, endpoint: str) -> str:
        """Return the id of an endpoint's port without asking its host; "" if the replica has none."""
        key = self._key_of(endpoint)
        claim = key and self._own.records.items.get(
            keys.device(self._own.records.host, self._attachments.device_of(key))
        )
        return claim.value.decode() if claim else ""

    def is_deleted(self, endpoint: str) -> bool:
        """Whether Docker has deleted an endpoint, which an inspection from a moment ago may still list."""
        return short_id(endpoint) in self._deleted

    def loss_of(self, endpoint: str, *, is_ours: bool) -> str | None:
        """Return why an endpoint has no port; None if Docker has deleted it, or another driver has it."""
        known = self._by_id.get(short_id(endpoint))
        if short_id(endpoint) in self._deleted or (known is None and not is_ours):
            return None
        return self._own.lost.get(known.port if known else "", "it was deleted")

    async def remove(self, endpoint: str) -> None:
        """Remove an endpoint; a missing one is no error."""
        self._deleted.append(short_id(endpoint))
        if (key := self._key_of(endpoint)) is not None:
            with suppress(StoreError):
                if holder := self._promises.by_key.get(key) or await self._attachments.port(key):
                    self._to_release |= {(holder.network, address) for address in holder.ips}
            await self.detach(key)

    async def detach(self, key: str) -> None:
        """Remove the attachment with that name."""
        self._forget(key)
        await self._attachments.detach(key)

    def _forget(self, key: str) -> None:
        self._promises.end(key)
        self._by_key.pop(key, None)
        self._by_id = {id: known for id, known in self._by_id.items() if known.key != key}

    async def hand_over(self, attached: Attached) -> str:
        """Give the container's interface its MTU, and return its name on the host. Raises LinkUnusable."""
        interface, mtu_bytes = other_end(attached.device), attached.config.end.mtu_bytes
        known = self._by_key.get(key_of(attached.port.network, attached.port.mac))
        # The kernel's lock for this is the one that Docker's moves of links hold.
        if mtu_bytes is not None and (known is None or known.mtu_bytes != mtu_bytes):
            await self._site.links.set_mtu(interface, mtu_bytes)
        return interface

    async def _existing_port(self, key: str) -> Port | None:
        """Return the port of an attachment that has its link."""
        has_link = await self._site.links.exists(self._attachments.device_of(key))
        port = await self._attachments.port(key) if has_link else None
        # Of an earlier agent's `Join`, only the port's name is left.
        if port is not None and port.name != port.id:
            known = self._by_key.setdefault(key, _Endpoint(key, _State.INHERITED))
            if known.state is _State.INHERITED:
                known.state = _State.JOINED
        return port

    async def _former_addresses(self, docker: DockerNetwork, container: str | None) -> tuple[str, ...]:
        """Return the addresses that the starting container had in a network before.

        Unless Docker names the `container`, of several that start at once the one that stopped first is
        taken to ask first.
        """
        former = self._attachments.former
        devices = former.devices_by_name(docker.network)
        stopped: dict[str, str] = {}
        for pool in docker.pools:
            free = self._own.addresses.free(pool.subnet)
            stopped |= {at: name for at, name in self._reserved(pool.subnet).items() if at in free}
        names = {*devices, *stopped.values()}
        returning: tuple[str, ...] = ()
        if not self._starting.has_started:
            returning = returning_addresses(self._roster.entries.values(), docker.network)
        if not names:
            return returning
        if container and self._starting.has_started:
            starting: set[str] | None = {container}
        else:
            starting = await self._starting.among(names, docker.id, self._networks.names)
        if starting is None:
            # Docker itself is starting, and each of its containers would wait for an answer.
            for device in devices.values():
                former.take(device)
            return returning
        recorded = tuple(address for address, name in stopped.items() if name in starting)
        return next((former.take(device) for name, device in devices.items() if name in starting), recorded)

    async def _begin(
        self, docker: DockerNetwork, wanted: PortSpec, container: str | None = None
    ) -> Promise | Port:
        """Begin an endpoint. Only one that leaves its address in a subnet to the plugin may be promised."""
        key = key_of(docker.network, mac := wanted.mac or "")
        if key in self._by_key and self._by_key[key].state is _State.BEGINNING:
            raise _duplicate_mac(mac)
        new = self._by_key[key] = _Endpoint(key, _State.BEGINNING, docker=docker.id)
        try:
            former = await self._former_addresses(docker, container)
            # They may be those of another container that starts at the same time.
            fixed = (
                self._roster.fixed_in(docker.network).union(self._own.addresses.withheld) if former else ()
            )
            new.preferred = tuple(address for address in former if address not in fixed)
            spec = replace(wanted, groups=docker.groups, preferred=new.preferred)
            holder = await self._promise(docker, new, spec) or await self._create_port(docker, new, spec)
        except BaseException:
            self._by_key.pop(key, None)
            raise
        finally:
            new.has_begun.set()
        new.state = _State.ADDRESSED
        if self._site.has_agent:  # Otherwise another controller may get the next call.
            loop = asyncio.get_running_loop()
            new.expires_at = loop.time() + CREATED_WITHIN_S
            self._expiry = self._expiry or loop.call_at(new.expires_at, self._expire)
        return holder

    async def _promise(self, docker: DockerNetwork, new: _Endpoint, spec: PortSpec) -> Promise | None:
        if not self._site.has_agent or docker.is_of_swarm or not spec.subnets:
            return None
        if (port := await self._attachments.promise(new.key, docker.project, spec)) is None:
            return None
        self._by_key[new.key], new.serial = new, port.id
        promise = Promise(
            serial=port.id, docker=docker.id, network=port.network, mac=port.mac, addresses=port.addresses
        )
        self._promises.put(new.key, promise)
        return promise

    async def _fulfil(self, docker: DockerNetwork, known: _Endpoint, wanted: PortSpec) -> Port:
        """Create the link and the port of a promise, and end it. After a refusal Docker's calls end it."""
        async with known.fulfilling:
            if (promise := self._promises.by_key.get(known.key)) and promise.serial == known.serial:
                groups = (*docker.groups, *wanted.groups)
                spec = replace(wanted, mac=promise.mac, addresses=promise.ips, groups=groups)
                await self._create_port(docker, known, spec, mark=promise.endpoint)
            if self._by_key.get(known.key) is known and (port := self._own.records.port(known.port)):
                self._promises.end(known.key)
                return port
        if known.key not in self._by_key:
            await self._attachments.detach(known.key)
        raise NotFound(
            self._own.lost.get(known.port, "its endpoint was removed"), "start its container again"
        )

    async def _create_port(
        self, docker: DockerNetwork, known: _Endpoint, spec: PortSpec, *, mark: str = ""
    ) -> Port:
        # A relay creates its links with the default MTU.
        known.mtu_bytes = self._attachments.link_mtu(docker.network) if self._site.has_agent else None
        link = Veth(interface=other_end(self._attachments.device_of(known.key)), mtu_bytes=known.mtu_bytes)
        wanted = AttachmentSpec(port=spec, project=docker.project, link=link, is_owned=True)
        try:
            port = await self._attachments.begin(known.key, wanted, mark=mark)
        except NotFound:
            await self._networks.get(docker.id)  # The network itself may have been deleted.
            raise
        known.port = port.id
        return port

    async def _addresses_by_version(self, docker: DockerNetwork, port: Port) -> dict[int, str]:
        """A port's addresses by their families, with prefix length."""
        by_version = {}
        for fixed in reversed(port.addresses):
            subnet = await self._own.intent(docker.project).subnets.get(fixed.subnet)
            by_version[subnet.version] = f"{fixed.address}/{checks.prefix(subnet.prefix).prefixlen}"
        return by_version

    def _has_endpoint(self, key: str) -> bool:
        """Whether Docker knows an endpoint at this attachment."""
        return key in self._by_key and self._by_key[key].state is not _State.ADDRESSED

    def _has_joined(self, key: str) -> bool:
        return key in self._by_key and self._by_key[key].state is _State.JOINED

    def _key_of(self, endpoint: str) -> str | None:
        """Return the endpoint's attachment."""
        id = short_id(endpoint)
        if id not in self._by_id:
            for port in ports_of_endpoint(self._site.engine.view.all(Port), id):
                key = key_of(port.network, port.mac)
                self._by_id[id] = self._by_key.setdefault(key, _Endpoint(key, _State.INHERITED))
        return self._by_id[id].key if id in self._by_id else None


def key_of(network: str, mac: str) -> str:
    """Return the key of the attachment with a MAC in a network."""
    return f"{PREFIX}{network}/{mac}"


def network_in(key: str) -> str:
    """Return the id of the network in an attachment's key."""
    return key.split("/")[1]


def short_id(endpoint: str) -> str:
    """Return an id as Docker shows it."""
    return endpoint[:12]


def _duplicate_mac(mac: str) -> Taken:
    return Taken(f"MAC {mac} is another container's on this host", "choose another, or leave it out")


def _find_address(holder: Promise | Port, pool: DockerPool, asked: str | None) -> FixedAddress | None:
    """The address of an endpoint that was asked for, or else the one of a pool."""
    for fixed in holder.addresses:
        if fixed.address == asked if asked is not None else fixed.subnet == pool.subnet:
            return fixed
    return None
