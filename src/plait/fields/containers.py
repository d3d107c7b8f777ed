"""The row of a container in `plait ps`, and the differences between the replicas of a service."""

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import TypedDict

from msgspec.structs import replace

from plait.intent.cluster.containers import Containers, networks_of
from plait.intent.cluster.silent_hosts import utc_text
from plait.model.compose.compose_projects import connected_hosts
from plait.model.engines.container_records import (
    CREATED,
    RESTARTING,
    ContainerRecord,
    End,
    PortRange,
    joined_ranges,
)
from plait.model.entities import Port
from plait.model.routing.external import Publication
from plait.store import keys
from plait.store.api import Reader
from plait.store.reads import read_all, readable

_IMAGE_ID = re.compile("^sha256:([0-9a-f]{12})[0-9a-f]{52}$")


class LastEndRow(TypedDict):
    """The end of a container's last run. `reason`: the other facts in words, like "out of memory"."""

    at: str | None
    reason: str
    exit_code: int | None
    signal: str | None
    is_out_of_memory: bool


class ContainerRow(TypedDict):
    """A container. `project` is empty if it is in no network of Plait's. `application`: its Compose project.

    `differs`: for "image" and "configuration", if its service's replicas differ in that, the number of its
    variant; the oldest is 1. Unless it `is_current`, the row shows the state `as_of` that time, if known.
    `is_failing`: it is unhealthy, keeps restarting, or has failed. `last_end`: also while it runs again.
    """

    name: str
    id: str
    host: str
    project: str
    application: str | None
    service: str | None
    is_one_off: bool
    state: str
    since: str | None
    health: str | None
    exit_code: int | None
    is_failing: bool
    last_end: LastEndRow | None
    restarts: int
    restart_policy: str | None
    image: str | None
    image_id: str | None
    ports: list[str]
    networks: list[str]
    engine: str
    differs: dict[str, int]
    is_current: bool
    as_of: str | None


def container_row(record: ContainerRecord, containers: Containers, differs: dict[str, int]) -> ContainerRow:
    is_current = containers.is_current(record)
    has_exit_code = not record.has_process and (record.state != CREATED or record.exit_code != 0)
    return {
        "name": record.name,
        "id": record.id,
        "host": record.host,
        "project": record.project,
        "application": record.application or None,
        "service": record.service or None,
        "is_one_off": record.is_one_off,
        "state": record.state,
        "since": utc_text(record.since or None),
        "health": record.health or None,
        "exit_code": record.exit_code if has_exit_code else None,
        "is_failing": is_failing(record),
        "last_end": _end_row(record.last_end) if record.last_end else None,
        "restarts": record.restarts,
        "restart_policy": record.restart_policy or None,
        "image": _IMAGE_ID.sub(r"\1", record.image) or None,
        "image_id": record.image_id or None,
        "ports": [_port_text(ports) for ports in record.published if record.has_process],
        "networks": list(record.networks),
        "engine": record.engine,
        "differs": differs,
        "is_current": is_current,
        "as_of": None if is_current else utc_text(containers.as_of(record)),
    }


def is_failing(record: ContainerRecord) -> bool:
    """A host reports no problem for an unhealthy container outside of Compose, but its row is marked."""
    return record.is_failing or record.health == "unhealthy"


def _end_row(end: End) -> LastEndRow:
    return {
        "at": utc_text(end.at),
        "reason": str(end),
        "exit_code": end.exit_code,
        "signal": end.signal,
        "is_out_of_memory": end.is_out_of_memory,
    }


def variants(records: Iterable[ContainerRecord]) -> dict[tuple[str, str], dict[str, int]]:
    """Return `ContainerRow.differs` by host and id, of the replicas that differ.

    Those that have ended serve nobody, and don't count. Replicas on two hosts share a network of Plait's.
    """
    services = defaultdict(list)
    for record in records:
        if record.service and not record.is_one_off and (record.has_process or record.state == RESTARTING):
            place = record.project, "" if record.project else record.host
            services[*place, record.application, record.service].append(record)
    differs = defaultdict[tuple[str, str], dict[str, int]](dict)
    for replicas in (group for namesakes in services.values() for group in _connected(namesakes)):
        replicas.sort(key=lambda record: (record.created_at, record.host, record.name))
        compared = {"image": _images(replicas), "configuration": [one.configuration for one in replicas]}
        for what, values in compared.items():
            numbers = {value: number for number, value in enumerate(dict.fromkeys(filter(None, values)), 1)}
            for record, value in zip(replicas, values, strict=True):
                if value and len(numbers) > 1:
                    differs[record.host, record.id][what] = numbers[value]
    return dict(differs)


def _images(replicas: Sequence[ContainerRecord]) -> list[str]:
    """Return values that are equal for replicas with the same image id, or with the same content."""
    contents = {one.image_id: one.image_content for one in replicas if one.image_content}
    return [contents.get(one.image_id) or one.image_id or one.image for one in replicas]


def _connected(records: Sequence[ContainerRecord]) -> list[list[ContainerRecord]]:
    networks = defaultdict[str, set[str]](set)
    for record in records:
        networks[record.host] |= networks_of(record)
    return [[one for one in records if one.host in hosts] for hosts in map(set, connected_hosts(networks))]


async def with_published(store: Reader, records: Sequence[ContainerRecord]) -> list[ContainerRecord]:
    """Return the records with the published ports that are in force. Raises StoreError.

    Docker itself publishes nothing for a container whose networks are all Plait's.
    """
    by_port = await _published_by_port(store)
    doubtful = [one for one in records if one.published and by_port.keys().isdisjoint(one.ports)]
    copies = await read_all(store, [keys.bound(one.host, port) for one in doubtful for port in one.ports])
    closed = {port.id for port in readable(Port, copies) if not port.foreign_networks}
    return [
        replace(one, published=() if one.ports and closed >= {*one.ports} else _all_published(one, by_port))
        for one in records
    ]


async def _published_by_port(store: Reader) -> dict[str, list[PortRange]]:
    """Return the ports that Plait publishes at hosts, by the ids of their targets. Raises StoreError."""
    published = defaultdict(list)
    for one in readable(Publication, (await store.snapshot(keys.PUBLICATIONS)).items):
        if one.port is not None and one.floating is None:
            addresses = [address for address in one.listen if address not in ("0.0.0.0", "::")]
            for address in addresses or [""]:
                ports = PortRange(str(one.protocol), one.target_port, 1, one.public_number, address)
                published[one.port].append(ports)
    return dict(published)


def _all_published(
    record: ContainerRecord, by_port: Mapping[str, Sequence[PortRange]]
) -> tuple[PortRange, ...]:
    """Return a container's published ports. Docker knows neither those of labels, nor those Plait chose."""
    of_plait = [ports for port in record.ports for ports in by_port.get(port, ())]
    targets = {(ports.protocol, ports.first) for ports in of_plait}
    others = (ports for ports in record.published if (ports.protocol, ports.first) not in targets)
    return tuple(sorted((*joined_ranges(of_plait), *others))) if of_plait else record.published


def _port_text(ports: PortRange) -> str:
    """Return the form of `docker ps`, like `127.0.0.1:8080->80/tcp`, without an address that means all."""

    def numbers(first: int) -> str:
        return f"{first}-{first + ports.count - 1}" if ports.count > 1 else str(first)

    address = f"[{ports.address}]" if ":" in ports.address else ports.address
    at_host = numbers(ports.host_port) if ports.host_port else "?"
    return f"{address and address + ':'}{at_host}->{numbers(ports.first)}/{ports.protocol}"
