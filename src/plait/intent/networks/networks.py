"""Networks: one record, one name, one VNI each."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from msgspec import UNSET, UnsetType

from plait.intent.cluster.docker import forget_docker
from plait.intent.commit.allocation import VniChoice
from plait.intent.commit.transactions import Failed, Plan, born, carry_out, gone
from plait.intent.errors import IntentError, InUse, some
from plait.intent.external.snat_addresses import leave_network
from plait.intent.lookup import listing, names
from plait.intent.lookup.additions import own_router
from plait.intent.lookup.known_hosts import hosts_without
from plait.intent.lookup.physical_networks import refuse_gateways_on, refuse_lost_place, refuse_taken_segments
from plait.intent.lookup.uses import refuse_published, uses_of
from plait.intent.networks.detaching import detach
from plait.intent.networks.subnet_options import FIRST_ADDRESS
from plait.intent.networks.subnets import Subnets, check_overlap, make_subnet
from plait.intent.objects import NamedObjects
from plait.intent.ports.ports import Ports
from plait.intent.routing.routers import Routers
from plait.intent.services.services import delete_service
from plait.model.checks import Invalid
from plait.model.engines.docker import is_podman_id
from plait.model.entities import (
    ASKS,
    EngineSettings,
    Network,
    Port,
    ReachMode,
    Subnet,
    Transport,
    TransportChoice,
)
from plait.model.networks.segments import place_of
from plait.model.numbers import Space
from plait.model.routing.external import Publication
from plait.model.routing.routers import RouterInterface
from plait.store import keys, screened
from plait.store.api import Compare, KeyAt, PrefixUnchanged, Revision
from plait.store.kinds import records_of, records_of_all
from plait.store.reads import decode_all, read_all, read_below

MAX_SUBNETS_AT_CREATION = 32
"""So that a network and its subnets fit into one commit (`MAX_COMMIT_OPS`)."""


@dataclass(frozen=True)
class Networks(NamedObjects[Network]):
    """The networks of one project."""

    kind = Network
    _prefix = keys.NETWORKS
    vnis: Space
    subnets: Subnets
    ports: Ports
    routers: Routers

    async def create(
        self,
        name: str | None = None,
        *,
        subnets: Sequence[str] = (),
        transport: Transport | TransportChoice = Transport.VXLAN,
        mtu_bytes: int | None = None,
        vni: int | None = None,
        physical: str | None = None,
        vlan: int | None = None,
        other_segments: tuple[str, ...] = (),
        is_internal: bool = False,
        is_host_routed: bool = False,
        reaches_metadata: bool = False,
        reach: ReachMode = ReachMode.ALL,
        vrf: str | None = None,
        title: str = "",
        is_unfinished: bool = False,
        of_engine: EngineSettings | None = None,
    ) -> Network:
        """A new network, with subnets of these prefixes, each with its first address as the gateway.

        With `physical` it is outside: where hosts have an uplink of that name, in the VLAN `vlan` or
        untagged. Other hosts use the first of `other_segments`, such as plant/200, that they reach. A network
        that `is_internal` has no egress. Raises Taken (name, VNI, segment), Full (no VNI is left), Invalid.
        """
        if len(subnets) > MAX_SUBNETS_AT_CREATION:
            raise Invalid(
                f"{len(subnets)} subnets at once are too many", f"begin with {MAX_SUBNETS_AT_CREATION}"
            )
        carried = await self._carried_by(transport)
        await self._refuse_unasked_hosts(reach)
        choice = VniChoice(self.store, self.vnis, vni)

        async def make(failed: Failed) -> Plan[Network]:
            await self._refuse_taken(name, failed)
            number = await choice.number(failed)
            id = names.new_id()
            network = Network(
                id=id,
                name=id if name is None else name,
                vni=number,
                project=self.project,
                mtu_bytes=mtu_bytes,
                physical=physical,
                vlan=vlan,
                other_segments=other_segments,
                is_internal=is_internal,
                is_host_routed=is_host_routed,
                reaches_metadata=reaches_metadata,
                reach=reach,
                vrf=vrf,
                title=title,
                is_unfinished=is_unfinished,
                of_engine=of_engine,
                derives_target=False,
                **carried,
            )
            alone = await refuse_taken_segments(self.store, network)
            made: tuple[Subnet, ...] = ()
            for prefix in subnets:
                subnet = make_subnet(network, prefix, name=None, gateway=FIRST_ADDRESS)
                check_overlap(subnet, network, made)
                made += (subnet,)
            compares, writes = born(records_of_all((network, *made)))
            return Plan(network, (*alone, *compares), (*writes, *choice.cursor()))

        return await carry_out(self.store, make, f"network {name or ''}".strip())

    async def finish(self, ref: str, *, of_engine: EngineSettings | UnsetType | None = UNSET) -> None:
        """End a network's `is_unfinished`. Raises NotFound."""
        await self._update(ref, {"is_unfinished": False, "of_engine": of_engine})

    async def set(
        self,
        ref: str,
        *,
        name: str | UnsetType = UNSET,
        mtu_bytes: int | UnsetType | None = UNSET,
        transport: Transport | TransportChoice | UnsetType = UNSET,
        import_targets: tuple[str, ...] | UnsetType = UNSET,
        export_targets: tuple[str, ...] | UnsetType = UNSET,
        is_internal: bool | UnsetType = UNSET,
        is_host_routed: bool | UnsetType = UNSET,
        reaches_metadata: bool | UnsetType = UNSET,
        reach: ReachMode | UnsetType = UNSET,
        vrf: str | UnsetType | None = UNSET,
        enabled: bool | UnsetType = UNSET,
        title: str | UnsetType = UNSET,
        segments: tuple[str, ...] | UnsetType = UNSET,
    ) -> Network:
        """Change the given fields. `segments`: all of a network's on physical ones, such as office/100.

        Raises NotFound, Taken, Invalid, InUse (an internal one with a router, a segment that a subnet needs).
        """
        wanted: dict[str, Any] = {
            "name": name,
            "mtu_bytes": mtu_bytes,
            "import_targets": import_targets,
            "export_targets": export_targets,
            "is_internal": is_internal,
            "is_host_routed": is_host_routed,
            "reaches_metadata": reaches_metadata,
            "reach": reach,
            "vrf": vrf,
            "enabled": enabled,
            "title": title,
        }
        if transport is not UNSET:
            wanted |= await self._carried_by(transport)
        await self._refuse_unasked_hosts(reach)
        if segments is UNSET:
            return await self._update(ref, wanted, check=self._check_internal)
        wanted |= await self._on_segments(ref, segments)
        return await self._update(ref, wanted, check=self._check_segments)

    async def share(self, ref: str, targets: Sequence[str]) -> Network:
        """Let a network cross the cluster's border by exactly these route targets; none closes it.

        Raises NotFound, Invalid.
        """

        async def check(network: Network) -> None:
            if targets and network.physical is not None:
                problem = f"network {network.name!r} is on the physical network {network.physical!r}"
                raise Invalid(problem, "share an overlay network")

        both = tuple(dict.fromkeys(targets))
        wanted = {"import_targets": both, "export_targets": both, "derives_target": False}
        return await self._update(ref, wanted, check=check)

    async def move(self, ref: str, segments: tuple[str, ...]) -> Network:
        """Put a network on these segments, or with none into tunnels, wherever it is now.

        For frontends whose switches translate between the two. Raises NotFound, Taken, Invalid, InUse.
        """

        async def check(network: Network) -> tuple[Compare, ...]:
            unused = () if segments else await self._unused_outside(network)
            return *unused, *await self._check_segments(network)

        return await self._update(ref, _fields_of(segments), check=check)

    async def delete(self, ref: str, *, cascade: bool = False) -> Network:
        """Remove a network without ports and subnets; with `cascade` remove these before.

        Deleting an external network takes the hosts' addresses on it, too. Raises NotFound, InUse, also while
        routers have gateways on an external network, or ports are published there. `cascade` also takes the
        routers off a network that has outlasted its engine's.
        """
        if cascade and (kept := await self.get(ref)).is_kept:
            await detach(self.routers, kept)

        async def make(failed: Failed) -> Plan[Network]:
            network, revision = await self._resolve(Network, ref)
            unused = await self._unused_outside(network) if network.physical is not None else ()
            at = await self._emptied(network, cascade=cascade)
            uses = await uses_of(self.store, network.id)
            compares: tuple[Compare, ...] = (
                KeyAt(keys.network(network.id), revision),
                PrefixUnchanged(keys.subnet.prefix(network.id), at),
                PrefixUnchanged(keys.port.prefix(network.id), at),
                PrefixUnchanged(keys.docked.prefix(network.id), at),
                *unused,
                *uses.compares,
            )
            released = (write for use in uses.found for write in use.release())
            return Plan(network, compares, (*released, *gone(records_of(network))))

        network = await carry_out(self.store, make, f"network {ref!r}")
        if network.physical is not None:
            await leave_network(self.store, network.id)
        return network

    async def _carried_by(self, transport: Transport | TransportChoice) -> dict[str, Any]:
        """Return the fields of a network with a transport. Raises IntentError for `direct` in a mesh."""
        choice = TransportChoice(transport)
        if choice is TransportChoice.DIRECT:
            hosts = await screened.live_hosts(self.store)
            if encrypting := sorted(each.name for each in hosts if each.encryption):
                raise IntentError(
                    f"transport direct would bypass the encryption of {some('host', encrypting)}",
                    "choose vxlan",
                )
        return {"transport": choice.tunnel, "is_direct": choice is TransportChoice.DIRECT}

    async def _refuse_unasked_hosts(self, reach: ReachMode | UnsetType) -> None:
        """Raises IntentError if hosts are to ask, and would not find the endpoints of some host."""
        if reach is ReachMode.ASK and (hosts := await hosts_without(self.store, ASKS)):
            raise IntentError(
                f"the agent of {some('host', hosts)} can't answer on-demand lookups yet",
                "give its option reach the plane watch",
            )

    async def _on_segments(self, ref: str, segments: tuple[str, ...]) -> dict[str, Any]:
        """Return the fields of a network on physical ones that is to be on these segments. Raises Invalid."""
        network = await self.get(ref)
        if not network.segments or not segments:
            where = "physical networks" if network.segments else "tunnels"
            raise Invalid(
                f"network {network.name!r} is in {where}, and stays there", "create another network"
            )
        return _fields_of(segments)

    async def _check_segments(self, network: Network) -> tuple[Compare, ...]:
        """Raises InUse if a subnet would lose its place, Taken if another network is on a segment."""
        refuse_lost_place(network, await read_below(self.store, Subnet, keys.subnet.prefix(network.id)))
        return await refuse_taken_segments(self.store, network)

    async def _check_internal(self, network: Network) -> None:
        """Raise InUse if a network that is to be internal has egress."""
        if network.is_internal:
            await self._refuse_joined(network)

    async def _refuse_joined(self, network: Network, *, is_deletion: bool = False) -> None:
        """Raises InUse if a router is on the network."""
        if not (routers := await listing.routers_on(self.store, network.id)):
            return
        called = [router.name for router in routers]
        problem = f"network {network.name!r} is joined to {some('router', called)}"
        docked = await self.store.snapshot(keys.docked.prefix(network.id))
        if is_deletion and docked.items and own_router(network) in called:
            raise InUse(
                problem, "first remove its containers and engine networks, as 'docker compose down' does"
            )
        if is_deletion and network.is_kept:
            raise InUse(
                problem, "add --force, which also deletes its ports and subnets, and takes routers off"
            )
        interfaces = await read_below(self.store, RouterInterface, keys.router_on_network.prefix(network.id))
        subnets = " ".join(each.subnet for each in interfaces if each.router == routers[0].id)
        raise InUse(problem, f"run 'plait router interface remove {called[0]} {subnets}' first")

    async def _unused_outside(self, network: Network) -> tuple[Compare, ...]:
        """Return compares that hold while an external network has no egress or ingress. Raises InUse."""
        unrouted = await refuse_gateways_on(
            self.store, network, "", "run 'plait router unset-gateway ROUTER' first"
        )
        prefix = keys.publication_on_network.prefix(network.id)
        published = await self.store.snapshot(prefix)
        refuse_published(f"network {network.name!r} has", decode_all(Publication, published.items))
        for subnet in await self.subnets.list(network.id):
            claims = (await self.store.snapshot(keys.address.prefix(subnet.id))).items
            owners = {keys.floating(item.value.decode()): key for key, item in claims.items()}
            held = [owners[key].rpartition("/")[2] for key in await read_all(self.store, list(owners))]
            if held:
                raise InUse(
                    f"network {network.name!r} has {some('floating IP', held)}",
                    "run 'plait floating delete' first",
                )
        return unrouted, PrefixUnchanged(prefix, published.revision)

    async def _emptied(self, network: Network, *, cascade: bool) -> Revision:
        """A revision at which the network had neither ports nor subnets."""
        await self._refuse_joined(network, is_deletion=True)
        services = await self.store.snapshot(keys.service_on_network.prefix(network.id))
        if services.items and not cascade:
            raise _not_empty(
                network, "service", [item.value.decode().split()[0] for item in services.items.values()]
            )
        for key in services.items:
            await delete_service(
                self.store, self.project, key.rpartition("/")[2], cascade=True, missing_is_fine=True
            )
        docked = await self.store.snapshot(keys.docked.prefix(network.id))
        # podman reports no removal, so its records may be all that is left of its networks.
        of_docker = [item for key, item in docked.items.items() if not is_podman_id(key.rpartition("/")[2])]
        if of_docker and not cascade:
            called = [item.value.decode().split()[0] for item in of_docker]
            raise InUse(
                f"network {network.name!r} is a Docker network of {some('host', called)}",
                "run 'docker network rm' there first, or delete it all the same with --force",
            )
        await forget_docker(self.store, docked.items)
        ports = await self.store.snapshot(keys.port.prefix(network.id))
        if holders := decode_all(Port, ports.items):
            if not cascade:
                raise _not_empty(network, "port", [each.name for each in holders])
            await self.ports.delete_all(holders)
            return await self._emptied(network, cascade=cascade)
        subnets = await self.store.snapshot(keys.subnet.prefix(network.id))
        if remaining := decode_all(Subnet, subnets.items):
            if not cascade:
                raise _not_empty(network, "subnet", [each.prefix for each in remaining])
            for subnet in remaining:
                await self.subnets.delete(subnet.id, missing_is_fine=True)
            return await self._emptied(network, cascade=cascade)
        return min(docked.revision, ports.revision, subnets.revision)


def _not_empty(network: Network, kind: str, called: Sequence[str]) -> InUse:
    way_out = "delete them first, or all at once with --force"
    return InUse(f"network {network.name!r} has {some(kind, called)}", way_out)


def _fields_of(segments: tuple[str, ...]) -> dict[str, Any]:
    physical, vlan = place_of(segments[0]) if segments else (None, None)
    return {"physical": physical, "vlan": vlan, "other_segments": segments[1:]}
