"""The target that a sender means by a name or an address. Ports and services of its project are found by
their names and ids; all other names resolve as they would at the sender's host.

NAME, or NAME.NETWORK: an endpoint by its name, hostname or alias; a service by its name or alias
tasks.NAME: the endpoints behind a service, or else those with that name
NAME.HOST.plait.internal: of those, the ones on a host

All with the domain of a subnet, or our zone, behind it or not. The sender's network comes first, then those
that are joined with it, of its project before others (`features/dns/resolver/name_index.py`).

For a client outside, a name means the address and port at which it reaches that port or service.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_address
from typing import NamedTuple

import msgspec

from plait.intent.cluster.host_states import HostState, host_states
from plait.intent.errors import IntentError, NotFound, SoughtName
from plait.intent.lookup import names
from plait.intent.lookup.containers import PortLookup
from plait.intent.lookup.physical_networks import find_host_uplink
from plait.intent.lookup.reading import ViewReader
from plait.intent.services.service_spec import TASKS
from plait.model.checks import Invalid
from plait.model.compose.applications import project_option
from plait.model.engines.containers import PORT
from plait.model.engines.docker import DockerNetwork, is_of_docker
from plait.model.entities import MORE_ALIASES, Network, Port
from plait.model.networks.dns_names import has_name
from plait.model.networks.flooding import is_switch_port
from plait.model.routing.external import FloatingAddress, Publication
from plait.model.routing.host_uplink import version_of
from plait.model.security import domains as outside_names
from plait.model.security.policy import Protocol
from plait.model.services import Service
from plait.store import keys
from plait.store.api import Store
from plait.store.reads import read_all, read_below, readable
from plait.store.relations import ports_of_backends

ZONE = "plait.internal"


class Target(msgspec.Struct, frozen=True):
    """A port, a service, or an address (canonical) whose owner was not looked up yet.

    `note`: how the name was resolved, if it was not just a thing's own. `is_ambiguous`: a port and a service
    of the project, in two networks, have this name. `domain`: the outside name that `address` stands for.
    `is_by_dns`: the name may mean another target in another network.
    """

    port: Port | None = None
    service: Service | None = None
    address: str = ""
    note: str = ""
    is_ambiguous: bool = False
    domain: str | None = None
    is_by_dns: bool = False


async def resolve(reading: ViewReader, store: Store, project: str, sender: Port, target: str) -> Target:
    """Resolve `target` as the endpoint at `sender` would; its surroundings were read. Raises NotFound."""
    in_project = await find_in_project(store, project, target)
    if in_project is not None and not in_project.is_ambiguous:
        return in_project
    if (resolved := await _resolve_dns_name(reading, store, sender, target)) is not None:
        return msgspec.structs.replace(resolved, is_by_dns=True)
    if in_project is None:
        option = project_option(project)
        raise NotFound(
            f"there is no port {target!r} in project {project!r}, no service, and no such name for port "
            f"{sender.name!r}",
            f"'plait port list{option}' and 'plait service list{option}' show those that exist",
            SoughtName(target, [keys.name.prefix(kind.kind, project) for kind in (Port, Service)], project),
        )
    return in_project


async def outside_name(store: Store, project: str, target: str) -> str | None:
    """Return the canonical form of a name outside of Plait; None for other texts, such as NAME.NETWORK."""
    try:
        name = outside_names.domain(target)
    except Invalid:
        return None
    with suppress(NotFound, Invalid):
        await names.resolve(store, Network, project, name.partition(".")[2])
        return None
    is_ours = f".{name}".endswith(f".{ZONE}") or "." not in name.removeprefix(TASKS)
    return None if is_ours or "*" in name else name


async def find_in_project(store: Store, project: str, target: str) -> Target | None:
    """A port or a service by name or id, or an address; None if it is none of these."""
    port, service = None, None
    with suppress(NotFound, Invalid):
        port = (await names.resolve(store, Port, project, target.removeprefix(PORT)))[0]
    with suppress(NotFound, Invalid):
        service = (await names.resolve(store, Service, project, target))[0]
    if port is not None:
        return Target(port=port, is_ambiguous=service is not None)
    if service is not None:
        return Target(service=service)
    try:
        return Target(address=str(ip_address(target)))
    except ValueError:
        return None


def no_common_version(sender: Port, target: Port | Service | None) -> str:
    """Return the message that a sender has no address of its target's IP version; None: an address."""
    if target is None:
        return f"port {sender.name!r} has no address of that IP version: give it one"
    if isinstance(target, Service):
        return f"port {sender.name!r} and service {target.name!r} have no addresses of the same IP version"
    if is_switch_port(sender) and is_switch_port(target):
        return (
            f"Plait knows no addresses of one IP version of ports {sender.name!r} and {target.name!r}: name "
            "them to 'plait why' with --from-address and --to-address"
        )
    return f"ports {sender.name!r} and {target.name!r} have no addresses of the same IP version"


