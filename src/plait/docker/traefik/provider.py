"""The agent's part for Traefik: it shares this host's labels, and answers this host's Traefik containers.

Rule 1: labels may have secrets. They leave their host only for networks in which a Traefik has asked for
them, and the socket is on the loopback interface of that Traefik's container.
Rule 2: an answer needs only the replica and the view, so it needs no store.
Rule 3: a host's labels lead only to that host's endpoints.
Rule 4: served labels count while a container has their alias, because a recovered store has no reports.
"""

import asyncio
import os
import socket
from collections.abc import Collection, Iterator
from functools import lru_cache, partial
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from plait.agent.frontend import Site
from plait.agent.part import Part
from plait.frontends.engines.containers import Container, Member
from plait.frontends.engines.labels import TRAEFIK
from plait.frontends.engines.reconciler import ContainerReconciler
from plait.model.checks import Invalid
from plait.model.codec import encode
from plait.model.faults import Fault, FaultKind
from plait.model.grants import Confinement
from plait.model.host_uplink import version_of
from plait.model.traefik import TraefikLabels, TraefikOffer, TraefikReport, option
from plait.net import dockerd
from plait.net.http_server import HttpLimits, HttpRequest, HttpResponse, HttpServer
from plait.net.namespaces import NoSuchNamespace, inside
from plait.net.threads import to_its_end
from plait.store import keys
from plait.store.api import MAX_COMMIT_BYTES, Delete, Put, StoreError

if TYPE_CHECKING:
    from plait.docker.traefik.routes import Configuration

UNROUTED = FaultKind(
    "traefik-labels", "Traefik lacks routes to container {container!r}, because {reason}", "{remedy}"
)
CONFLICT = FaultKind(
    "traefik-conflict",
    "Traefik lacks {name}, because containers define it differently ({containers})",
    "give them the same labels, or different names in these",
)
UNSERVED = FaultKind(
    "traefik-unserved", "container {container!r} gets no routes at port {port}, because {reason}", "{remedy}"
)
_LIMITS = HttpLimits(body_bytes=None, connections=4, connection_s=10.0)
_PAUSE_S = 0.05
"""Each request waits so long, which bounds the work that a container can cause."""
_SERVED = "served to Traefik"
"""The topic of the notes for rule 4."""
_REPORT_BYTES = MAX_COMMIT_BYTES // 2

_Server = tuple[TraefikLabels, str, str]
"""The fields of `routes.Server`. That module is imported only on hosts that need it."""


class _Proxy(NamedTuple):
    """A running container with the label `plait.traefik`. Its `ports` (ids) are new at each start."""

    name: str
    number: int
    namespace: str
    networks: tuple[str, ...]
    ports: tuple[str, ...]


