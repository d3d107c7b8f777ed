"""The fields and the row of a floating IP, and the row of a published port."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import TypedDict

from plait.fields import table
from plait.fields.table import REQUIRED, Flag, Limits, QosRow, option, qos_row, row_of
from plait.intent import Intent
from plait.intent.lookup import names
from plait.intent.lookup.active_ports import active_ports
from plait.model import checks
from plait.model.entities import Port
from plait.model.routing.external import FloatingAddress, Publication
from plait.model.services import Service
from plait.store import keys
from plait.store.reads import read_objects

INSIDE_HELP = "The port's address to map it to [default: its first one of the same IP version]."


@dataclass(frozen=True, kw_only=True)
class FloatingFields:
    network: str = option(
        REQUIRED,
        table.EXTERNAL,
        Flag("--network NETWORK", create="The external network: name, PROJECT/NAME or id.", is_required=True),
        refers_to="network",
    )
    address: str | None = option(
        None,
        "The address [a free one].",
        table.address,
        Flag("--address ADDRESS", create="The address to allocate [default: the next free one]."),
        is_chosen=True,
        follows=("network",),
    )
    v6: bool = option(
        False,
        "Whether Plait chooses an IPv6 address.",
        Flag("--v6", create="Allocate an IPv6 address [default: IPv4]."),
        stored=None,
    )
    mac: str | None = option(None, "MAC on the external network [a free one].", checks.mac, is_chosen=True)
    port: str | None = option(
        None,
        "Port that it is assigned to.",
        table.name,
        Flag("--port PORT", create="The port to assign the floating IP to."),
        refers_to="port",
    )
    inside: str | None = option(
        None,
        "Address of that port [its first].",
        table.address,
        Flag("--inside ADDRESS", create=INSIDE_HELP),
        is_chosen=True,
        follows=("port", "address"),
    )
    qos: Limits = table.limits("Rate limits of its traffic.")


class FloatingRow(TypedDict):
    """A floating IP. `inside` is the port's address to which it is mapped.

    `active_port` receives its traffic: `port`, or the port that now holds `inside` if that is a virtual IP.
    """

    address: str
    name: str
    id: str
    project: str
    network: str
    network_id: str
    port: str | None
    container: str | None
    port_id: str | None
    active_port: str | None
    inside: str | None
    mac: str
    qos: QosRow | None


async def floating_rows(intent: Intent, floating: Sequence[FloatingAddress]) -> list[FloatingRow]:
    """Return floating IPs with their ports."""
    networks = await names.network_names(
        intent.store, {each.network for each in floating}, project=intent.project
    )
    ports = await _ports(intent, [(each.port_network, each.port) for each in floating])
    active = await active_ports(intent.store, floating, ports)
    return [
        row_of(FloatingRow, FloatingFields, each)
        | {
            "network": networks[each.network],
            "network_id": each.network,
            "port": ports[each.port].name if each.port in ports else each.port,
            "container": ports[each.port].container_name if each.port in ports else None,
            "port_id": each.port,
            "active_port": active[each.id].name if each.id in active else None,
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
    container: str | None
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
    ports = await _ports(intent, [(each.port_network, each.port) for each in publications])
    called = {id: port.name for id, port in ports.items()}
    held = (keys.floating(each.floating) for each in publications if each.floating is not None)
    addresses = {each.id: each.address for each in await read_objects(intent.store, FloatingAddress, held)}
    wanted = (keys.service(each.service) for each in publications if each.service is not None)
    called |= {each.id: each.name for each in await read_objects(intent.store, Service, wanted)}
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
            "container": ports[each.port].container_name if each.port in ports else None,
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


async def _ports(intent: Intent, ports: Iterable[tuple[str | None, str | None]]) -> dict[str, Port]:
    """Return the ports by id."""
    wanted = {keys.port(network, port) for network, port in ports if network is not None and port is not None}
    return {port.id: port for port in await read_objects(intent.store, Port, sorted(wanted))}
