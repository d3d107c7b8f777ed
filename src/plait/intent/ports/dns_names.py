"""DNS names of endpoints and services in a network; case does not matter (RFC 4343).

In a network, a service's names belong to it alone, and the names of two ports differ in more than their case.
Ports may share host names and aliases (a question is then answered with all of them).
Rule 1: naming a service writes the network's record and compares the claims of these names by ports.
Rule 2: naming a port compares the network's record, which lists the services and their names.
Rule 3: a port with capitals in its name also claims `keys.called` in lower case; any other port claims only
its name. Naming a port compares both keys.

So if two requests want the same name at once, one has read a key that the other writes, and fails. A port
with a lower-case name needs no second claim.
"""

from collections.abc import Iterable, Sequence

from plait.intent.commit.transactions import Failed
from plait.intent.errors import Taken
from plait.intent.lookup import names
from plait.intent.lookup.network_view import NetworkView
from plait.model.entities import MORE_ALIASES, Port
from plait.model.networks.dns_names import names_of_port, names_of_service
from plait.model.services import Service
from plait.store import keys
from plait.store.api import ABSENT, Compare, KeyAt, PrefixUnchanged, Store
from plait.store.reads import read_item, read_objects

_CHOOSE = "choose another name"


async def check_service(
    store: Store, view: NetworkView, service: Service, *, kept: Iterable[str] = ()
) -> list[Compare]:
    """Return compares that hold while no port or other service of the network has one of the service's names.
    `kept` are the names that it has already. Raises Taken."""
    compares: list[Compare] = []
    if new := sorted(set(names_of_service(service)) - set(kept)):
        compares.extend(await _no_further_alias(store, service.network, new))
    for name in new:
        other = view.services.get(name, service.id)
        if other != service.id:
            holder = await names.describe_port(store, other.encode())
            raise Taken(f"name {name!r} is taken by {holder}", _CHOOSE)
        compares.extend(await _no_port(store, service, name))
    return compares


async def check_ports(store: Store, view: NetworkView, ports: Iterable[Port]) -> None:
    """Raises Taken if one of these goes by the name of a service of its network. Reads nothing otherwise; the
    network's record has to be compared besides."""
    if not view.services:
        return
    for port in ports:
        for name in names_of_port(port):
            if name in view.services:
                holder = await names.describe_port(store, view.services[name].encode())
                raise Taken(f"name {name!r} of port {port.name!r} is taken by {holder}", _CHOOSE)


class NameCaseCheck:
    """Whether other ports have the names of some in another case; outlives the attempts at making these.

    Nothing is read unless a commit fails for it: names that differ in their case only are rare.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self._doubted: set[str] = set()

    async def check(self, ports: Sequence[Port], failed: Failed) -> list[Compare]:
        """Return compares that hold while there is no such port, also among `ports`. Raises Taken."""
        self._doubted |= failed
        compares: list[Compare] = []
        called: dict[tuple[str, str], Port] = {}
        for port in ports:
            name = port.name.lower()
            if port.name == port.id:
                continue
            other = called.setdefault((port.network, name), port)
            if other is not port:
                raise _respelled(port, other.name)
            compares.append(await self._no_capitals(port, name))
            if name != port.name:
                compares.append(await self._not_plain(port, name))
        return compares

    async def _no_capitals(self, port: Port, name: str) -> Compare:
        prefix = keys.called.prefix(port.network, name)
        if prefix not in self._doubted:
            return PrefixUnchanged(prefix, ABSENT)
        found = await self._store.snapshot(prefix)
        for key, item in found.items.items():
            # The others are found by it as a host name or alias.
            other = item.value.decode()
            if other.lower() == name and key != prefix + port.id:
                raise _respelled(port, other)
        return PrefixUnchanged(prefix, found.revision)

    async def _not_plain(self, port: Port, name: str) -> Compare:
        claim = keys.name(Port.kind, port.project, name)
        if claim not in self._doubted:
            return KeyAt(claim, ABSENT)
        item = await read_item(self._store, claim)
        if (
            item is not None
            and item.value.decode().startswith(port.network)
            and item.value != port.id.encode()
        ):
            raise _respelled(port, name)
        return KeyAt(claim, ABSENT if item is None else item.revision)


def _respelled(port: Port, other: str) -> Taken:
    return Taken(
        f"port name {port.name!r} is taken by port {other!r}, since names are the same in any case", _CHOOSE
    )


async def _no_further_alias(store: Store, network: str, wanted: Sequence[str]) -> list[Compare]:
    """Return compares that hold while no port has one of these names without a key for it. Raises Taken."""
    prefix = keys.called.prefix(network, MORE_ALIASES)
    listed = await store.snapshot(prefix)
    records = [keys.port(network, key.removeprefix(prefix)) for key in listed.items]
    for port in await read_objects(store, Port, records):
        if taken := set(wanted).intersection(names_of_port(port)):
            holder = await names.describe_port(store, port.id.encode())
            raise Taken(f"name {min(taken)!r} is taken by {holder}", _CHOOSE)
    return [PrefixUnchanged(keys.port.prefix(network) if records else prefix, listed.revision)]


async def _no_port(store: Store, service: Service, name: str) -> list[Compare]:
    """Return compares that hold while no port of the service's network has this name. Raises Taken."""
    own = keys.name(Port.kind, service.project, name)
    claim = await read_item(store, own)
    others = await store.snapshot(keys.called.prefix(service.network, name))
    found = [key.rpartition("/")[2] for key in others.items]
    if claim is not None and claim.value.decode().startswith(service.network):
        found.append(claim.value.decode())
    if found:
        holder = await names.describe_port(store, found[0].encode())
        raise Taken(f"name {name!r} is taken by {holder}", _CHOOSE, ports=found)
    unchanged = KeyAt(own, ABSENT if claim is None else claim.revision)
    return [unchanged, PrefixUnchanged(keys.called.prefix(service.network, name), others.revision)]
