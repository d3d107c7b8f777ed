"""The plugin's calls from Docker, and their answers.

Rule 1: no call asks Docker anything but what may be starting: it waits for the answer with its locks held.
Rule 2: every call may come twice, or never; what never came is found by `containers/follower`.
Rule 3: a refusal is one line for people, in the field where Docker looks for it.
"""

from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from time import monotonic
from typing import Any

import msgspec
import structlog

from plait.agent.api.calls import Handler
from plait.agent.frontend import Site
from plait.agent.options.config import Config
from plait.agent.options.services import ImageLabels
from plait.agent.part import Part
from plait.docker.containers.follower import ContainerFollower
from plait.docker.containers.identities import Starting
from plait.docker.driver.networks import OF_SWARM, OF_TASKS, GivenPool, prefix_of
from plait.docker.driver.protocol import (
    ENDPOINT_INFO,
    FIXED,
    GATEWAY,
    LATE,
    NOTHING,
    OF_STARTS,
    SOCKET,
    SWARM_SPACE,
    AddressRequest,
    EndpointRequest,
    Interface,
    NetworkCall,
    NetworkRequest,
    PoolCall,
    PoolRequest,
    Reply,
    decode,
    encoded,
    interface_prefix,
    refusal,
)
from plait.docker.driver.published import refuse_taken
from plait.docker.driver.starting import other_networks
from plait.docker.parts import DockerParts
from plait.frontends.attachments import Attachments
from plait.frontends.engines import labels, options
from plait.frontends.engines.containers import FirstFilter, common_filter, identified_member
from plait.frontends.engines.identity import certain
from plait.frontends.engines.identity import refusal as image_refusal
from plait.frontends.plugging import read_call
from plait.frontends.publishing import has_router_egress, network_has_egress
from plait.intent import IntentError
from plait.intent.closing import closed_group
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.engines.docker import DockerNetwork, MovedProject
from plait.model.entities import Network, Subnet
from plait.model.networks.addresses import default_gateway
from plait.net.devices.links import LinkUnusable
from plait.net.http.http_server import HttpResponse
from plait.net.http.unix_http import serving
from plait.store import keys
from plait.store.api import StoreError, StoreUnavailable

log = structlog.get_logger("plait.docker")

PluginCall = tuple[Any, Callable[[Any], Awaitable[Reply]]]
"""The type of a call's request, and the method that answers it."""
_VIA = 0
"""The type of a static route that has a next hop."""


class _Held(msgspec.Struct, frozen=True):
    ids: frozenset[str]
    beside: frozenset[str]


def swarm_socket(config: Config) -> Path:
    """Return the socket that a swarm's plugin uses, beside the agent's own socket."""
    return Path(config.socket).with_name("swarm.sock")


def _is_of_leader(path: str, request: object) -> bool:
    """Whether a swarm's allocator has made a request."""
    if isinstance(request, PoolRequest):
        return request.address_space == SWARM_SPACE
    if isinstance(request, AddressRequest):
        return request.pool_id.startswith(OF_SWARM)
    return path == "/NetworkDriver.AllocateNetwork"


def _pool_reply(pool: GivenPool) -> Reply:
    return {"PoolID": pool.id, "Pool": pool.prefix, "Data": {GATEWAY: pool.gateway} if pool.gateway else {}}


