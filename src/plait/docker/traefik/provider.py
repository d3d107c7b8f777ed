"""The agent's part for Traefik: it shares this host's labels, and answers this host's Traefik containers.

Rule 1: labels may have secrets. They leave their host only for networks in which a Traefik has asked for
them, and the socket is on the loopback interface of that Traefik's container.
Rule 2: an answer needs only the replica and the view, so it needs no store.
Rule 3: Traefik keeps its last routes when it gets no answer. So any doubt is answered without routes, and a
socket stays open while its namespace exists, also when that has left Plait's networks.
Rule 4: served labels count while a container has their alias, because a recovered store has no reports.
"""

import asyncio
import os
import socket
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import msgspec
from msgspec.structs import replace

from plait.agent.frontend import Site
from plait.agent.part import Part
from plait.frontends.engines.containers import Container, Member
from plait.frontends.engines.labels import TRAEFIK
from plait.frontends.engines.reconciler import ContainerReconciler
from plait.model.checks import Invalid
from plait.model.cluster.grants import Confinement
from plait.model.codec import encode
from plait.model.engines.traefik import (
    OLDEST,
    TraefikLabels,
    TraefikOffer,
    TraefikReport,
    Version,
    is_traefiks,
    option,
)
from plait.model.health.faults import Fault, FaultKind
from plait.model.view.records import ResolvedEndpoint
from plait.net.devices.namespaces import NoSuchNamespace, inside
from plait.net.docker import dockerd
from plait.net.http.http_server import HttpLimits, HttpRequest, HttpResponse, HttpServer
from plait.runtime.tasks import until_tick_s, wait_at_most
from plait.runtime.threads import to_its_end
from plait.store import keys, screened
from plait.store.api import MAX_COMMIT_BYTES, Delete, Put, StoreError
from plait.store.reads import reported

if TYPE_CHECKING:
    from plait.docker.traefik.routes import Dialect, Server
    from plait.docker.traefik.settings import Settings

UNROUTED = FaultKind(
    "traefik-labels", "Traefik lacks routes to container {container!r}, because {reason}", "{remedy}"
)
CONFLICT = FaultKind(
    "traefik-conflict",
    "Traefik lacks {name}, because containers define it differently ({containers})",
    "give them the same labels, or different names in these",
)
NEEDS_AGENT = FaultKind(
    "traefik-needs-agent",
    "container {container!r} gets no port for plait.traefik, because its host has no agent",
    "run it on a host with an agent",
    is_warning=True,
    is_notice=True,
)
UNSERVED = FaultKind(
    "traefik-unserved", "container {container!r} gets no routes at port {port}, because {reason}", "{remedy}"
)
TOO_OLD = FaultKind(
    "traefik-too-old",
    "container {container!r} runs a Traefik before 2.11, which one label can keep at outdated routes",
    "upgrade it",
    is_warning=True,
)
_LIMITS = HttpLimits(body_bytes=None, connections=4, connection_s=10.0)
_PAUSE_S = 0.05
"""Each request waits so long, which bounds the work that a container can cause."""
_SERVED = "served to Traefik"
"""The topic of the notes for rule 4."""
_REPORT_BYTES = MAX_COMMIT_BYTES // 2

_SOCKETS = "socket of Traefik"
"""The topic of the notes for rule 3."""
_SETTINGS = "settings of Traefik"
"""The topic of their notes. Traefik reads its file only once, so a restarted agent must not read it again."""
_NO_ROUTES = b"{}"
_LAST_POLL_S = 6.0
"""Traefik polls every 5 s by default."""
_NAMESPACES_EVERY_S = 2.0


class _Place(NamedTuple):
    """A socket's network namespace, which is new at each start of a container, and its port."""

    namespace: str
    number: int

    def __str__(self) -> str:
        return f"{self.namespace}:{self.number}"


class _Proxy(NamedTuple):
    """A running container with the label `plait.traefik`."""

    name: str
    networks: tuple[str, ...]
    version: Version | None