class TraefikProvider(Part):
    """It does nothing on a host whose containers have no labels for Traefik."""

    def __init__(self, site: Site, reconciler: ContainerReconciler) -> None:
        self._site = site
        self._records = site.own.records
        self._faults = site.engine.faults
        self._reconciler = reconciler
        self._listening: dict[_Proxy, asyncio.Server] = {}
        self._is_used = True
        self._records.watchers.append(self._records_changed)

    async def run(self) -> None:
        """Run until cancelled."""
        self._records_changed(())
        try:
            await asyncio.Event().wait()
        finally:
            self._close(set(self._listening))

    def _records_changed(self, changed: Collection[str]) -> None:
        """A container's record is a note, whose change names no key."""
        if changed and not any(key.startswith(keys.HOST_REPORTS) for key in changed):
            return
        if self._is_used or any(self._members()):
            self._reconciler.queue.add("", self._listen)
            self._reconciler.queue.add("", self._share)

    # -- this host's containers

    def _members(self) -> Iterator[tuple[Container, Member]]:
        for container in self._reconciler.containers.values():
            for member in container.members:
                if member.readiness is not None and (member.traefik or member.settings.traefik_port):
                    yield container, member

    def _proxies(self) -> Iterator[_Proxy]:
        for container, member in self._members():
            ports = list(
                filter(None, (self._records.port(endpoint.port) for endpoint in container.endpoints))
            )
            if member.settings.traefik_port and ports and ports[0].namespace:
                networks, ids = tuple(port.network for port in ports), tuple(port.id for port in ports)
                yield _Proxy(member.name, member.settings.traefik_port, ports[0].namespace, networks, ids)

    def _offers(self, wanted: Collection[str]) -> dict[TraefikOffer, str]:
        """Return this host's labels in these networks, each with a container that has them."""
        offers = {}
        for container, member in self._members():
            if (labels := member.traefik) is None:
                continue
            chosen = option(dict(labels.labels), "docker.network") or ""
            named = [at for at in container.endpoints if at.engine_name == chosen]
            networks = sorted(at.network for at in named or container.endpoints if at.network in wanted)
            if networks and chosen not in container.foreign_networks:
                offers[TraefikOffer(labels.alias, tuple(networks), labels)] = member.name
        return dict(sorted(offers.items(), key=lambda item: (item[0].alias, item[0].networks)))

    # -- the store

    def _reports(self) -> dict[str, TraefikReport]:
        hosts = sorted({key.partition("/")[0] for key in self._records.values(keys.HOST_REPORTS)})
        reports = {host: self._records.find(TraefikReport, keys.traefik(host)) for host in hosts}
        return {host: report for host, report in reports.items() if report is not None}

    async def _share(self, _: str) -> bool:
        """Make the host's stored report equal to its containers' labels. Raises StoreError."""
        host, replica, reports = self._site.config.host, self._site.own.replica, self._reports()
        stored = reports.pop(host, TraefikReport())
        self._is_used = stored != TraefikReport() or any(self._members())
        replica.keep("traefik", [keys.HOST_REPORTS] if self._is_used else ())
        # A request outlasts its container, so that a new Traefik has all routes without the store.
        asked = {network for network in stored.networks if replica.has(keys.network.folder(network))}
        asked.update(*(proxy.networks for proxy in self._proxies()))
        offers, faults = _checked(self._offers(asked.union(*(other.networks for other in reports.values()))))
        report, key = TraefikReport(networks=tuple(sorted(asked)), offers=tuple(offers)), keys.traefik(host)
        try:
            if report != stored and replica.has(keys.HOST_REPORTS):
                await replica.commit([], [Put(key, encode(report)) if asked or offers else Delete(key)])
        except StoreError:
            elsewhere = {network for other in reports.values() for network in other.networks}
            faults += (
                UNROUTED(container=name, reason="its new labels wait for the store", remedy="start a manager")
                for offer, name in offers.items()
                if offer not in stored.offers and elsewhere.intersection(offer.networks)
            )
            raise
        finally:
            self._faults.set("Traefik's labels", *faults)
        return True

    # -- Traefik

    async def _listen(self, _: str) -> bool:
        """Keep a socket in each Traefik's container."""
        wanted, faults = set(self._proxies()), []
        self._close(self._listening.keys() - wanted)
        for name in self._records.notes(_SERVED, object).keys() - {proxy.name for proxy in wanted}:
            self._records.note(_SERVED, name, None)
        for proxy in sorted(wanted - self._listening.keys()):
            fault = partial(UNSERVED, container=proxy.name, port=proxy.number)
            if self._site.ask_docker is not None:
                faults.append(fault(reason="its host has no agent", remedy="run it on another host"))
                continue
            try:
                opened = await to_its_end(partial(_open, proxy))
                server = HttpServer(partial(self._respond, proxy), _LIMITS)
                self._listening[proxy] = await asyncio.start_server(server.serve, sock=opened)
            except NoSuchNamespace as error:
                faults.append(fault(reason=error, remedy="restart it"))
            except OSError as error:
                reason = f"it can't be opened ({os.strerror(error.errno or 0)})"
                faults.append(fault(reason=reason, remedy=f"name a free port in {TRAEFIK}"))
        self._faults.set("Traefik's sockets", *faults)
        return not faults

    def _close(self, proxies: Collection[_Proxy]) -> None:
        for proxy in proxies:
            self._listening.pop(proxy).close()
            self._faults.clear(f"routes of {proxy.name}")

    async def _respond(self, proxy: _Proxy, request: HttpRequest) -> HttpResponse:
        await asyncio.sleep(_PAUSE_S)
        if request.method not in (b"GET", b"HEAD"):
            return HttpResponse(405, b"routes can only be read")
        if proxy not in self._listening:
            return HttpResponse(503, b"the container's networks have changed")
        document, conflicts = _configuration(self._servers(proxy))
        faults = (CONFLICT(name=name, containers=", ".join(of)) for name, of in conflicts.items())
        self._faults.set(f"routes of {proxy.name}", *faults)
        return HttpResponse(200, document, "application/json")

    def _servers(self, proxy: _Proxy) -> tuple[_Server, ...]:
        """Return the ready containers that share a network with a Traefik."""
        view, here = self._site.engine.view, self._site.config.host
        addresses: dict[tuple[str, str, str], list[str]] = {}
        for network in proxy.networks:
            ids = {*view.members("ports of network", network), *view.members("endpoints", network)}
            for endpoint in filter(None, map(view.endpoint, sorted(ids))):
                for name in endpoint.names if endpoint.ips else ():
                    address = min(endpoint.ips, key=version_of)
                    addresses.setdefault((endpoint.host or here, network, name), []).append(address)
        offers = [(host, offer) for host, report in self._reports().items() for offer in report.offers]
        offers += self._records.notes(_SERVED, list[tuple[str, TraefikOffer]]).get(proxy.name, ())
        offers = [(host, offer) for host, offer in offers if host != here]
        # A confined host's labels are granted by the alias that is their digest.
        confined = view.ids(Confinement)
        offers = [
            (host, one) for host, one in offers if host not in confined or one.alias == one.labels.alias
        ]
        offers += ((here, offer) for offer in self._offers(proxy.networks))
        served = {}
        for host, offer in offers:
            shared = filter(None, (addresses.get((host, id, offer.alias)) for id in offer.networks))
            if first := next(shared, None):
                served[host, offer] = first
        self._records.note(_SERVED, proxy.name, list(served))
        return tuple((offer.labels, at, host) for (host, offer), ready in served.items() for at in ready)


