"""`docker run -p`: ports of this host that are forwarded to a container, with the client's address kept.

Docker names them when a network becomes the container's gateway, and revokes them when another one does.

Rule 1: since Docker 28, one endpoint may be the gateway for IPv4 and another for IPv6, also one of a bridge.
Each publishes the ports for its IP version. Docker's calls don't say which that is, but the routes do.
Rule 2: the only gateway also serves the clients of the other version. Docker may bind their ports for a
bridge without a call to revoke them, so they are free from the beginning of each connect to its end.
Rule 3: Docker may leave a call out, as version 29 does after a restart with `live-restore`. So an inspection
publishes all ports when a container's gateways have changed, and otherwise those that were revoked or freed.
An operator may have unpublished the others, so they are only reported.
Rule 4: a refused connect changes nothing. The former gateway gets its numbers back, although Docker names
none, or in version 20.10 makes no call. It also gets the default route, which only Docker 29 restores.

Source: moby, libnetwork/endpoint.go, drivers/remote/driver.go and network.go (`getPortMapInfo`).
"""

import asyncio
from collections.abc import Collection, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from dataclasses import dataclass, field, replace
from math import inf

from plait.agent.frontend import Site
from plait.docker.containers.inventory import Doubts, Inventory
from plait.docker.driver.bindings import bindings_of, candidates, is_asked, of_versions
from plait.docker.driver.endpoints import DockerEndpoints
from plait.docker.driver.networks import DockerNetworks
from plait.docker.driver.protocol import PortBinding
from plait.frontends.attachments import Attachments
from plait.frontends.endpoint_config import interface_config
from plait.frontends.engines.containers import Container
from plait.frontends.publishing import external_of, has_router_egress, outside_of, publish_here
from plait.intent import IntentError, Taken
from plait.intent.external.publishing import PortNumber, merged
from plait.intent.lookup.names import describe_port
from plait.intent.lookup.physical_networks import find_host_uplink
from plait.intent.lookup.uses import uses_of
from plait.model.checks import Invalid
from plait.model.engines.docker import DockerNetwork
from plait.model.entities import Port
from plait.model.messages import Message
from plait.model.routing.external import Publication
from plait.model.routing.host_uplink import EVERY_ADDRESS, version_of
from plait.model.view.lens import Lens
from plait.net.docker.containers import Container as Inspected
from plait.net.docker.containers import EndpointSettings
from plait.store import keys

_BOTH = frozenset((4, 6))
_Gateway = tuple[EndpointSettings, AbstractSet[int]]
"""An endpoint, and the IP versions that it publishes."""


@dataclass(slots=True)
class _Sandbox:
    """A container's network namespace. `bindings` None: Docker has not named them to this agent.

    `ports`: the ids of those that it has had. `revoked`: their published ports that were revoked or freed.
    `called_at`: when Docker last made a call about them. `joining`: the port whose connect has not ended.
    `gateways`: as last inspected, by their endpoints' ids. `has_moved`: they may lack any port.
    `unrouted`: the ports whose default routes another network has taken (rule 4).
    """

    bindings: Sequence[PortBinding] | None = None
    ports: set[str] = field(default_factory=set)
    revoked: dict[str, list[PortNumber]] = field(default_factory=dict)
    called_at: float = -inf
    joining: str = ""
    gateways: Mapping[str, AbstractSet[int]] = field(default_factory=dict)
    has_moved: bool = False
    unrouted: set[str] = field(default_factory=set)
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    @property
    def due(self) -> list[PortBinding]:
        """The bindings that are to be published again (rule 3)."""
        revoked = [number for numbers in self.revoked.values() for number in numbers]
        return [at for at in self.bindings or () if self.has_moved or _has_any(at, revoked)]