@dataclass
class _Listener:
    """`namespace`: as the agent sees it. `has_no_routes`: the last answer had none."""

    server: asyncio.Server
    namespace: Path
    settings: "Settings | None" = None
    has_no_routes: asyncio.Event = field(default_factory=asyncio.Event)


class TraefikProvider(Part):
    """It does nothing on a host whose containers have no labels for Traefik."""

    def __init__(self, site: Site, reconciler: ContainerReconciler) -> None:
        self._site = site
        self._records = site.own.records
        self._faults = site.engine.faults
        self._reconciler = reconciler
        self._listening: dict[_Place, _Listener] = {}
        self._has_orphans = asyncio.Event()
        """A socket is open only for rule 3. No record changes when its container ends."""
        self._is_used = True
        site.engine.on_dirty(self._confinements_changed, "confinement")

    async def run(self) -> None:
        """Run until cancelled."""
        self._records.watchers.append(self._records_changed)
        self._records_changed(())
        try:
            while await self._has_orphans.wait():
                await asyncio.sleep(until_tick_s(_NAMESPACES_EVERY_S))
                self._reconciler.queue.add("", self._listen)
        finally:
            self._records.watchers.remove(self._records_changed)
            await self._close_all()

    async def _close_all(self) -> None:
        """Plait may be removed right after an undo, so a Traefik that has left it gets a last answer."""
        try:
            orphans = [self._listening[place] for place in self._listening.keys() - self._proxies().keys()]
            await asyncio.gather(*(wait_at_most(one.has_no_routes, _LAST_POLL_S) for one in orphans))
        finally:
            self._close(set(self._listening))

    def _confinements_changed(self, _: object) -> None:
        if self._is_used:
            self._reconciler.queue.add("", self._share)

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

    def _proxies(self) -> dict[_Place, _Proxy]:
        proxies = {}
        for container, member in self._members():
            ports = list(
                filter(None, (self._records.port(endpoint.port) for endpoint in container.endpoints))
            )
            if member.settings.traefik_port and ports and ports[0].namespace:
                proxy = _Proxy(member.name, tuple(port.network for port in ports), member.traefik_version)
                proxies[_Place(ports[0].namespace, member.settings.traefik_port)] = proxy
        return proxies

    def _offers(self, requests: Collection[TraefikReport]) -> dict[TraefikOffer, str]:
        """Return this host's labels that these reports ask for, each with a container that has them."""
        wanted = {network for request in requests for network in request.networks}
        offers = {}
        for container, member in self._members():
            if (labels := member.traefik) is None:
                continue
            chosen = option(dict(labels.labels), "docker.network") or ""
            named = [at for at in container.endpoints if at.engine_name == chosen]
            networks = sorted(at.network for at in named or container.endpoints if at.network in wanted)
            if not networks or chosen in container.foreign_networks:
                continue
            offer = TraefikOffer(labels.alias, tuple(networks), labels)
            asking = (request for request in requests if not set(networks).isdisjoint(request.networks))
            names = sorted({name for request in asking for name in request.tested})
            if names and member.other_labels is not None:
                others = dict(member.other_labels)
                tested = tuple((name, others.get(name, "")) for name in names)
                offer = replace(offer, tested=tested, container=member.id[:12])
            offers[offer] = member.name
        return dict(
            sorted(offers.items(), key=lambda item: (item[0].alias, item[0].networks, item[0].container))
        )

    # -- the store

    def _reports(self) -> dict[str, TraefikReport]:
        reports = {}
        for rest, value in sorted(self._records.values(keys.HOST_REPORTS).items()):
            host = rest.partition("/")[0]
            if keys.HOST_REPORTS + rest == keys.traefik(host):
                reports[host] = self._believed(host, value)
        return reports

    def _believed(self, host: str, report: bytes) -> TraefikReport:
        view, key = self._site.engine.view, keys.traefik(host)
        confinement = None if host == view.host else view.get(Confinement, host)
        return reported(TraefikReport, key, screened.believed(key, report, confinement)) or TraefikReport()

    async def _share(self, _: str) -> bool:
        """Make the host's stored report equal to its containers' labels. Raises StoreError."""
        if not self._site.has_agent:
            return True
        host, replica, reports = self._site.config.host, self._site.own.replica, self._reports()
        stored = reports.pop(host, TraefikReport())
        self._is_used = stored != TraefikReport() or any(self._members())
        replica.keep("traefik", [keys.HOST_REPORTS] if self._is_used else ())
        # A request outlasts its container, so that a new Traefik has all routes without the store.
        asked = {network for network in stored.networks if replica.has(keys.network.folder(network))}
        asked.update(*(proxy.networks for proxy in self._proxies().values()))
        tested = set(stored.tested if asked else ())
        tested.update(*(_tested(one.settings) for one in self._listening.values() if one.settings))
        request = TraefikReport(networks=tuple(sorted(asked)), tested=tuple(sorted(tested)) if asked else ())
        offers, faults = _checked(self._offers([request, *reports.values()]))
        report, key = replace(request, offers=tuple(offers)), keys.traefik(host)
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
        proxies, faults = self._proxies(), []
        for name in self._records.notes(_SERVED, object).keys() - {proxy.name for proxy in proxies.values()}:
            self._records.note(_SERVED, name, None)
        orphans = {
            *self._records.notes(_SOCKETS, list[_Place]).get("all", ()),
            *self._listening,
        } - proxies.keys()
        self._close(
            [
                place
                for place in orphans & self._listening.keys()
                if not self._listening[place].namespace.exists()
            ]
        )
        for place in orphans - self._listening.keys():
            if _path_of(place).exists():
                with suppress(OSError, NoSuchNamespace):
                    await self._open(place)
        for place in sorted(proxies.keys() - self._listening.keys()):
            fault = partial(UNSERVED, container=proxies[place].name, port=place.number)
            if not self._site.has_agent:
                faults.append(NEEDS_AGENT(container=proxies[place].name))
                continue
            try:
                await self._open(place)
            except NoSuchNamespace as error:
                faults.append(fault(reason=error, remedy="restart it"))
            except OSError as error:
                reason = f"it can't be opened ({os.strerror(error.errno or 0)})"
                faults.append(fault(reason=reason, remedy=f"name a free port in {TRAEFIK}"))
        self._records.note(_SOCKETS, "all", sorted(self._listening) or None)
        for name in self._records.notes(_SETTINGS, object).keys() - map(str, (*proxies, *self._listening)):
            self._records.note(_SETTINGS, name, None)
        if orphans.isdisjoint(self._listening):
            self._has_orphans.clear()
        else:
            self._has_orphans.set()
        self._faults.set("Traefik's sockets", *faults)
        return not faults or not self._site.has_agent

    async def _open(self, place: _Place) -> None:
        namespace = await to_its_end(partial(_path_of, place))
        create = partial(socket.create_server, ("127.0.0.1", place.number))
        opened = await to_its_end(partial(inside, namespace, create))
        serve = HttpServer(partial(self._respond, place), _LIMITS).serve
        self._listening[place] = _Listener(await asyncio.start_server(serve, sock=opened), namespace)

    def _close(self, places: Iterable[_Place]) -> None:
        for place in places:
            self._listening.pop(place).server.close()
            self._faults.clear(f"routes at {place}")

    async def _respond(self, place: _Place, request: HttpRequest) -> HttpResponse:
        await asyncio.sleep(_PAUSE_S)
        if request.method not in (b"GET", b"HEAD"):
            return HttpResponse(405, b"routes can only be read")
        if (listener := self._listening.get(place)) is None:
            return HttpResponse(503, b"the agent is stopping")
        document, faults = _NO_ROUTES, list[Fault]()
        if proxy := self._proxies().get(place):
            try:
                document, faults = self._routes(proxy, await self._settings(place, listener))
            except Invalid as error:
                subject = UNSERVED.text.format(container=proxy.name, port=place.number, reason="")
                faults = [UNSERVED.quoting(error, after=subject)]
        if document == _NO_ROUTES:
            listener.has_no_routes.set()
        else:
            listener.has_no_routes.clear()
        if place in self._listening:
            self._faults.set(f"routes at {place}", *faults)
        return HttpResponse(200, document, "application/json")

    async def _settings(self, place: _Place, listener: _Listener) -> "Settings":
        """Return a Traefik's settings, which last as long as its process. Raises Invalid."""
        from plait.docker.traefik import settings

        known = listener.settings or self._records.notes(_SETTINGS, settings.Settings).get(str(place))
        if known is None or not os.path.exists(known.process):
            known = await to_its_end(lambda: settings.read(_path_of(place)))
            self._records.note(_SETTINGS, str(place), known)
        if known != listener.settings:
            listener.settings = known
            self._reconciler.queue.add("", self._share)
        return known

    def _routes(self, proxy: _Proxy, settings: "Settings") -> tuple[bytes, list[Fault]]:
        """Return a Traefik's configuration, and the faults that only its host can know."""
        from plait.docker.traefik.routes import Dialect
        from plait.docker.traefik.selection import select

        chosen = select(self._offers_for(proxy, settings), self._endpoints(proxy), settings.constraints)
        self._records.note(_SERVED, proxy.name, chosen.offers)
        version = max(proxy.version or OLDEST, settings.least_version or OLDEST)
        document, refused = _configuration(tuple(chosen.servers), Dialect(version, settings.default_rule))
        faults = [*refused, *(_unrouted(one.labels.name, error) for one, error in chosen.undecided.items())]
        if proxy.version is not None and proxy.version < OLDEST:
            faults.append(TOO_OLD(container=proxy.name))
        return document, list(dict.fromkeys(faults))

    def _endpoints(self, proxy: _Proxy) -> Iterator[tuple[str, ResolvedEndpoint]]:
        view = self._site.engine.view
        for network in proxy.networks:
            ids = {*view.members("ports of network", network), *view.members("endpoints", network)}
            for endpoint in filter(None, map(view.endpoint, sorted(ids))):
                yield endpoint.host or self._site.config.host, endpoint

    def _offers_for(self, proxy: _Proxy, settings: "Settings") -> list[tuple[str, TraefikOffer]]:
        here = self._site.config.host
        offers = [(host, offer) for host, report in self._reports().items() for offer in report.offers]
        known = set(offers)
        for host, served in self._records.notes(_SERVED, list[tuple[str, TraefikOffer]]).get(proxy.name, ()):
            if (host, served) not in known:
                remembered = self._believed(host, encode(TraefikReport(offers=(served,))))
                offers += ((host, offer) for offer in remembered.offers)
        offers = [(host, offer) for host, offer in offers if host != here]
        request = TraefikReport(networks=proxy.networks, tested=_tested(settings))
        return offers + [(here, offer) for offer in self._offers([request])]


