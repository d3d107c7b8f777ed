"""The containers that are older than the host uplink of their host, which has no agent.

Rule 1: the ports of that time get `Port.lacks_host_uplink` before the host uplink exists. The published ports
of that time are noted for `agent/host_uplink/closed_ports.py`, and the containers in their Docker networks.
Rule 2: such a container lacks the host uplink at each start. So does one in its network that Docker does not
name.
Rule 3: one that still has Docker's gateway bridge is detached from it. Because it had egress, its next start
is an ordinary one.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress

from plait.agent.frontend import Relay, Site
from plait.docker.driver.networks import DockerNetworks
from plait.frontends.publishing import external_of
from plait.intent import NotFound
from plait.intent.cluster.docker import set_earlier_containers
from plait.intent.lookup.physical_networks import find_host_uplink
from plait.migrations.host_uplink import find_earlier, read_publications
from plait.model.engines.docker import GATEWAY_BRIDGE, UNLISTED, DockerNetwork
from plait.model.entities import Port
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault
from plait.model.view.records import Change, EarlierPublications
from plait.net.docker.containers import Container, ListedContainer
from plait.store import keys

Joined = Sequence[tuple[DockerNetwork, Port]]
"""A running container's ports, with their networks."""


class ContainersWithoutUplink:
    """Applies the rules above. Its methods raise IntentError, StoreError and `TROUBLE`."""

    def __init__(self, site: Site, relay: Relay, networks: DockerNetworks) -> None:
        self._site = site
        self._relay = relay
        self._networks = networks

    async def close_ports(self) -> None:
        """Apply rule 1. This needs the store only once."""
        site, host, dockers = self._site, self._site.config.host, await self._networks.all()
        ports = site.own.records.find_all(Port, keys.bound.prefix(host))
        is_noted = site.engine.view.get(EarlierPublications, "") is not None
        if (earlier := await find_earlier(site.store, host, dockers, ports, is_noted=is_noted)) is None:
            return
        for port in earlier.ports:
            await self._close(port)
        await site.own.stored()
        self._note_publications(earlier.publications)
        for docker in earlier.dockers:
            await self._note_containers(docker, UNLISTED)

    async def list_remaining(self, _: str) -> bool:
        """Reduce the notes of rule 1 to the containers and published ports that still exist."""
        if (noted := self._site.engine.view.get(EarlierPublications, "")) and noted.ids:
            self._note_publications(noted.ids & {p.id for p in await read_publications(self._site.store)})
        dockers = [docker for docker in await self._networks.all() if docker.earlier_containers]
        listed = await self._site.docker_engine().containers() if dockers else []
        for docker in dockers:
            members = (
                container.id
                for container in listed
                for name, joined in container.networks.items()
                if docker.id.startswith(self._networks.names.get(name) or joined.network_id or name)
            )
            await self._note_containers(docker, tuple(sorted(filter(docker.had_container, members))))
        return True

    async def withholds(self, docker: DockerNetwork, starting: Sequence[ListedContainer] | None) -> bool:
        """Whether rule 2 applies to a container that joins a network, and is one of `starting`."""
        if starting:
            is_earlier = any([await self._noting(container.id) for container in starting])
        else:
            is_earlier = docker.earlier_containers != ()
        return is_earlier and await self._has_host_uplink(docker)

    async def follow(self, container: Container, joined: Joined, *, has_foreign_egress: bool) -> bool:
        """Apply rule 3 to a running container. Report and return whether it lacks egress by these rules."""
        fault = await self._judge(container, joined)
        faults = [] if fault is None or has_foreign_egress else [fault]
        self._site.engine.faults.set(f"egress of {container.id}", *faults)
        return bool(faults)

    def forget(self, id: str) -> None:
        """Drop the fault of a container that has ended."""
        self._site.engine.faults.clear(f"egress of {id}")

    async def _judge(self, container: Container, joined: Joined) -> Fault | None:
        had_bridge = await self._detach(container, joined)
        if any(docker.earlier_containers == UNLISTED for docker in await self._networks.all()):
            await self.list_remaining("")
        noting = await self._noting(container.id)
        if not noting and not any(port.lacks_host_uplink for _, port in joined):
            return None
        closed = [port.lacks_host_uplink for docker, port in joined if await self._has_host_uplink(docker)]
        if had_bridge or not all(closed):
            for docker in (docker for docker in noting if docker.earlier_containers):
                others = (id for id in docker.earlier_containers or () if id != container.id)
                await self._note_containers(docker, tuple(others))
        if not any(closed):
            return None
        kind = fault_kinds.PORTS_WITHOUT_GATEWAY if container.publishes else fault_kinds.WITHOUT_GATEWAY
        if await self._noting(container.id):
            reason, remedy = "it was created before its host had the host uplink", "create it again"
        else:
            reason, remedy = (
                "it was started without the host uplink",
                f"run 'docker restart {container.name}'",
            )
        return kind(container=container.name, reason=reason, remedy=remedy)

    async def _detach(self, container: Container, joined: Joined) -> bool:
        """Return whether the container had the bridge until now. An inspection does not show that."""
        ports = [port for docker, port in joined if docker.allows_host_gateway]
        is_chosen = any(docker.has_docker_gateway for docker, _ in joined)
        if not ports or is_chosen or any(at.gateway or at.gateway_v6 for at in container.joined):
            return False
        await self._relay.detach_from_gateway_bridge(ports[0].device or "")
        return GATEWAY_BRIDGE in ports[0].foreign_networks

    async def _noting(self, id: str) -> list[DockerNetwork]:
        """Return the networks that note a container as an earlier one."""
        return [docker for docker in await self._networks.all() if docker.had_container(id)]

    async def _has_host_uplink(self, docker: DockerNetwork) -> bool:
        """Whether the host uplink is the gateway of a network's later containers."""
        if docker.has_docker_gateway or docker.lacks_host_uplink:
            return False
        external = docker.external or await external_of(self._site, docker.project, docker.network)
        uplink = await find_host_uplink(self._site.own.records)
        return uplink is not None and external == uplink.id

    async def _close(self, port: Port) -> None:
        with suppress(NotFound):
            await self._site.transact(
                port.project, lambda intent: intent.ports.set(port.id, lacks_host_uplink=True)
            )

    def _note_publications(self, ids: Collection[str]) -> None:
        self._site.engine.change([Change(EarlierPublications, "", EarlierPublications(frozenset(ids)))])

    async def _note_containers(self, docker: DockerNetwork, ids: tuple[str, ...]) -> None:
        if ids != docker.earlier_containers:
            await set_earlier_containers(self._site.store, docker, ids)
            await self._site.own.sync()
