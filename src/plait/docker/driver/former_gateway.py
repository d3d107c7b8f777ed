"""The containers that a host without an agent had before version 0.5 gave it the host uplink.

Docker's gateway bridge stood in for the host uplink then, but only for containers that no rule filtered.

Rule 1: the ports of that time get `Port.lacks_host_uplink`, before the host uplink exists. The published
ports of that time are noted for `agent/host_uplink/earlier_ports.py`. That note also marks the host as done.
Rule 2: a running container keeps the bridge. Its link there is down while an `obstacle` applies.
Rule 3: at its next start, it gets the host uplink if it would have got the bridge, and if the host's firewall
closes no less for the host uplink. It is an ordinary container from then on.
Rule 4: a start counts as that of an earlier container, unless Docker has shown otherwise.
Rule 5: the condition on the firewall holds for a later container, too, because it may replace an earlier one.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple, Protocol

from plait.agent.frontend import Site
from plait.docker.driver.endpoints import DockerEndpoints
from plait.docker.driver.networks import DockerNetworks
from plait.docker.driver.protocol import PortBinding
from plait.frontends.engines import labels
from plait.frontends.engines.reconciler import ContainerReconciler
from plait.frontends.publishing import external_of
from plait.intent import NotFound, NotUp
from plait.intent.cluster.docker import set_earlier_containers
from plait.intent.lookup.listing import routers_on
from plait.intent.lookup.physical_networks import find_host_uplink
from plait.model import fault_kinds
from plait.model.docker import UNLISTED, DockerNetwork, is_of_docker
from plait.model.entities import LiveHost, Network, Port
from plait.model.external import Publication
from plait.model.faults import Fault
from plait.model.host_uplink import SUBNETS, tunnel_ports, version_of
from plait.model.messages import Message, abridged
from plait.model.view.records import Change, EarlierPublications, RoutedSubnet
from plait.net.docker.containers import Container, ListedContainer
from plait.store import keys
from plait.store.reads import read_below

_EARLIER = Message("it was created before its host had the host uplink", "create it again")
_RESTART = Message("it was started before its host had the host uplink", "restart it")


class GatewayBridge(Protocol):
    """The host's side, which `controller/docker/gateway_guard.py` describes. Methods raise OSError."""

    async def saved_container(self, sandbox: str) -> ListedContainer | None: ...

    async def guard_gateway(self, device: str, udp_ports: tuple[int, ...]) -> None: ...

    async def exempt_gateway(self, device: str) -> None: ...

    async def set_gateway_link(self, device: str, is_up: bool) -> bool: ...

    async def rules_for_gateway(self, prefixes: list[str], ports: list[PortBinding]) -> list[str]: ...


class Membership(NamedTuple):
    """A container in a network. `is_barred`: the bridge would bypass a setting of that network."""

    has_host_uplink: bool
    is_barred: bool


def obstacle(memberships: Iterable[Membership], label_names: Collection[str], *, has_net_admin: bool) -> bool:
    """Return whether a container may not have the bridge."""
    return has_net_admin or labels.PUBLISH in label_names or any(member.is_barred for member in memberships)


def _no_egress(container: Container, reason: Message) -> Fault:
    kind = fault_kinds.PORTS_WITHOUT_GATEWAY if container.publishes else fault_kinds.WITHOUT_GATEWAY
    return kind(container=container.name, reason=reason.problem, remedy=reason.remedy)