def _path_of(place: _Place) -> Path:
    """Return a container's namespace, whose path is one of dockerd's mounts."""
    return (dockerd.of_host() or dockerd.ABSENT).path_of(place.namespace)


def _tested(settings: "Settings") -> tuple[str, ...]:
    return tuple(name for name in settings.constraints.names if not is_traefiks(name))


def _unrouted(container: str, error: Invalid) -> Fault:
    return UNROUTED.quoting(error, after=UNROUTED.text.format(container=container, reason=""))


@lru_cache(maxsize=4)
def _configuration(servers: "tuple[Server, ...]", dialect: "Dialect") -> tuple[bytes, tuple[Fault, ...]]:
    from plait.docker.traefik import routes  # Only the hosts that need these modules import them.

    document, conflicts = routes.configuration(servers, dialect)
    faults = [CONFLICT(name=name, containers=", ".join(of)) for name, of in conflicts.items()]
    for labels in dict.fromkeys(server.labels for server in servers):
        if not _refusals(labels):  # Its own host reports these.
            faults += (_unrouted(labels.name, error) for error in routes.refusals(labels, dialect))
    return document, tuple(faults)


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
        kept[offer] = offers[offer]
        faults += (_unrouted(offers[offer], error) for error in _refusals(offer.labels))
    return kept, faults
