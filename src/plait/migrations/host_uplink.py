"""Finds what has to stay closed when a host without an agent gets the host uplink.

Version 0.4 gave such a host none, and neither does `plait host add` without `--docker`. Its ports would gain
egress, and the ports that all hosts publish would evade its firewall.
`docker/containers/without_uplink.py` stores the result.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from plait.intent.lookup.physical_networks import find_host_uplink
from plait.model.engines.docker import DockerNetwork, is_of_docker
from plait.model.entities import Port
from plait.model.routing.external import Publication
from plait.store import keys
from plait.store.api import Store
from plait.store.reads import read_below


class Earlier(NamedTuple):
    """The objects of a host that are older than its host uplink. `publications` are ids."""

    dockers: list[DockerNetwork]
    ports: list[Port]
    publications: frozenset[str]


async def find_earlier(
    store: Store, host: str, dockers: Collection[DockerNetwork], ports: Iterable[Port], *, is_noted: bool
) -> Earlier | None:
    """Return None, without the store, if the host is migrated. Raises StoreError.

    `is_noted`: the host has its record `EarlierPublications`.
    """
    unserved = [docker for docker in dockers if docker.earlier_containers is None]
    if is_noted and not unserved:
        return None
    is_first_time = len(unserved) == len(dockers)
    networks = {docker.network for docker in unserved}
    holders = (None, host) if is_first_time else (None,)
    return Earlier(
        unserved,
        [port for port in ports if port.network in networks or (is_first_time and not is_of_docker(port))],
        frozenset(published.id for published in await read_publications(store) if published.host in holders),
    )


async def read_publications(store: Store) -> list[Publication]:
    """Return the published ports of the host uplink. Raises StoreError."""
    if (uplink := await find_host_uplink(store)) is None:
        return []
    return await read_below(store, Publication, keys.publication_on_network.prefix(uplink.id))
