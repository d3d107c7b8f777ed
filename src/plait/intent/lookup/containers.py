"""The ports that users mean by a name, read from the store. `model/engines/containers.py` has the rules.

The store has no index of containers, so a container's name, or an unknown one, reads all ports.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress

from plait.intent.errors import Ambiguous, NotFound, some
from plait.intent.lookup import listing, names
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.engines.containers import (
    CONTAINER,
    PORT,
    ContainerIndex,
    Egress,
    by_container,
    egress_of,
    names_container,
)
from plait.model.entities import Network, Port, Subnet
from plait.store import keys
from plait.store.api import Reader
from plait.store.reads import read_below, readable


class PortLookup:
    """Resolves names in one project, and reads its ports at most once. All methods raise StoreError."""

    def __init__(self, store: Reader, project: str) -> None:
        self._store = store
        self._project = project
        self._all: list[Port] | None = None
        self._index: ContainerIndex | None = None

    async def ports(self, ref: str) -> list[Port]:
        """Return at least one port; one with that name first. Raises NotFound, Ambiguous, Invalid."""
        try:
            named, _ = await names.resolve(self._store, Port, self._project, ref.removeprefix(PORT))
        except (NotFound, Invalid):
            is_id = names.network_of_port(ref) is not None
            if not is_id and (found := await self.of_containers(ref)):
                return found
            if is_container_ref(ref):
                raise NotFound(
                    f"there is no container {ref.removeprefix(CONTAINER)!r} in project {self._project!r}",
                    "'plait port list -o wide' shows those that run",
                ) from None
            raise
        return await self.widened(ref, named)

    async def all_ports(self, refs: Sequence[str]) -> list[Port]:
        """As `ports` for many names, with each port once."""
        named: dict[str, Port] = {}
        with suppress(NotFound, Invalid):
            resolved = await names.resolve_all(self._store, Port, self._project, refs)
            named = {ref: port for ref, (port, _) in zip(refs, resolved, strict=True)}
        found = [await (self.widened(ref, named[ref]) if named else self.ports(ref)) for ref in refs]
        return list({port.id: port for ports in found for port in ports}.values())

    async def widened(self, ref: str, named: Port) -> list[Port]:
        """Return the ports that `ref` means, which has led to the port `named`."""
        return (await self.of_containers(ref) if names_container(ref, named) else []) or [named]

    async def of_containers(self, ref: str) -> list[Port]:
        """Return the ports of the containers `ref`; none if there is no such container."""
        if not _may_name_container(ref):
            return []
        if self._index is None:
            self._index = ContainerIndex(await self.all())
        return self._index.ports(ref)

    async def all(self) -> list[Port]:
        """Return all ports of the project."""
        if self._all is None:
            ports = readable(Port, (await self._store.snapshot(keys.PORTS)).items)
            self._all = [port for port in ports if port.project == self._project]
        return self._all

    async def one(self, ref: str) -> Port:
        """Return the port with that name, or else a container's only port. Raises as `ports`."""
        with suppress(NotFound, Invalid):
            return (await names.resolve(self._store, Port, self._project, ref))[0]
        first, *others = ports = await self.ports(ref)
        if others:
            raise Ambiguous(f"{ref!r} has {some('port', [each.name for each in ports])}", "name one of them")
        return first

    async def facing_outside(self, ref: str, inside: Collection[str | None] = ()) -> Port:
        """Return a container's port with an address of `inside`, or else with egress. Raises as `ports`."""
        own, *others = containers = by_container(await self.ports(ref))
        if others and own[0].name != ref:
            called = [f"{each[0].shown_name}@{each[0].host}" for each in containers]
            raise Ambiguous(f"{ref!r} means {some('container', called)}", "name one of them")
        own = [each for each in own if any(ip in inside for ip in (*each.ips, *each.shared_ips))] or own
        if len(own) == 1:
            return own[0]
        egress = [await self.egress(each) for each in own]
        return own[egress.index(min(egress))]

    async def egress(self, port: Port) -> Egress:
        """Return the access of a port's network to the outside."""
        for network in readable(Network, (await self._store.get([keys.network(port.network)])).items):
            subnets = await read_below(self._store, Subnet, keys.subnet.prefix(network.id))
            return egress_of(network, subnets, await listing.routers_on(self._store, network.id))
        return Egress.UNKNOWN


def is_container_ref(ref: str) -> bool:
    """Whether a text is spelt as only containers are."""
    return _may_name_container(ref) and any(each in ref for each in ":/@")


def _may_name_container(ref: str) -> bool:
    name = ref.removeprefix(CONTAINER).partition("@")[0]
    return checks.is_workload(name) and name[0].isalnum()