async def _resolve_dns_name(reading: ViewReader, store: Store, sender: Port, target: str) -> Target | None:
    stored = reading.stored
    joined = await reading.surroundings([sender])
    networks = [stored.networks[id] for id in joined if id in stored.networks]
    networks.sort(
        key=lambda network: (network.id != sender.network, network.project != sender.project, network.id)
    )
    domains = {subnet.domain for subnet in stored.subnets.values() if subnet.domain is not None}
    in_docker = await docker_names(store, sender) if "." in target else {}
    for name, within, host in _candidate_names(
        target.lower().rstrip("."), networks, {*domains, ZONE}, in_docker
    ):
        wanted = name.removeprefix(TASKS)
        # The nearest network that has the name counts; in one network no port and no service share one.
        nearest, service = next(
            (
                (index, id)
                for index, network in enumerate(within)
                if (id := stored.service_named(network.id, wanted))
            ),
            (len(within), ""),
        )
        ports = await _ports_named(store, within[:nearest], wanted)
        ports = [port for port in ports if _is_on(port, host)]
        if ports:
            return Target(
                port=ports[0], note=_resolution_note(target, [ip for port in ports for ip in port.ips])
            )
        if service and wanted != name:
            return await _first_task(reading, store, service, target, host)
        record = await reading.service(service) if service else None
        if record is not None:
            return Target(service=record, note=_resolution_note(target, record.ips))
    return None


async def docker_names(store: Store, port: Port) -> dict[str, str]:
    """Return Docker's names of the adopted networks (by id) on the host of a container's port."""
    if port.host is None or not is_of_docker(port):
        return {}
    dockers = await read_below(store, DockerNetwork, keys.docker.prefix(port.host))
    return {docker.network: docker.bridge.name for docker in dockers if docker.bridge is not None}


def _is_on(port: Port, host: str) -> bool:
    return host in ("", (port.host or "").lower())


def _candidate_names(
    name: str, networks: Sequence[Network], domains: set[str], in_docker: Mapping[str, str]
) -> Iterator[tuple[str, Sequence[Network], str]]:
    """Yield the names that may be meant, each with its networks and its host ("": any)."""
    stripped = [name.removesuffix(f".{domain}") for domain in sorted(domains) if name.endswith(f".{domain}")]
    for candidate in (*stripped, name):
        yield candidate, networks, ""
        for network in networks:
            for suffix in dict.fromkeys((network.name, in_docker.get(network.id, network.name))):
                if (within := candidate.removesuffix(f".{suffix.lower()}")) != candidate:
                    yield within, [network], ""
    first, _, host = name.removesuffix(f".{ZONE}").partition(".")
    if host and name.endswith(f".{ZONE}"):
        yield TASKS + first, networks, host


async def _ports_named(store: Store, networks: Sequence[Network], name: str) -> list[Port]:
    """Those of the first network in which ports go by this name."""
    prefixes = [keys.called.prefix(network.id, key) for network in networks for key in (name, MORE_ALIASES)]
    snapshots = await store.snapshots(prefixes)
    claim_keys = {network.id: keys.name(Port.kind, network.project, name) for network in networks}
    claims = await read_all(store, sorted(set(claim_keys.values())))
    for network, named, others in zip(networks, snapshots[::2], snapshots[1::2], strict=True):
        ids = {key.rpartition("/")[2] for key in (*named.items, *others.items)}
        claim = claims.get(claim_keys[network.id])
        if claim is not None and claim.value.decode().startswith(network.id):
            ids.add(claim.value.decode())
        records = [keys.port(network.id, id) for id in sorted(ids)]
        ports = [port for port in readable(Port, await read_all(store, records)) if has_name(port, name)]
        if ports:
            return ports
    return []


async def _first_task(
    reading: ViewReader, store: Store, service: str, target: str, host: str
) -> Target | None:
    """The first of the endpoints behind a service."""
    await reading.service(service)
    backends = [backend for backend in reading.stored.backends if backend.service == service]
    records = await read_all(store, ports_of_backends(backends))
    ports = sorted(
        (port for port in readable(Port, records) if _is_on(port, host)), key=lambda port: port.name
    )
    addresses = [ip for backend in backends if backend.port is None and not host for ip in backend.ips]
    note = _resolution_note(target, [*(ip for port in ports for ip in port.ips), *addresses])
    if ports:
        return Target(port=ports[0], note=note)
    return Target(address=addresses[0], note=note) if addresses else None


