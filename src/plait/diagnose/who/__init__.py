"""Who may reach a port? The question of `why`, for all senders and all kinds of traffic at once.

inside.py   the kinds of traffic; ports in its network, and in those that routers join with it
outside.py  clients that come by floating IPs, published ports and routed IPv6
"""

import msgspec

from plait.diagnose.border_faults import route_faults, tunnel_fault
from plait.diagnose.connection import ConnectionCheck
from plait.diagnose.foreign import read_beyond, shared_routers
from plait.diagnose.hooks import FEATURE_DIAGNOSIS
from plait.diagnose.who.inside import AllowedSender, TrafficFilter, sources
from plait.diagnose.who.outside import Clients, clients
from plait.intent.errors import counted
from plait.intent.lookup.containers import PortLookup
from plait.intent.lookup.reading import WITH_VRFS, ViewReader
from plait.intent.lookup.stored_view import Stored
from plait.intent.ports.port_status import not_ready, port_statuses
from plait.model.compose.applications import project_option
from plait.model.engines.docker import unfiltered_note
from plait.model.entities import Health, Network, Port
from plait.model.routing.routers import Router
from plait.model.security.policy import Protocol
from plait.store import keys, screened
from plait.store.api import Store
from plait.store.reads import readable


class Reachers(msgspec.Struct, frozen=True, kw_only=True):
    """All senders whose connections to `port` pass. `reason`: why none can, whatever the rules are."""

    port: Port
    stored: Stored
    sources: tuple[AllowedSender, ...] = ()
    outside: tuple[Clients, ...] = ()
    reason: str = ""
    notes: tuple[str, ...] = ()


async def who(store: Store, project: str, ref: str, only: TrafficFilter) -> list[Reachers]:
    """Return who may reach each of the ports that `ref` means. Raises NotFound, Invalid, StoreError."""
    return [await _find_senders(store, port, only) for port in await PortLookup(store, project).ports(ref)]


async def _find_senders(store: Store, port: Port, only: TrafficFilter) -> Reachers:
    reading, senders = await _read_surroundings(store, port)
    stored = reading.stored
    statuses = await port_statuses(store, list(stored.ports.values()))
    unready = {
        id: reason
        for id, other in stored.ports.items()
        if (reason := not_ready(other, stored.hosts, statuses.get(id)))
    }
    if port.id in unready:
        return Reachers(port=port, stored=stored, reason=unready[port.id])
    beyond = await read_beyond(store, stored, port)
    stored.learned += tuple(beyond.learned)
    origins = [origin for origin in beyond.origins if origin.vteps and origin.segment.enabled]
    for foreign in beyond.endpoints:
        reading.stranger(foreign.endpoint, foreign.host)
        senders.append(stored.ports[foreign.endpoint.port])
    check = ConnectionCheck(stored, unready)
    notes = [unfiltered_note(port)] if port.foreign_networks else []
    if down := sum(sender.id in unready and sender.project == port.project for sender in senders):
        command = f"plait port list{project_option(port.project)}"
        notes.append(f"{counted(down, 'port')} left out, because they are not up: see '{command}'")
    network = stored.networks.get(port.network)
    if network is not None and network.physical is not None:
        notes.append("machines on its physical network are left out, because Plait does not know them")
    if vteps := sorted({vtep for origin in origins for vtep in origin.vteps}):
        notes.append(
            f"it is shared by EVPN: other machines behind {', '.join(vteps)} count as clients outside"
        )
    notes += await _border_faults(store, stored, port)
    senders = [sender for sender in senders if sender.id not in unready]
    inside = sources(stored, check, port, senders, only)
    for feature in FEATURE_DIAGNOSIS if only.protocol in (None, Protocol.TCP) else ():
        proxies = list(filter(feature.group_of, senders))
        for site, number in await feature.sites_at(store, port) if proxies else ():
            reaching = sources(stored, check, port, proxies, TrafficFilter(Protocol.TCP, number))
            if only.number in (None, number) and any(reaching):
                visitors = "everybody" if site.clients is None else ", ".join(site.clients) or "devices"
                notes.append(f"the proxy brings the visitors of {site.name} to tcp {number}: {visitors}")
    outside = await clients(store, stored, check, port, only, foreign=origins)
    return Reachers(
        port=port, stored=stored, sources=tuple(inside), outside=tuple(outside), notes=tuple(notes)
    )


async def _border_faults(store: Store, stored: Stored, port: Port) -> list[str]:
    """Return the faults for which foreign machines may be missing, or may not reach a port now."""
    network = stored.networks.get(port.network)
    segments: list[Network | Router] = [stored.routers[id] for id in shared_routers(stored, port)]
    segments += [network] if network is not None and network.is_shared else []
    wanted = [keys.health(port.host)] if segments and port.host else []
    for health in readable(Health, await screened.read(store, wanted)) if wanted else ():
        fault = tunnel_fault(health)
        return [fault] if fault else route_faults(health, stored.hosts.get(health.host), segments)
    return []


async def _read_surroundings(store: Store, port: Port) -> tuple[ViewReader, list[Port]]:
    """Return the records around a port, and the other ports of the networks that are joined with its own."""
    reading = ViewReader(store)
    await reading.hosts()
    await reading.endpoint(port)
    joined = {port.network, *await reading.surroundings([port], WITH_VRFS)}
    await reading.endpoints(joined)
    ports = list(reading.stored.ports.values())
    # A sender's rules count members in all networks that are joined with the sender's.
    senders = {member.network: member for member in ports}.values()
    await reading.endpoints(await reading.surroundings(senders, WITH_VRFS))
    await reading.groups({group for member in ports for group in member.groups})
    return reading, [member for member in ports if member.id != port.id]