class DockerPlugin(Part):
    """Docker's driver for networks and their addresses."""

    def __init__(self, site: Site, attachments: Attachments) -> None:
        self.parts = parts = DockerParts(site, attachments)
        self._site = site
        self._reconciler = attachments.containers
        self._follower = ContainerFollower(parts)
        if parts.adopted is not None:
            self.subparts = parts.adopted, parts.swarm
        site.own.records.watchers.append(self._records_changed)
        self._calls: Mapping[str, PluginCall] = {
            "/NetworkDriver.AllocateNetwork": (NetworkRequest, self._allocate_network),
            "/NetworkDriver.CreateNetwork": (NetworkRequest, self._create_network),
            "/NetworkDriver.DeleteNetwork": (NetworkCall, self._delete_network),
            "/NetworkDriver.CreateEndpoint": (EndpointRequest, self._create_endpoint),
            "/NetworkDriver.DeleteEndpoint": (EndpointRequest, self._delete_endpoint),
            "/NetworkDriver.Join": (EndpointRequest, self._join),
            "/NetworkDriver.ProgramExternalConnectivity": (EndpointRequest, self._publish),
            "/NetworkDriver.RevokeExternalConnectivity": (EndpointRequest, self._unpublish),
            ENDPOINT_INFO: (EndpointRequest, self._describe_endpoint),
            "/IpamDriver.RequestPool": (PoolRequest, self._request_pool),
            "/IpamDriver.ReleasePool": (PoolCall, self._release_pool),
            "/IpamDriver.RequestAddress": (AddressRequest, self._request_address),
            "/IpamDriver.ReleaseAddress": (PoolCall, self._release_address),
        }
        self._swarm_calls = {
            **self._calls,
            "/IpamDriver.RequestPool": (PoolRequest, self._request_swarm_pool),
        }

    def handlers(self) -> Mapping[str, Handler]:
        return {"moved": self._note_move, "hold": self._hold}

    async def _hold(self, request: dict[str, Any]) -> None:
        """Answer the call of `plait docker deploy`. Raises NotNow."""
        held = read_call("hold", request, _Held)
        self._follower.hold(held.ids, beside=held.beside)

    async def _note_move(self, request: dict[str, Any]) -> None:
        """Answer the call of `plait docker move`. Raises NotNow."""
        self.parts.guard.put(read_call("moved", request, MovedProject))

    async def run(self) -> None:
        """Answer Docker at this machine's sockets, until cancelled. Raises SocketUnusable, OSError."""
        await self.parts.endpoints.remember()
        socket = Path(self._site.config.docker_plugins) / SOCKET
        async with (
            serving(socket, self.answer),
            serving(swarm_socket(self._site.config), self.answer_swarm),
        ):
            await self.follow()

    async def follow(self) -> None:
        """Follow containers, until cancelled."""
        self._reconciler.queue.add("", self._provide_closed_groups)
        await self._follower.run()

    async def _provide_closed_groups(self, _: str) -> bool:
        """Create the group that closes ports in each project with groups, before the store may be lost."""
        with suppress(IntentError):
            for docker in await self.parts.networks.all():
                if self._reconciler.facts(docker.project, docker.network).groups:
                    await self._site.transact(docker.project, closed_group)
            return True
        return False

    def _records_changed(self, changed: Collection[str]) -> None:
        if any(key.startswith((keys.GROUPS, keys.DOCKER)) for key in changed):
            self._reconciler.queue.add("", self._provide_closed_groups)

    async def answer_swarm(self, path: str, body: bytes) -> HttpResponse:
        """As `answer`, for the plugin that a swarm has: its networks are those of all hosts."""
        if path == "/NetworkDriver.GetCapabilities":
            return encoded({"Scope": "global", "ConnectivityScope": "global"})
        return await self._answer(self._swarm_calls, path, body)

    async def answer(self, path: str, body: bytes) -> HttpResponse:
        """The reply to a call."""
        return await self._answer(self._calls, path, body)

    async def _answer(self, calls: Mapping[str, PluginCall], path: str, body: bytes) -> HttpResponse:
        if path in FIXED and not (body and path in calls):
            return encoded(FIXED[path])
        began, request = monotonic(), None
        try:
            if path not in calls:
                raise Invalid(f"call {path!r} is unknown", "is this version of Docker newer than Plait?")
            kind, call = calls[path]
            reply = await call(request := decode(kind, path, body))
        except (IntentError, Invalid, LinkUnusable, StoreError) as error:
            reason = self._refuse(path, request, error)
            log.info("Docker's request refused", call=path[1:], reason=reason)
            reply = refusal(path, reason)
        except Exception:
            log.exception("call failed, the agent goes on", call=path[1:])
            failure = RuntimeError("this failed inside Plait's agent: its log has the reason")
            reply = refusal(path, self._refuse(path, request, failure))
        if _is_of_leader(path, request):
            self.parts.swarm.allocator.requests += 1
            self.parts.swarm.survey_soon()
        log.debug("Docker's request answered", call=path[1:], took_ms=round(1000 * (monotonic() - began), 1))
        return encoded(reply)

    def _refuse(self, path: str, request: EndpointRequest | None, error: Exception) -> str:
        """Return the reason of a refusal, and note it if it ends a container's start."""
        if _is_of_leader(path, request):
            self.parts.swarm.allocator.note_refusal(str(error))
            return str(error)
        if path not in OF_STARTS:
            return str(error)
        network = self.parts.networks.name_of(request.network_id) if request and path in LATE else ""
        has_leftovers = self.parts.endpoints.may_have_leftovers
        return self.parts.refused.note(error, network=network, may_have_leftovers=has_leftovers)

    # -- networks

    async def _allocate_network(self, request: NetworkRequest) -> Reply:
        """Return the network's options: Docker passes them to every host."""
        return {"Options": await self.parts.swarm.allocator.network(request)}

    async def _create_network(self, request: NetworkRequest) -> Reply:
        if options.RESERVATION in request.driver_options:
            return NOTHING  # It only holds pools in Docker's own allocator.
        await self.parts.networks.create(request)
        try:
            await self.parts.endpoints.check_mtu(request.network_id)
        except IntentError:
            await self.parts.networks.remove(request.network_id)
            raise
        return NOTHING

    async def _delete_network(self, request: NetworkCall) -> Reply:
        await self.parts.endpoints.abandon_all(request.network_id)
        await self.parts.networks.remove(request.network_id)
        return NOTHING

    # -- addresses

    async def _request_pool(self, request: PoolRequest) -> Reply:
        options.refuse_for_pool(request.options or {})
        giving = self.parts.swarm.allocator if request.address_space == SWARM_SPACE else self.parts.networks
        return _pool_reply(await giving.pool(request))

    async def _request_swarm_pool(self, request: PoolRequest) -> Reply:
        if request.address_space == SWARM_SPACE:
            return await self._request_pool(request)
        return _pool_reply(await self.parts.networks.pool_for_tasks(request))

    async def _release_pool(self, request: PoolCall) -> Reply:
        if not request.pool_id.startswith((OF_SWARM, OF_TASKS)):
            self.parts.networks.release_pool(request.pool_id)
        return NOTHING

    async def _request_address(self, request: AddressRequest) -> Reply:
        if request.pool_id.startswith(OF_SWARM):
            if not request.address and not request.is_for_gateway:
                await self.parts.swarm.store_labels()
            return {"Address": await self.parts.swarm.allocator.address(request)}
        is_assigned = request.pool_id.startswith(OF_TASKS) and request.address
        if request.mac is not None and not is_assigned:
            if request.container:
                await self._check_placement(request.pool_id, request.container)
            if self.parts.endpoints.may_have_leftovers:
                docker, _ = await self.parts.networks.with_pool(request.pool_id)
                await self.parts.leftovers.remove_dead(docker, request.mac)
            address = request.address or self.parts.networks.expected.take(request.pool_id)
            reserved = await self.parts.endpoints.reserve(
                request.pool_id, address, request.mac, request.container
            )
            return {"Address": reserved}
        # The address of a gateway or a task needs no reservation: the next call names it again.
        prefix = checks.prefix(prefix_of(request.pool_id))
        named = request.address or default_gateway(prefix) or prefix.network_address
        return {"Address": f"{named}/{prefix.prefixlen}"}

    async def _check_placement(self, pool_id: str, name: str) -> None:
        """Refuse a container early: after a refusal at `Join`, Docker 29 starts it without this network."""
        docker, _ = await self.parts.networks.with_pool(pool_id)
        known = [entry for entry in self.parts.roster.entries.values() if entry.member.name == name]
        if self.parts.inventory.has_started:
            if any(certain(entry.member.settings.of_image) for entry in known):
                await self._check_image_again(name)
        else:
            for returning in known:
                self._check_image(returning.member.settings.of_image)
                self.parts.guard.check_return(docker, returning.workload or "")
        await self.parts.guard.check_start(docker, name=name)

    async def _check_image_again(self, name: str) -> None:
        """Since the last inspection, a move may have read the labels, or another container has the name."""
        if self._site.config.image_labels is ImageLabels.REFUSE:
            identity = await self.parts.identities.named(name)
            self._check_image(identity.of_image if identity else ())

    def _check_image(self, of_image: Collection[labels.ImageLabel]) -> None:
        """Raise Invalid for labels of an image that the option refuses."""
        if certain(of_image) and self._site.config.image_labels is ImageLabels.REFUSE:
            reason = image_refusal(of_image)
            raise Invalid(reason.problem, reason.remedy)

    async def _release_address(self, request: PoolCall) -> Reply:
        if request.pool_id.startswith(OF_SWARM):
            self.parts.swarm.allocator.release(request.pool_id, request.address)
        else:
            await self.parts.endpoints.release(request.pool_id, request.address)
        return NOTHING

    # -- endpoints

    async def _create_endpoint(self, request: EndpointRequest) -> Reply:
        wanted = request.interface or Interface()
        labels.refuse_unknown(request.asked, given_as="option")
        groups = labels.read_groups(request.asked)
        if unfit := set(request.asked) - set(labels.GROUPS):
            raise Invalid(f"option {min(unfit)!r} is a label", f"use '--label {min(unfit)}=...'")
        docker = await self.parts.networks.get(request.network_id)
        await self.parts.leftovers.remove_dead(docker, wanted.mac_address, request.endpoint_id)
        # Docker 29 removes the network from a container that is refused in a later call.
        await refuse_taken(self._site, docker, request.published)
        chosen = await self.parts.endpoints.create(
            request.network_id, request.endpoint_id, wanted, groups, request.interface_name
        )
        return {"Interface": {name: value for name, value in msgspec.to_builtins(chosen).items() if value}}

    async def _delete_endpoint(self, request: EndpointRequest) -> Reply:
        await self.parts.endpoints.remove(request.endpoint_id)
        return NOTHING

    async def _join(self, request: EndpointRequest) -> Reply:
        docker = await self.parts.networks.get(request.network_id)
        if not self.parts.inventory.has_started and (
            returning := self.parts.roster.in_sandbox(request.sandbox_key)
        ):
            self.parts.guard.check_return(docker, returning.workload or "")
        await self.parts.guard.check_start(docker, endpoint=request.endpoint_id)
        is_gateway = await self._is_gateway(docker)
        by_networks = is_gateway is None or docker.has_docker_gateway
        candidates = await self._candidates(docker, request, by_networks=by_networks)
        if candidates is not None and len(candidates) == 1:
            _, identity, service = candidates[0]
            self._check_image(identity.of_image if identity else ())
            if service is not None:
                await self.parts.guard.check_service(docker, service)
        starting = None if candidates is None else [candidate.container for candidate in candidates]
        if (first := await self._first_filter(docker, candidates, request.sandbox_key)) is None:
            try:
                first = FirstFilter(frozenset([await self._site.transact(docker.project, closed_group)]))
            except StoreUnavailable as error:
                raise StoreUnavailable(
                    f"a project's first security group needs the store, but {error}"
                ) from None
        is_withheld = docker.lacks_host_uplink
        if self.parts.without_uplink is not None and not is_withheld:
            is_withheld = await self.parts.without_uplink.withholds(docker, starting)
        attached = await self.parts.endpoints.join(
            docker,
            request.endpoint_id,
            request.sandbox_key or None,
            first,
            lacks_host_uplink=is_withheld,
        )
        self._reconciler.restrictions.note_given(attached.port.id, first.restrictions)
        others = other_networks(starting, docker.id, self.parts.networks.names)
        if docker.has_docker_gateway:
            is_gateway = False
        elif is_gateway is None:
            publishes = request.published or any(labels.PUBLISH in (c.labels or {}) for c in starting or ())
            # A physical gateway gives egress, but publishes no ports.
            has_egress = not publishes and await network_has_egress(
                self._site, docker.project, docker.network
            )
            is_gateway = has_egress or not await self.parts.networks.any_has_egress(others)
        gateways = attached.config.gateways if is_gateway else ()
        await self._site.before_start(request.sandbox_key, has_gateway=bool(gateways))
        routes = await self.parts.endpoints.routes(attached, others, is_gateway=is_gateway)
        interface = await self.parts.endpoints.hand_over(attached)
        name = self.parts.endpoints.interface_name_of(request.endpoint_id)
        return {
            "InterfaceName": {"SrcName": interface, "DstPrefix": interface_prefix(name), "DstName": name},
            "Gateway": next((gateway for gateway in gateways if ":" not in gateway), ""),
            "GatewayIPv6": next((gateway for gateway in gateways if ":" in gateway), ""),
            "StaticRoutes": [
                {"Destination": route.destination, "RouteType": _VIA, "NextHop": route.gateway}
                for route in routes
            ],
            # Docker adds a bridge of its own to every container whose network has no gateway.
            "DisableGatewayService": not docker.has_docker_gateway,
        }

    async def _candidates(
        self, docker: DockerNetwork, request: EndpointRequest, *, by_networks: bool
    ) -> list[Starting] | None:
        """As `StartingContainers.candidates`. A relay reads the one container in Docker's files.

        Docker answers no request while it starts containers after a boot, and a controller has no roster.
        """
        saved = None
        if (relay := self._site.relay) is not None:
            with suppress(OSError):
                saved = await relay.saved_container(request.sandbox_key)
        if saved is not None:
            return [await self.parts.identities.starting(saved, is_saved=True)]
        return await self.parts.starting.candidates(
            docker.id,
            request.endpoint_id,
            self.parts.networks.names,
            self._reconciler.facts(docker.project, docker.network),
            sandbox=request.sandbox_key,
            by_networks=by_networks,
            identify=self.parts.identities.starting,
        )

    async def _first_filter(
        self, docker: DockerNetwork, starting: list[Starting] | None, sandbox: str
    ) -> FirstFilter | None:
        """Return the filter of an endpoint until its container is inspected; None: it is closed.

        While Docker itself starts, it starts only containers that have run before. If one that the roster
        lacks had a filter, the project has a group.
        """
        facts = partial(self._reconciler.facts, docker.project, docker.network)
        if docker.id in self.parts.networks.mislabelled:
            return None
        if starting is None:
            id = "" if self.parts.inventory.has_started else self.parts.roster.owner_of(sandbox)
            if (known := self.parts.roster.entries.get(id)) is not None:
                self._check_image(known.member.settings.of_image)
                name, workload = known.member.name, known.workload
                if (
                    (saved := self.parts.roster.saved(id)) is not None
                    and saved.name != name
                    and facts().groups
                ):
                    return None  # It was renamed while the agent was down.
                restrictions = facts().restrictions(name, workload, self.parts.roster.former_names(id, name))
                return common_filter([(known.member, restrictions)], facts())
            return None if self.parts.inventory.has_started or facts().groups else FirstFilter()
        candidates = []
        for listed, identity, _ in starting:
            if identity is None:
                return None
            await self.parts.swarm.catalogs.await_service(identity.labels)
            if (of_service := await self.parts.swarm.catalogs.labels_of(identity.labels)) is None:
                return None
            names = listed.name, identity.workload, self.parts.roster.former_names(listed.id, listed.name)
            candidates.append((identified_member(listed.name, identity, of_service), names))
        if len({member.settings.domains for member, _ in candidates}) == 1:
            with suppress(IntentError, Invalid, StoreError):
                await self._reconciler.provide_groups(docker.project, candidates[0][0].settings)
        network = facts()
        first = common_filter(
            ((member, network.restrictions(*names)) for member, names in candidates), network
        )
        is_provisional = any(identity and identity.is_provisional for _, identity, _ in starting)
        return None if is_provisional and first and first.groups else first  # An image may have named them.

    async def _is_gateway(self, docker: DockerNetwork) -> bool | None:
        """Whether a network names a gateway (`routes.py`); None if that depends on the container."""
        if docker.has_docker_gateway:
            return False
        if await has_router_egress(self._site, docker.project, docker.network, docker.external):
            return True
        records = self._site.own.records
        network = records.find(Network, keys.network(docker.network))
        subnets = records.find_all(Subnet, keys.subnet.prefix(docker.network))
        has_appliance = any(subnet.routes or subnet.has_gateway_port for subnet in subnets)
        return False if docker.is_internal and network and network.is_internal and not has_appliance else None

    async def _publish(self, request: EndpointRequest) -> Reply:
        if request.published:
            docker = await self.parts.networks.get(request.network_id)
            port = await self.parts.endpoints.port(request.endpoint_id)
            if docker.lacks_host_uplink and docker.external is None:
                raise IntentError(
                    "the container can't publish ports, because its network has plait.gateway=none",
                    "create the network again without that option",
                )
            if port is not None and not docker.has_docker_gateway:
                await self.parts.published.publish(docker, port, request.published)
        return NOTHING

    async def _unpublish(self, request: EndpointRequest) -> Reply:
        if (port := await self.parts.endpoints.port(request.endpoint_id)) is not None:
            await self.parts.published.revoke(port)
        return NOTHING

    async def _describe_endpoint(self, request: EndpointRequest) -> Reply:
        with suppress(IntentError, Invalid, StoreError, OSError):  # Docker then fails to bind the port.
            await self.parts.published.prepare_connect(request.endpoint_id)
        return FIXED[ENDPOINT_INFO]
