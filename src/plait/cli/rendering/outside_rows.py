"""Floating IPs and published ports as rows, with both names and ids."""

from collections.abc import Iterable, Sequence
from typing import TypedDict

from plait.cli.rendering.rows import QosRow, qos_row
from plait.intent import Intent
from plait.intent.lookup import names
from plait.model.codec import decode
from plait.model.entities import Port
from plait.model.external import FloatingAddress, Publication
from plait.model.services import Service
from plait.store import keys


class FloatingRow(TypedDict):
    """A floating IP. `inside` is the port's address to which it is mapped."""

    address: str
    name: str
    id: str
    project: str
    network: str
    network_id: str
    port: str | None
    port_id: str | None
    inside: str | None
    mac: str
    qos: QosRow | None


async def floating_rows(intent: Intent, floating: Sequence[FloatingAddress]) -> list[FloatingRow]:
    """Return floating IPs with their ports."""
    networks = await names.network_names(
        intent.store, {each.network for each in floating}, project=intent.project
    )
    ports = await _ports(intent, [(each.port_network, each.port) for each in floating])
    return [
        {
            "address": each.address,
            "name": each.name,
            "id": each.id,
            "project": each.project,
            "network": networks[each.network],
            "network_id": each.network,
            "port": None if each.port is None else ports.get(each.port, each.port),
            "port_id": each.port,
            "inside": each.inside,
            "mac": each.mac,
            "qos": qos_row(each.qos),
        }
        for each in floating
    ]


class PublishedRow(TypedDict):
    """A published port, like 8080/tcp: at a `host`, at "all", or at the floating IP `address`.

    `listen`: the only addresses of the host that have it, on the host uplink; `address` shows them, too.
    """

    published: str
    name: str
    id: str
    project: str
    network: str
    network_id: str
    host: str | None
    address: str | None
    listen: list[str]
    number: str
    leads_to: str
    port: str | None
    service: str | None
    port_id: str | None
    service_id: str | None
    inside: list[str]
    target_port: int


async def published_rows(intent: Intent, publications: Sequence[Publication]) -> list[PublishedRow]:
    """Return published ports with their targets."""
    networks = await names.network_names(
        intent.store, {each.network for each in publications}, project=intent.project
    )
    called = await _ports(intent, [(each.port_network, each.port) for each in publications])
    held = sorted({keys.floating(each.floating) for each in publications if each.floating is not None})
    floats = (
        decode(FloatingAddress, each.value) for each in (await names.read_all(intent.store, held)).values()
    )
    addresses = {each.id: each.address for each in floats}
    wanted = [keys.service(each.service) for each in publications if each.service is not None]
    for item in (await names.read_all(intent.store, sorted(set(wanted)))).values():
        service = decode(Service, item.value)
        called[service.id] = service.name
    return [
        {
            "published": f"{each.public_number}/{each.protocol}",
            "name": each.name,
            "id": each.id,
            "project": each.project,
            "network": networks[each.network],
            "network_id": each.network,
            "host": None if each.floating is not None else each.host or "all",
            "address": addresses.get(each.floating or "") or ", ".join(each.listen) or None,
            "listen": list(each.listen),
            "number": _number(each),
            "leads_to": f"{'port' if each.service is None else 'service'} {called.get(_target(each))}",
            "port": each.port and called.get(each.port),
            "service": each.service and called.get(each.service),
            "port_id": each.port,
            "service_id": each.service,
            "inside": list(each.inside),
            "target_port": each.target_port,
        }
        for each in publications
    ]


def _number(publication: Publication) -> str:
    """Return the number as commands and files take it, like 8080:80/tcp."""
    return f"{publication.public_number}:{publication.target_port}/{publication.protocol}"


def _target(publication: Publication) -> str:
    return publication.port or publication.service or ""


async def _ports(intent: Intent, ports: Iterable[tuple[str | None, str | None]]) -> dict[str, str]:
    """Names of ports by id."""
    wanted = {keys.port(network, port) for network, port in ports if network is not None and port is not None}
    found = await names.read_all(intent.store, sorted(wanted))
    return {port.id: port.name for port in (decode(Port, item.value) for item in found.values())}
