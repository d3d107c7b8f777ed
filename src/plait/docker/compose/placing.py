"""The application that a move stores, from the stored one and the project's files. Pure."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from msgspec.structs import replace

from plait.docker.compose import grants
from plait.docker.compose.client import Config, Service
from plait.docker.compose.request import Choice
from plait.frontends.engines import labels
from plait.model.compose.applications import Application, ApplicationService, Mode
from plait.model.compose.volume_files import VolumeFacts


@dataclass(frozen=True, slots=True, kw_only=True)
class Placement:
    """A move on `host`. It is a function of the stored application, which other hosts change meanwhile.

    `networks`: the names in Plait by those in Docker. `runs_on`: by service, the other hosts that run it.
    `present`: the services that have containers here. `in_folder`: those that the override file names; None
    without that file.
    """

    config: Config
    host: str
    choice: Choice
    named: frozenset[str]
    networks: Mapping[str, str]
    runs_on: Mapping[str, Collection[str]]
    present: frozenset[str]
    in_folder: Collection[str] | None
    volumes: VolumeFacts
    retired: frozenset[str] = frozenset()
    """The services whose containers are here only to hold their volumes."""

    def __call__(self, stored: Application) -> Application:
        known = stored.with_services(
            (*stored.services, *(self._described(stored, name) for name in self._all))
        )
        # A forgotten file must not end the guard of a service that still has its container here.
        orphans = stored.services_of(self.host) & self.present - self._all
        chosen = self._chosen(stored, known)
        is_default = self.host in stored.default_hosts and self.choice is not Choice.EXACTLY
        here = self._all if chosen is None else chosen & self._all
        placed = known.with_host(self.host, here | orphans, is_default=is_default or chosen is None)
        # A site waits for a service whose grant names it, unless that service has left the files.
        ended = [
            service for service in placed.services if not service.hosts and service.name not in self._all
        ]
        placed = placed.with_services(
            (*placed.services, *(replace(service, grant=None) for service in ended))
        )
        return self.volumes.apply(placed)

    @property
    def _all(self) -> set[str]:
        return set(self.config.services)

    def _chosen(self, stored: Application, known: Application) -> set[str] | None:
        """Return this host's services; None for all, also for future ones."""
        refused = {service.name for service in known.services if service.is_refused_on(self.host)}
        # A host whose last service has left its data there must not take that back by its old override file.
        had_data = {copy.service for copy in stored.data_copies if copy.host == self.host}
        is_known = self.host in stored.hosts or bool(had_data & refused)
        before = known.services_of(self.host) if is_known else {*self.present} - refused - self.retired
        match self.choice:
            case Choice.ALL:
                return None
            case Choice.EXACTLY:
                return {*self.named}
            case Choice.ADD:
                return before | self.named
            case Choice.REMOVE:
                return before - self.named
            case Choice.AS_BEFORE:
                is_unsplit = self.in_folder is not None and not self.in_folder and not refused
                if is_known and not is_unsplit:
                    return before
                return set(self.in_folder) if self.in_folder else None

    def _described(self, stored: Application, name: str) -> ApplicationService:
        """Return a service as the files have it. A new one belongs where it runs."""
        service = self.config.services[name]
        networks = self._networks(service, *service.pre_start)
        hosts = self.runs_on.get(name) or (() if name in self.named else stored.default_hosts)
        return replace(
            stored.service_named(name) or ApplicationService(name=name).at(hosts),
            mode=mode_of(self.config, name, has_port=bool(self._networks(service))),
            networks=networks,
            groups=labels.read_groups(service.labels) if networks else (),
            grant=grants.of_service(self.config, name) if networks else None,
        )

    def _networks(self, *users: Service) -> tuple[str, ...]:
        docker_names = {self.config.networks[key].name for user in users for key in user.networks}
        return tuple(sorted(filter(None, map(self.networks.get, docker_names))))


def mode_of(config: Config, name: str, *, has_port: bool) -> Mode:
    """A service may be meant as a job, too. So a server is one that restarts, or that has clients."""
    service = config.services[name]
    if not service.has_containers:
        is_optional = service.provider is not None or service.profiles or config.is_portable(name)
        return Mode.OPTIONAL if is_optional else Mode.JOB
    awaited = {
        each.depends_on[name].get("condition") for each in config.services.values() if name in each.depends_on
    }
    if service.profiles or 0 in (service.scale, service.deploy.get("replicas")):
        return Mode.OPTIONAL
    has_clients = awaited or service.ports or service.healthcheck
    is_server = service.restart in ("always", "unless-stopped") or (has_clients and service.restart != "no")
    if "service_completed_successfully" in awaited or not is_server:
        return Mode.JOB
    return Mode.SERVER if has_port else Mode.UNSEEN