class PublishedPorts:
    """The ports that this host's containers publish by `-p`."""

    def __init__(
        self,
        site: Site,
        attachments: Attachments,
        networks: DockerNetworks,
        endpoints: DockerEndpoints,
        inventory: Inventory,
        doubts: Doubts,
    ) -> None:
        self._site = site
        self._records = site.own.records
        self._unconfirmed = attachments.unconfirmed
        self._containers = attachments.containers
        self._networks = networks
        self._endpoints = endpoints
        self._inventory = inventory
        self._doubts = doubts
        self._sandboxes: dict[str, _Sandbox] = {}
        self._records.watchers.append(self._records_changed)

    # -- Docker's calls

    async def publish(self, docker: DockerNetwork, port: Port, bindings: Sequence[PortBinding]) -> None:
        """Publish `bindings` for a gateway's port. Raises IntentError, Invalid, StoreError, OSError."""
        sandbox = self._note_call(port)
        sandbox.bindings = bindings
        async with sandbox.lock:
            routed = await self._site.links.default_gateways(port.namespace or "")
            config = interface_config(Lens(self._site.engine.view), port)
            own = {version for version, hop in routed.items() if config and hop in config.gateways}
            if own or not routed:  # Before Docker 28, a container that starts has no routes yet.
                versions, sandbox.joining = own | (_BOTH - routed.keys()), port.id
                sandbox.unrouted.discard(port.id)
            else:  # The routes are still those of a network whose connect is being undone.
                versions = _versions_of(sandbox.revoked.get(port.id, ())) or set(_BOTH)
                bindings = sandbox.due if port.id in sandbox.revoked else bindings
            await self._put(docker, port, versions, bindings)

    async def revoke(self, port: Port) -> None:
        """Unpublish a port's ports of `-p`, since Docker may bind them for a bridge. Raises StoreError."""
        sandbox = self._note_call(port)
        async with sandbox.lock:
            if present := await self._present(port):
                sandbox.unrouted.add(port.id)
                await self._replace(port, present, ())

    async def prepare_connect(self, endpoint: str) -> None:
        """Free an endpoint's ports of the IP version that it lacks (rule 2). Raises as `publish`."""
        port = self._records.port(self._endpoints.id_of_port(endpoint))
        if port is None or not (sandbox := self._sandboxes.get(port.namespace or "")) or not sandbox.bindings:
            return
        if sandbox.joining == port.id:
            sandbox.joining = ""
            return
        needed = self._networks.bridged_versions - set(map(version_of, port.ips))
        is_restored = not self._inventory.has_started and self._containers.at_ports([port.id])
        if needed and not is_restored:  # With `live-restore`, a Docker that starts makes this call, too.
            async with self._note_call(port).lock:
                await self._give_up(port, needed)

    # -- inspections

    async def follow(
        self, container: Inspected, record: Container, former: Container | None, inspected_at: float
    ) -> list[str]:
        """Compare the ports that a container asks for with those in force, and return the problems."""
        ports = list(filter(None, (self._records.port(endpoint.port) for endpoint in record.endpoints)))
        if not ports:
            return []
        for port in ports:
            sandbox, namespace = self._sandbox_of(port), port.namespace or ""
        sandbox.bindings, problems = sandbox.bindings or bindings_of(container), list[str]()
        async with sandbox.lock:
            if not sandbox.bindings or any(map(self._endpoints.is_deleted, record.gateways)):
                return []
            if sandbox.called_at > inspected_at:
                self._doubts.add(container.id)
                return []
            ends = [end for end in container.joined if end.endpoint_id in record.gateways]
            needs_routes = len(ends) > 1 or sandbox.unrouted
            routed = await self._site.links.default_gateways(namespace) if needs_routes else {}
            gateways = _gateways(ends, routed)
            before, sandbox.gateways = sandbox.gateways, {end.endpoint_id: own for end, own in gateways}
            has_changed = former is not None and former.gateways not in ((), record.gateways)
            sandbox.has_moved |= before != sandbox.gateways if before else has_changed
            due, is_settled, sandbox.joining = sandbox.due, True, ""
            for gateway, versions in gateways:
                is_published, lacks = await self._follow_gateway(gateway, versions, due)
                is_settled, problems = is_settled and is_published, problems + lacks
            if is_settled:
                sandbox.has_moved, sandbox.revoked = False, {}
            if any(self._endpoints.id_of_port(end.endpoint_id) in sandbox.unrouted for end, _ in gateways):
                problems += await self._restore_routes(namespace, gateways, routed)
            if not problems:
                sandbox.unrouted.clear()
        return problems

    async def _follow_gateway(
        self, gateway: EndpointSettings, versions: AbstractSet[int], due: Sequence[PortBinding]
    ) -> tuple[bool, list[str]]:
        """Publish the `due` bindings. Return whether none was refused, and the problems."""
        docker = await self._networks.find(gateway.network_id)
        port = await self._endpoints.port(gateway.endpoint_id)
        if docker is None or port is None or docker.has_docker_gateway or port.lacks_host_uplink:
            return True, []
        if not await has_router_egress(self._site, docker.project, docker.network, docker.external):
            return True, []  # The container's description has this problem.
        try:
            if due:
                await self._put(docker, port, versions, due)
        except (IntentError, Invalid) as error:
            if missing := await self._missing(docker, port, versions):
                after = f"lacks the published port for {missing}, because "
                return False, [Message.quoting(error, after=after)]
        missing = await self._missing(docker, port, versions)
        return True, [Message(f"lacks the published port for {missing}", "restart it")] if missing else []

    async def _missing(self, docker: DockerNetwork, port: Port, versions: AbstractSet[int]) -> str:
        """Return the first of a gateway's ports that is not published as it asks; "" if there is none."""
        in_force = {
            (number.inside, listener.protocol, version_of(listener.address))
            for number in (await self._present(port)).values()
            for listener in number.listeners
        }
        asked = (numbers[0] for numbers in candidates(docker, self._sandbox_of(port).bindings or ()))
        for number in of_versions(asked, versions):
            for listener in number.listeners:
                version = version_of(listener.address)
                if (number.inside, listener.protocol, version) not in in_force:
                    return f"{number.inside}/{listener.protocol} of IPv{version}"
        return ""

    async def _restore_routes(
        self, namespace: str, gateways: Iterable[_Gateway], routed: Mapping[int, str]
    ) -> list[str]:
        """Add the default routes that a refused connect has taken, or return the problem.

        A refused bridge keeps the route, because Docker before version 29 leaves its interface there.
        """
        hops = {
            version_of(hop): hop
            for gateway, versions in gateways
            for hop in (gateway.gateway, gateway.gateway_v6)
            if hop and version_of(hop) in versions
        }
        with suppress(OSError):
            for version in hops.keys() - routed.keys():
                await self._site.links.add_default_route(namespace, hops[version])
            if all(routed.get(version, hop) == hop for version, hop in hops.items()):
                return []
        remedy = "stop it, disconnect that network, and start it"
        return [Message("has lost its default route in a refused 'docker network connect'", remedy)]

    # -- changes

    async def _put(
        self, docker: DockerNetwork, port: Port, versions: AbstractSet[int], due: Sequence[PortBinding]
    ) -> None:
        """Make a port the container's only one that publishes these IP versions, or change nothing.

        It gets the `due` bindings, and those that are in force.
        """
        members = self._site.engine.view.members("ports of namespace", port.namespace or "").values()
        others = [other for other in members if isinstance(other, Port) and other.id != port.id]
        before = [(member, await self._present(member)) for member in (port, *others)]
        try:
            for other in others:
                await self._give_up(other, versions)
            in_force = [number for _, present in before for number in present.values()]
            await self._publish_bindings(docker, port, versions, due, in_force)
        except Exception:
            for member, present in before:
                with suppress(IntentError):  # The next inspection repeats and reports it.
                    outside = await self._outside(member, present)
                    await self._replace(member, await self._present(member), list(present.values()), outside)
            raise

    async def _publish_bindings(
        self,
        docker: DockerNetwork,
        port: Port,
        versions: AbstractSet[int],
        due: Sequence[PortBinding],
        in_force: Sequence[PortNumber],
    ) -> None:
        """`in_force`: the container's published ports, whose numbers stay."""
        sandbox, exact, open_choices = self._sandbox_of(port), list[PortNumber](), list[list[PortNumber]]()
        outside = await outside_of(self._site, docker.project, docker.network, docker.external)
        revoked = (number for numbers in sandbox.revoked.values() for number in numbers)
        kept = {(number.protocol, number.number) for number in in_force}
        wanted = [at for at in sandbox.bindings or () if at in due or _has_any(at, in_force)]
        for numbers in candidates(docker, wanted, (*in_force, *revoked)):
            if len(numbers) == 1 or (numbers[0].protocol, numbers[0].number) in kept:
                exact += of_versions(numbers[:1], versions)
            elif choice := of_versions(numbers, versions):
                open_choices.append(choice)
        try:
            await self._replace(port, await self._present(port), exact, outside)
        except Taken:
            external = docker.external or await external_of(self._site, docker.project, docker.network)
            for number in exact:  # That refusal has the remedy for Docker's users.
                await _refuse_published(self._site, external or "", number, besides=port.id)
            raise
        for numbers in open_choices:
            await self._publish_one(port, numbers, outside)

    async def _publish_one(self, port: Port, numbers: Sequence[PortNumber], outside: str) -> None:
        """Publish the first of these that is free. Raises Taken if none is."""
        for number in numbers[:-1]:
            with suppress(Taken):
                return await self._replace(port, {}, [number], outside)
        return await self._replace(port, {}, numbers[-1:], outside)

    async def _give_up(self, port: Port, versions: AbstractSet[int]) -> None:
        """End a port's published ports for some IP versions."""
        present = await self._present(port)
        kept = of_versions(present.values(), _BOTH - versions)
        await self._replace(port, present, kept, await self._outside(port, present))

    async def _replace(
        self,
        port: Port,
        present: Mapping[Publication, PortNumber],
        wanted: Sequence[PortNumber],
        outside: str = "",
    ) -> None:
        """Turn published ports into the `wanted` ones, and return once the others are free."""
        site, uplink = self._site, await find_host_uplink(self._records)
        if any(uplink is None or publication.network != uplink.id for publication in present):
            # An uplink with a pool publishes a number for both IP versions, or not at all.
            wanted = [
                replace(at, listen=()) if set(at.listen) < {*EVERY_ADDRESS.values()} else at for at in wanted
            ]
        wanted = merged(wanted)
        ended = [publication.id for publication, number in present.items() if number not in wanted]
        if lost := [number for number in present.values() if number not in wanted]:
            revoked = self._sandbox_of(port).revoked
            revoked[port.id] = list(dict.fromkeys((*revoked.get(port.id, ()), *lost)))
        if added := [number for number in wanted if number not in present.values()]:
            await publish_here(
                site, port, added, outside, is_up=port.id not in self._unconfirmed, replacing=ended
            )
        else:
            await site.own.intent(port.project).published.unpublish_all(ended)
        if ended and site.host_uplink is not None:
            await site.host_uplink.released(ended)

    # -- state

    async def _present(self, port: Port) -> dict[Publication, PortNumber]:
        """Return a port's published ports of `-p`, without those of its labels or of an operator."""
        bindings = self._sandbox_of(port).bindings
        numbers = {
            at: PortNumber(at.public_number, at.target_port, at.protocol, listen=at.listen)
            for at in (await uses_of(self._records, port.id)).publications
            if at.name == at.id and at.host == port.host
        }
        return {
            at: number for at, number in numbers.items() if bindings is None or is_asked(number, bindings)
        }

    async def _outside(self, port: Port, present: Iterable[Publication]) -> str:
        """Return the name of the external network of a port's published ports; "" without any."""
        for publication in present:
            return await outside_of(self._site, port.project, port.network, publication.network)
        return ""

    def _sandbox_of(self, port: Port) -> _Sandbox:
        sandbox = self._sandboxes.setdefault(port.namespace or "", _Sandbox())
        sandbox.ports.add(port.id)
        return sandbox

    def _note_call(self, port: Port) -> _Sandbox:
        """Have a running container inspected when Docker has finished: a refused connect has no event."""
        sandbox = self._sandbox_of(port)
        sandbox.called_at = asyncio.get_running_loop().time()
        for record in self._containers.at_ports(sandbox.ports) if sandbox.bindings else ():
            self._doubts.add(record.id)
        return sandbox

    def _records_changed(self, changed: Collection[str]) -> None:
        prefix = keys.bound.prefix(self._records.host)
        if any(key.startswith(prefix) and key not in self._records.items for key in changed):
            for namespace, sandbox in list(self._sandboxes.items()):
                sandbox.ports = {id for id in sandbox.ports if prefix + id in self._records.items}
                if not sandbox.ports:
                    del self._sandboxes[namespace]