def _resolution_note(name: str, addresses: Sequence[str]) -> str:
    shown = ", ".join(addresses[:4]) + (", ..." if len(addresses) > 4 else "")
    return f"name {name!r} -> {shown or 'no address'}"


class Entrance(NamedTuple):
    """The destination of a client outside; `number` is 0 for a protocol without ports.

    `closed`: why the client can't use a published port, so that `address` is the port's own.
    """

    address: str
    protocol: Protocol
    number: int
    closed: str = ""


async def entrance_of(store: Store, project: str, name: str, *, version: int, asked: Entrance) -> Entrance:
    """Return the published port that fits the `asked` protocol and number, or else an address of the port.

    A question without a number takes the first published port. Raises NotFound, IntentError, StoreError.
    """
    targets = await _service_or_ports(store, project, name)
    target, ids = targets[0], {target.id for target in targets}
    of_floating, of_published = await store.snapshots([keys.FLOATING, keys.PUBLICATIONS])
    floating = {floating_ip.id: floating_ip for floating_ip in readable(FloatingAddress, of_floating.items)}
    published = [
        publication
        for publication in readable(Publication, of_published.items)
        if ids & {publication.port, publication.service}
    ]
    floating_ips = [floating_ip.address for floating_ip in floating.values() if floating_ip.port in ids]
    floating_ips = [address for address in floating_ips if version_of(address) == version]
    hosts, uplink = await host_states(store), await find_host_uplink(store)
    for publication in _matching_publications(published, asked) if asked.number or not floating_ips else ():
        if publication.floating in floating:
            addresses = [floating[publication.floating].address]
        else:
            addresses = list(
                _publishing_addresses(
                    publication, hosts, is_host_uplink=uplink is not None and publication.network == uplink.id
                )
            )
        for address in (address for address in addresses if version_of(address) == version):
            return Entrance(address, publication.protocol, publication.public_number)
    closed = _only_on_loopback(_matching_publications(published, asked))
    if isinstance(target, Port) and (
        direct := [*floating_ips, *(a for a in target.ips if version_of(a) == version)]
    ):
        return asked._replace(address=direct[0], closed=closed)
    at = f" at {asked.number}/{asked.protocol}" if asked.number else ""
    option = project_option(target.project)
    raise IntentError(
        f"{target.kind} {name!r} is not published{at} on an IPv{version} address of a living host",
        closed
        or f"'plait published list{option}' shows the published ports, and 'plait publish{option}' adds one",
    )


def _only_on_loopback(published: Sequence[Publication]) -> str:
    """Return the reason why no client outside reaches these ports; "" if one has another address."""
    listeners = [listener for publication in published for listener in publication.listeners]
    if not listeners or not all(ip_address(listener.address).is_loopback for listener in listeners):
        return ""
    return f"port {listeners[0]} is published only on loopback, so only its host reaches it"


async def _service_or_ports(store: Store, project: str, name: str) -> Sequence[Port | Service]:
    """Return a service, or the ports that a name means: those with egress first."""
    in_project, lookup = await find_in_project(store, project, name), PortLookup(store, project)
    if in_project is not None and in_project.service is not None:
        return [in_project.service]
    ports = await lookup.ports(name)
    egress = {id: await lookup.egress(port) for id, port in {port.network: port for port in ports}.items()}
    return sorted(ports, key=lambda port: egress[port.network])


def _matching_publications(published: Sequence[Publication], asked: Entrance) -> list[Publication]:
    """Return those with the number outside, then those with that number inside."""
    if not asked.number:
        return sorted(published, key=lambda publication: publication.public_number)
    alike = [publication for publication in published if publication.protocol is asked.protocol]
    return [
        *(publication for publication in alike if publication.public_number == asked.number),
        *(publication for publication in alike if publication.target_port == asked.number),
    ]


def _publishing_addresses(
    publication: Publication, hosts: Sequence[HostState], *, is_host_uplink: bool
) -> Iterator[str]:
    """Yield the addresses of the hosts that publish a port. `is_host_uplink`: by the host uplink."""
    for host in hosts:
        if host.live is None or publication.host not in (None, host.host.name):
            continue
        if is_host_uplink:
            for address in host.live.addresses:
                listener = publication.listeners[0]._replace(address=address)
                if any(listener.overlaps(bound) for bound in publication.listeners):
                    yield address
        else:
            snat_records = (snat for snat in host.exits if snat.network == publication.network)
            yield from (fixed.address for snat in snat_records for fixed in snat.addresses)
