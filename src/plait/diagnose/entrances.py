"""The address and port at which a client outside reaches a port or service that a question names."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from plait.intent.cluster.host_states import HostState, host_states
from plait.intent.errors import IntentError, NotFound
from plait.intent.lookup import names
from plait.intent.lookup.outside import find_host_uplink
from plait.model.entities import Port
from plait.model.external import FloatingAddress, Publication
from plait.model.host_uplink import version_of
from plait.model.policy import Protocol
from plait.model.services import Service
from plait.store import keys
from plait.store.api import Store
from plait.store.reads import readable


class Entrance(NamedTuple):
    """The destination of a client outside; `number` is 0 for a protocol without ports."""

    address: str
    protocol: Protocol
    number: int


async def entrance_of(store: Store, project: str, name: str, *, version: int, asked: Entrance) -> Entrance:
    """Return the published port that fits the `asked` protocol and number, or else an address of the port.

    A question without a number takes the first published port. Raises NotFound, IntentError, StoreError.
    """
    target = await _target(store, project, name)
    of_floating, of_published = await store.snapshots([keys.FLOATING, keys.PUBLICATIONS])
    floating = {each.id: each for each in readable(FloatingAddress, of_floating.items)}
    published = [
        each for each in readable(Publication, of_published.items) if target.id in (each.port, each.service)
    ]
    own = [each.address for each in floating.values() if each.port == target.id]
    own = [each for each in own if version_of(each) == version]
    hosts, uplink = await host_states(store), await find_host_uplink(store)
    for each in _fitting(published, asked) if asked.number or not own else ():
        if each.floating in floating:
            addresses = [floating[each.floating].address]
        else:
            addresses = list(_addresses(each, hosts, is_own=uplink is not None and each.network == uplink.id))
        for address in (address for address in addresses if version_of(address) == version):
            return Entrance(address, each.protocol, each.public_number)
    if isinstance(target, Port) and (direct := [*own, *(a for a in target.ips if version_of(a) == version)]):
        return asked._replace(address=direct[0])
    at = f" at {asked.number}/{asked.protocol}" if asked.number else ""
    raise IntentError(
        f"{target.kind} {name!r} is not published{at} on an IPv{version} address of a living host",
        "'plait published list' shows the published ports, and 'plait publish' adds one",
    )


async def _target(store: Store, project: str, name: str) -> Port | Service:
    try:
        return (await names.resolve(store, Port, project, name))[0]
    except NotFound as no_port:
        try:
            return (await names.resolve(store, Service, project, name))[0]
        except NotFound:
            raise no_port from None


def _fitting(published: Sequence[Publication], asked: Entrance) -> list[Publication]:
    """Return those with the number outside, then those with that number inside."""
    if not asked.number:
        return sorted(published, key=lambda each: each.public_number)
    alike = [each for each in published if each.protocol is asked.protocol]
    return [
        *(each for each in alike if each.public_number == asked.number),
        *(each for each in alike if each.target_port == asked.number),
    ]


def _addresses(publication: Publication, hosts: Sequence[HostState], *, is_own: bool) -> Iterator[str]:
    """Yield the addresses of the hosts that publish a port. `is_own`: by the host uplink."""
    for host in hosts:
        if host.live is None or publication.host not in (None, host.host.name):
            continue
        if is_own:
            for address in host.live.addresses:
                listener = publication.listeners[0]._replace(address=address)
                if any(listener.overlaps(each) for each in publication.listeners):
                    yield address
        else:
            exits = (each for each in host.exits if each.network == publication.network)
            yield from (fixed.address for each in exits for fixed in each.addresses)
