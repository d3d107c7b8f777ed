"""The parts of an application on each host, which `plait application end` shows before they are removed."""

from typing import NamedTuple

from plait.intent.cluster.applications import container_ports, hosts_with_parts
from plait.intent.cluster.containers import Containers, networks_of, read_containers
from plait.model.compose.applications import Application, running_ports
from plait.model.compose.compose_projects import connected_hosts
from plait.model.engines.container_records import ContainerRecord
from plait.model.engines.docker import DockerNetwork
from plait.store import keys
from plait.store.api import Reader
from plait.store.reads import read_below

_PLACEMENT = "the placement"
"""It connects its hosts as a network does."""


class ApplicationParts(NamedTuple):
    """`by_host`: the containers that an end removes. `groups`: the hosts that share networks."""

    by_host: dict[str, list[ContainerRecord]]
    groups: list[list[str]]
    containers: Containers


async def read_parts(store: Reader, application: Application) -> ApplicationParts:
    """Apply rule 1 of `docker/containers/ending.py` to the hosts' records. Raises StoreError."""
    containers, name, project = await read_containers(store), application.name, application.project
    named = [record for record in containers.records if record.application == name]
    dockers = [one for one in await read_below(store, DockerNetwork, keys.DOCKER) if one.project == project]
    of_services = running_ports(application, await container_ports(store, project)).values()
    ports = [port for own in of_services for port in own]
    by_host, networks = {}, {}
    (with_parts,) = await hosts_with_parts(store, [application], named)
    for host in sorted({*with_parts, *application.hosts}):
        records = [record for record in named if record.host == host]
        bridges = [(one.bridge, one.network) for one in dockers if one.host == host and one.bridge]
        adopted = {network for bridge, network in bridges if bridge.compose_project == name}
        if not (adopted or host in application.hosts):
            records = [record for record in records if record.project == project and not record.is_shared]
        joined = {network for record in records for network in record.networks}
        known = adopted.union(*map(networks_of, records), (id for one, id in bridges if one.name in joined))
        known.update(port.network for port in ports if port.host == host)
        known.update([_PLACEMENT] if host in application.hosts else ())
        # A stopped container has no port that would show its network of the driver, so it joins no host.
        networks[host] = known or {f"only {host}"}
        by_host[host] = sorted(records, key=lambda record: record.name)
    return ApplicationParts(by_host, connected_hosts(networks), containers)