class FormerGateway:
    """Applies the rules above. `on_doubt` is called with a container to inspect again."""

    def __init__(
        self,
        site: Site,
        bridge: GatewayBridge,
        networks: DockerNetworks,
        endpoints: DockerEndpoints,
        reconciler: ContainerReconciler,
    ) -> None:
        self.on_doubt: Callable[[str], None] = lambda id: None
        self.bridge = bridge
        self._site = site
        self._records = site.own.records
        self._networks = networks
        self._endpoints = endpoints
        self._reconciler = reconciler
        self._judged_by: dict[str, set[str]] = {}
        """The keys of the ports and networks of each earlier container that runs."""
        self._devices: dict[str, str] = {}
        """The device by which the relay finds each container's link."""
        self._guarded: tuple[int, ...] | None = None
        self._publications = keys.PUBLICATIONS
        """The prefix of the host uplink's published ports, once that is known."""
        self._records.watchers.append(self._records_changed)
        site.engine.on_dirty(self._hosts_changed, "host")

    # -- the upgrade

    async def close_ports(self) -> None:
        """Apply rule 1. After the upgrade this needs no store. Raises IntentError, StoreError."""
        dockers, host = await self._networks.all(), self._site.config.host
        earlier = [docker for docker in dockers if docker.earlier_containers is None]
        if not earlier and self._site.engine.view.get(EarlierPublications, "") is not None:
            return
        is_first_time = len(earlier) == len(dockers)
        networks = {docker.network for docker in earlier}
        for port in self._records.find_all(Port, keys.bound.prefix(host)):
            if port.network in networks or (is_first_time and not is_of_docker(port)):
                await self._set_closed(port, is_closed=True)
        await self._site.own.stored()
        published = await self._read_publications()
        self._note(found.id for found in published if found.host in (None, host if is_first_time else None))
        for docker in earlier:
            await self._set_earlier(docker, UNLISTED)

    async def _read_publications(self) -> list[Publication]:
        if (uplink := await find_host_uplink(self._site.store)) is None:
            return []
        prefix = keys.publication_on_network.prefix(uplink.id)
        return list(await read_below(self._site.store, Publication, prefix))

    def _note(self, publications: Iterable[str]) -> None:
        self._site.engine.change(
            [Change(EarlierPublications, "", EarlierPublications(frozenset(publications)))]
        )

    async def list_earlier(self, _: str) -> bool:
        """Record the earlier containers and published ports that remain. Raises StoreError, `TROUBLE`."""
        if (noted := self._site.engine.view.get(EarlierPublications, "")) and noted.ids:
            self._note(noted.ids & {found.id for found in await self._read_publications()})
        dockers = [docker for docker in await self._networks.all() if docker.earlier_containers]
        listed = await self._site.docker_engine().containers() if dockers else []
        for docker in dockers:
            members = (
                container.id
                for container in listed
                for name, joined in container.networks.items()
                if docker.id.startswith(self._networks.names.get(name) or joined.network_id or name)
            )
            await self._set_earlier(docker, tuple(sorted(filter(docker.had_container, members))))
        return True

    # -- a start

    async def withholds(
        self,
        docker: DockerNetwork,
        port: Port,
        starting: Sequence[ListedContainer] | None,
        groups: Collection[str],
        published: Sequence[PortBinding],
    ) -> bool:
        """Whether a joining port with these first `groups` has to lack the host uplink. Raises StoreError."""
        dockers = [other for other in await self._networks.all() if other.earlier_containers != ()]
        if not starting and docker in dockers:
            return True
        earlier = [each for each in starting or () if any(other.had_container(each.id) for other in dockers)]
        if not earlier:
            is_held = not docker.has_docker_gateway and await self._missed_rule([port], published)
            return bool(is_held) and (await self._membership(docker, port)).has_host_uplink
        if not (joining := await self._membership(docker, port)).has_host_uplink:
            return False
        siblings = self._site.engine.view.members("ports of namespace", port.namespace or "").values()
        if groups or any(isinstance(sibling, Port) and sibling.groups for sibling in siblings):
            return True
        for container in earlier:
            memberships = [joining, *await self._stopped_memberships(container)]
            own, has_net_admin = container.labels or {}, container.host_config.has_net_admin
            if obstacle(memberships, own, has_net_admin=has_net_admin) or await self._is_published(port, own):
                return True
        return await self._missed_rule([port], published) is not None

    async def check_publishing(self, port: Port, published: Sequence[PortBinding]) -> None:
        """Raise NotUp if a rule of the host's firewall keeps a port from the host uplink."""
        if port.lacks_host_uplink and (missed := await self._missed_rule([port], published)):
            raise NotUp(f"the container can't publish ports, because {missed.problem}", missed.remedy)

    async def _stopped_memberships(self, container: ListedContainer) -> list[Membership]:
        """Return a container's networks, in which it may have no port yet."""
        workload = labels.workload_of(container.labels or {}, container.name)
        memberships = []
        for name, settings in container.networks.items():
            id = self._networks.names.get(name) or settings.network_id or name
            has_option = not set(labels.GROUPS).isdisjoint(settings.driver_opts or ())
            for docker in await self._networks.all():
                if docker.id.startswith(id):
                    facts = self._reconciler.facts(docker.project, docker.network)
                    named = facts.restrictions(container.name, workload).groups
                    is_filtered = (
                        has_option or named or docker.groups or docker.id in self._networks.mislabelled
                    )
                    memberships.append(
                        Membership(False, True) if is_filtered else await self._membership(docker)
                    )
        return memberships

    # -- a running container

    async def follow(self, container: Container, *, has_foreign_egress: bool) -> bool:
        """Apply rule 2, and report missing egress. Return whether the container has the bridge now.

        Raises IntentError, StoreError, OSError.
        """
        joined = []
        for endpoint in container.joined:
            docker = await self._networks.find(endpoint.network_id)
            if docker is not None and (port := await self._endpoints.port(endpoint.endpoint_id)) is not None:
                joined.append((docker, port))
        # A controller of version 0.4 may have started the container after `close_ports`.
        device = next((port.device for docker, port in joined if docker.allows_host_gateway), None)
        if any(endpoint.gateway or endpoint.gateway_v6 for endpoint in container.joined):
            device = None
        if device is None and container.id in self._devices:  # It has lost that port.
            await self.bridge.set_gateway_link(self._devices.pop(container.id), False)
        had_it = [docker for docker in await self._networks.all() if docker.had_container(container.id)]
        closed = [port for docker, port in joined if port.lacks_host_uplink and not docker.lacks_host_uplink]
        if chosen := [port for docker, port in joined if docker.has_docker_gateway]:
            with suppress(OSError):  # A relay before version 0.3 lacks the call, and guards no port.
                await self.bridge.exempt_gateway(chosen[0].device or "")
        elif device is not None or (closed and had_it):
            return await self._follow_earlier(
                container, joined, device, has_foreign_egress=has_foreign_egress
            )
        elif had_it and any([(await self._membership(*each)).has_host_uplink for each in joined]):
            for docker in (docker for docker in had_it if docker.earlier_containers != UNLISTED):
                others = (id for id in docker.earlier_containers or () if id != container.id)
                await self._set_earlier(docker, tuple(others))
        if closed and not had_it:  # Rule 4 or 5 has closed a later container.
            if missed := await self._missed_rule(closed, ()):
                self._judged_by[container.id] = set()
                faults = [] if has_foreign_egress else [_no_egress(container, missed)]
                self._site.engine.faults.set(f"gateway of {container.id}", *faults)
                return False
            for port in closed:
                await self._set_closed(port, is_closed=False)
        self.forget(container.id)
        return False

    async def _follow_earlier(
        self,
        container: Container,
        joined: Sequence[tuple[DockerNetwork, Port]],
        device: str | None,
        *,
        has_foreign_egress: bool,
    ) -> bool:
        ports, name = [port for _, port in joined], container.name
        self._judged_by[container.id] = {
            key
            for port in ports
            for key in (keys.bound(port.host or "", port.id), keys.network(port.network))
        }
        memberships = [await self._membership(docker, port) for docker, port in joined]
        is_needed = any(member.has_host_uplink for member in memberships)
        is_barred = obstacle(memberships, container.labels, has_net_admin=container.has_net_admin)
        has_gateway = False
        if device is not None:
            self._devices[container.id] = device
            is_up = is_needed and not is_barred and await self._guard(device)
            if is_needed and not is_barred and not is_up:
                self._reconciler.queue.begin(container.id, self._guard_again)
            has_gateway = await self.bridge.set_gateway_link(device, is_up)
        is_published = any([await self._is_published(port, container.labels) for port in ports])
        faults: list[Fault] = []
        if has_gateway and is_published:
            faults.append(fault_kinds.REPLIES_BY_GATEWAY(container=name))
        elif has_gateway and (missed := await self._missed_rule(ports, ())):
            faults.append(
                fault_kinds.GATEWAY_RULE_MISSES(container=name, reason=missed.problem, remedy=missed.remedy)
            )
        elif has_gateway:
            faults.append(fault_kinds.FORMER_GATEWAY(container=name))
        elif is_needed and not has_foreign_egress:
            reason = _EARLIER if is_barred or is_published else await self._missed_rule(ports, ()) or _RESTART
            faults.append(_no_egress(container, reason))
        self._site.engine.faults.set(f"gateway of {container.id}", *faults)
        return has_gateway

    def is_following(self, id: str) -> bool:
        """Whether a running container is an earlier one or held back, so that its egress is reported here."""
        return id in self._judged_by

    def forget(self, id: str) -> None:
        """Drop a container that has ended."""
        self._judged_by.pop(id, None)
        self._devices.pop(id, None)
        self._site.engine.faults.clear(f"gateway of {id}")

    def _records_changed(self, changed: Collection[str]) -> None:
        concerns_all = any(key.startswith((keys.ROUTERS, self._publications)) for key in changed)
        for id, judged_by in self._judged_by.items():
            if concerns_all or not judged_by.isdisjoint(changed):
                self.on_doubt(id)

    def _hosts_changed(self, _: object) -> None:
        if self._devices and self._guarded != tunnel_ports(self._site.engine.view.all(LiveHost)):
            for id in self._devices:
                self.on_doubt(id)

    async def _guard(self, device: str) -> bool:
        """Return whether the relay guards a container's port on the bridge."""
        self._guarded = tunnel_ports(self._site.engine.view.all(LiveHost))
        try:
            await self.bridge.guard_gateway(device, self._guarded)
        except OSError:
            return False
        return True

    async def _guard_again(self, id: str) -> bool:
        if id in self._devices:
            if not await self._guard(self._devices[id]):
                return False
            self.on_doubt(id)
        return True

    # -- both

    async def _set_closed(self, port: Port, *, is_closed: bool) -> None:
        with suppress(NotFound):
            await self._site.transact(
                port.project, lambda intent: intent.ports.set(port.id, lacks_host_uplink=is_closed)
            )

    async def _set_earlier(self, docker: DockerNetwork, ids: tuple[str, ...]) -> None:
        if ids != docker.earlier_containers:
            await set_earlier_containers(self._site.store, docker, ids)
            await self._site.own.sync()

    async def _missed_rule(self, ports: Iterable[Port], published: Sequence[PortBinding]) -> Message | None:
        """Return the rule of the host's firewall that closes the bridge, but not the host uplink."""
        if (noted := self._site.engine.view.get(EarlierPublications, "")) and noted.is_new_host:
            return None
        prefixes = {
            routed.prefix
            if (routed := self._site.engine.view.get(RoutedSubnet, fixed.subnet))
            else SUBNETS[version_of(fixed.address)]
            for port in ports
            for fixed in port.addresses
        }
        try:
            rules = await self.bridge.rules_for_gateway(sorted(prefixes), list(published))
        except OSError as error:
            return Message(
                f"its host's firewall can't be read ({error})", "upgrade Plait there, or see 'plait doctor'"
            )
        remedy = "give the device plait-host the same rule in a forward chain, and start the container again"
        return (
            Message(f"firewall rule '{abridged(rules[0], 300)}' misses the host uplink", remedy)
            if rules
            else None
        )

    async def _is_published(self, port: Port, own: Mapping[str, str]) -> bool:
        """Whether all hosts publish a port, or the service in its container's `own` labels."""
        if (uplink := await find_host_uplink(self._records)) is None:
            return False
        self._publications = keys.publication_on_network.prefix(uplink.id)
        name = own.get(labels.SERVICE, "").partition(":")[0].strip().lower()
        services = self._records.values(keys.service_on_network.prefix(port.network))
        return any(
            publication.port == port.id
            or name in services.get(publication.service or "", b"").decode().split()
            for publication in self._records.find_all(Publication, self._publications)
        )

    async def _membership(self, docker: DockerNetwork, port: Port | None = None) -> Membership:
        network = self._records.find(Network, keys.network(docker.network))
        is_filtered = port is not None and bool(port.groups)
        external = docker.external or await external_of(self._site, docker.project, docker.network)
        uplink = await find_host_uplink(self._records)
        if network is None or uplink is None or external != uplink.id:
            # Version 0.4 gave no container the bridge beside an external network.
            return Membership(False, is_filtered or external is not None)
        routers = [router for router in await routers_on(self._records, network.id) if router.gateway]
        is_plain = all(router.enabled and not router.routes for router in routers)
        is_enabled = network.enabled and (port is None or port.enabled)
        is_allowed = (
            docker.allows_host_gateway or docker.has_docker_gateway or docker.earlier_containers == ()
        )
        is_barred = is_filtered or not (is_plain and is_enabled and is_allowed)
        return Membership(bool(routers) and not docker.lacks_host_uplink, is_barred)
