"""Connections by the host uplink: the translations and guards that the host's kernel adds. Pure."""

from typing import NamedTuple

from plait.flows.reasons import GUARDED
from plait.intent.lookup.stored_view import Stored
from plait.model.entities import LiveHost, Network
from plait.model.external import Publication
from plait.model.host_uplink import (
    ABILITY,
    GATEWAY,
    PROXY,
    Listener,
    is_host_uplink,
    is_private,
    tunnel_ports,
    version_of,
)
from plait.model.policy import Protocol


class OnLink(NamedTuple):
    """A client's connection as it appears on the private link of its host."""

    client: str
    address: str
    number: int


def missing_link(stored: Stored, host: str) -> str:
    """Return why a host has no address on the host uplink's private link."""
    if (live := stored.hosts.get(host)) is not None and ABILITY not in live.abilities:
        return f"host {host!r} can't have the host uplink: run the newest agent there"
    return f"the host uplink of host {host!r} is not ready: 'plait status' shows why"


def public_address(stored: Stored, host: str, version: int) -> str | None:
    """Return the address with which a host's endpoints leave by its default route, if it has one."""
    addresses = stored.hosts[host].addresses if host in stored.hosts else ()
    return next((each for each in addresses if version_of(each) == version), None)


def guard(stored: Stored, target: str, protocol: Protocol, number: int) -> str:
    """Return why no endpoint may open this connection; "" if it may."""
    hosts = stored.hosts.values()
    is_tunnel = protocol is Protocol.UDP and number in tunnel_ports(hosts)
    is_in_mesh = any(each.encryption and each.vtep == target for each in hosts)
    is_on_link = is_private(target) and target != GATEWAY[version_of(target)]
    return GUARDED if is_tunnel or is_in_mesh or is_on_link else ""


def host_at(stored: Stored, address: str) -> tuple[Network, LiveHost] | None:
    """Return the host uplink, and the host that has an address; None if no host with the uplink has it."""
    uplink = next(filter(is_host_uplink, stored.networks.values()), None)
    host = next((each for each in stored.hosts.values() if address in each.addresses), None)
    return None if uplink is None or host is None else (uplink, host)


def published_at(stored: Stored, uplink: Network, host: str, asked: Listener) -> Publication | None:
    """Return the published port that takes a host's packets for an address and port."""
    here = (each for each in stored.publications.values() if each.host in (None, host))
    listening = (each for each in here if any(asked.overlaps(at) for at in each.listeners))
    return next((each for each in listening if each.network == uplink.id), None)


def on_link(
    stored: Stored, publication: Publication, host: str, client: str, inside: tuple[str, ...]
) -> OnLink | None:
    """Return a client's connection behind the host's NAT or relay; None if the host has no link yet.

    `inside`: the addresses to which the port is forwarded.
    """
    exits = (each for each in stored.exits if (each.host, each.network) == (host, publication.network))
    versions = sorted({version_of(each) for each in inside})
    version = version_of(client) if version_of(client) in versions or not versions else versions[0]
    address = next((each.address(version) for each in exits), None)
    seen_as = client if version == version_of(client) else PROXY[version]
    return None if address is None else OnLink(seen_as, address, publication.number)