def _gateways(ends: Sequence[EndpointSettings], routed: Mapping[int, str]) -> list[_Gateway]:
    """Return the gateways among a container's endpoints. Without a route, the preferred one has a version.

    The preference alone would not do: Docker 28 gives both routes to any endpoint that has both versions.
    """
    versions: dict[int, set[int]] = {}
    for version in sorted(_BOTH):
        hops = [end.gateway if version == 4 else end.gateway_v6 for end in ends]
        if preferred := next(filter(None, hops), ""):
            hop = routed[version] if routed.get(version) in hops else preferred
            versions.setdefault(hops.index(hop), set()).add(version)
    return [(ends[index], _BOTH if len(versions) == 1 else own) for index, own in versions.items()]


def _has_any(binding: PortBinding, numbers: Iterable[PortNumber]) -> bool:
    return any(is_asked(number, [binding]) for number in numbers)


def _versions_of(numbers: Iterable[PortNumber]) -> set[int]:
    return {version_of(listener.address) for number in numbers for listener in number.listeners}


async def refuse_taken(site: Site, docker: DockerNetwork, bindings: Sequence[PortBinding]) -> None:
    """Raises IntentError, Invalid for ports that `publish` will refuse for certain, and StoreError.

    Docker names a container's ports with each of its endpoints, and names no container. So a port that is
    forwarded into another network may be this container's own.
    """
    wanted = merged(numbers[0] for numbers in candidates(docker, bindings) if len(numbers) == 1)
    if not wanted or docker.is_internal or docker.has_docker_gateway:
        return
    external = docker.external or await external_of(site, docker.project, docker.network)
    if external is None:
        return
    for number in wanted:
        await _refuse_published(site, external, number, inside=docker.network)
    uplink = await find_host_uplink(site.own.records)
    if site.host_uplink is not None and uplink is not None and uplink.id == external:
        await site.host_uplink.refuse_taken([at for number in wanted for at in number.listeners])


async def _refuse_published(
    site: Site, external: str, number: PortNumber, *, inside: str = "", besides: str = ""
) -> None:
    """Raises Taken if a port is forwarded to a service, or to a container in `inside` ("": any network).

    `besides`: the id of a port that does not count.
    """
    records = site.own.records
    claims = records.values(keys.published_prefix(external, number.protocol, number.number)).values()
    for publication in filter(
        None, (records.find(Publication, keys.publication(id.decode())) for id in claims)
    ):
        is_here = publication.floating is None and publication.host in (None, site.config.host)
        is_others = publication.port != besides and (not inside or publication.port_network in (None, inside))
        overlaps = any(
            listener.overlaps(other) for listener in publication.listeners for other in number.listeners
        )
        if is_here and is_others and overlaps:
            holder = await describe_port(
                site.own.records, (publication.port or publication.service or "").encode()
            )
            raise Taken(
                f"port {number.number}/{number.protocol} is published at this host already, for {holder}",
                "choose another number, or stop that container",
            )