def _open(proxy: _Proxy) -> socket.socket:
    """Listen in a container's namespace, whose path is one of dockerd's mounts. Blocks; raises OSError."""
    namespace = (dockerd.of_host() or dockerd.ABSENT).path_of(proxy.namespace)
    return inside(namespace, partial(socket.create_server, ("127.0.0.1", proxy.number)))


@lru_cache(maxsize=4)
def _configuration(servers: tuple[_Server, ...]) -> "Configuration":
    from plait.docker.traefik import routes

    return routes.configuration(map(routes.Server._make, servers))


@lru_cache(maxsize=1024)
def _refusals(labels: TraefikLabels) -> list[Invalid]:
    from plait.docker.traefik import routes

    return routes.refusals(labels)


def _checked(offers: dict[TraefikOffer, str]) -> tuple[dict[TraefikOffer, str], list[Fault]]:
    """Return the offers that fit into a report, the smallest first, and the faults of all."""
    sizes = {offer: len(msgspec.json.encode(offer)) for offer in offers}
    kept, faults, left_bytes = {}, [], _REPORT_BYTES
    for offer in sorted(offers, key=sizes.__getitem__):
        if (left_bytes := left_bytes - sizes[offer]) < 0:
            reason = f"this host's labels have more than {_REPORT_BYTES:,} bytes"
            remedy = "move long options to Traefik's file provider"
            faults.append(UNROUTED(container=offers[offer], reason=reason, remedy=remedy))
            continue
        kept[offer], subject = offers[offer], UNROUTED.text.format(container=offers[offer], reason="")
        faults += (UNROUTED.quoting(error, after=subject) for error in _refusals(offer.labels))
    return kept, faults
