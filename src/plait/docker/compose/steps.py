"""The steps of a move, and the sequences of them that all planners use. Pure.

A step's text is the line that the command prints. Each function yields only the steps that change something.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

from msgspec.structs import replace

from plait.agent.options.services import ImageLabels
from plait.docker.adoption.plan import Step as NetworkStep
from plait.docker.compose.departure import Departure
from plait.docker.compose.facts import Project, is_retired, running, services_of
from plait.docker.compose.folder import LINK, Texts
from plait.docker.compose.handover import Handover
from plait.docker.compose.override import images_file
from plait.docker.compose.placing import Placement
from plait.docker.compose.request import Request
from plait.docker.compose.switches import Switch
from plait.frontends.engines.labels import gives_rights
from plait.model.checks import Invalid
from plait.model.compose.applications import Application, DataMount, Machine
from plait.model.compose.service_data import ServiceData
from plait.model.engines.docker import (
    OVERRIDE_FILE,
    MovedProject,
)
from plait.net.docker.containers import Container


@dataclass(frozen=True, slots=True)
class FetchImages:
    """Compose pulls or builds them as its `up` does, under an `override` file that changes no container."""

    services: Sequence[str]
    override: str

    def __str__(self) -> str:
        return f"get the images of {', '.join(self.services)}"


@dataclass(frozen=True, slots=True)
class SwapNetwork:
    """The agent adopts, joins, creates, changes or restores a network."""

    swap: NetworkStep

    def __str__(self) -> str:
        return f"{self.swap.action} network {self.swap.name}"


@dataclass(frozen=True, slots=True)
class RemoveNetworks:
    """Compose creates them again, with the other driver."""

    names: Sequence[str]

    def __str__(self) -> str:
        return f"replace the networks {', '.join(self.names)}"


@dataclass(frozen=True, slots=True)
class Place:
    """Store this host's services in the application."""

    placement: Placement
    services: Sequence[str]

    def __str__(self) -> str:
        return f"place {', '.join(self.services) or 'no service'} on {self.placement.host}"


@dataclass(frozen=True, slots=True)
class TakeData:
    handover: Handover

    def __str__(self) -> str:
        if self.handover.is_separate:
            return f"begin a separate copy of {self.handover.service} beside {self.handover.former}"
        return f"take over the data of {self.handover.service} from {self.handover.former}"


@dataclass(frozen=True, slots=True)
class RecordData:
    """Store the size and the date of the files that stopped services leave here."""

    departures: Sequence[Departure]

    def __str__(self) -> str:
        return f"record the data of {', '.join(departure.service for departure in self.departures)}"


@dataclass(frozen=True, slots=True)
class RecordMounts:
    """Store that this machine has the data of a job, or of a service's hooks."""

    service: str
    machine: Machine
    mounts: Sequence[DataMount]
    is_job: bool

    def __str__(self) -> str:
        return f"record the mounts of {self.service}"

    def record(self, data: ServiceData) -> ServiceData:
        known = [] if self.is_job else data.mounts_on(self.machine)
        of_containers = (mount for mount in known if not mount.is_of_hook)
        return data.with_passing(self.machine, [*of_containers, *self.mounts])


@dataclass(frozen=True, slots=True)
class CompareCopies:
    """A service may write while it stops, so its new sources are compared again afterwards."""

    switches: Sequence[Switch]

    def __str__(self) -> str:
        return f"compare {', '.join(f'{s.new.location} with {s.former.location}' for s in self.switches)}"

    def check(self, project: Project) -> None:
        """Raises Invalid."""
        for switch in (switch for switch in self.switches if not switch.is_copied(project)):
            raise Invalid(
                f"service {switch.service!r} is stopped, but {switch.former.location} has changed meanwhile",
                f"set {switch.new.location} aside, copy the data again, and repeat this command",
            )


@dataclass(frozen=True, slots=True)
class Leave:
    application: str
    host: str

    def __str__(self) -> str:
        return f"take this host out of application {self.application}"


@dataclass(frozen=True, slots=True)
class Guard:
    """Tell the agent whether to refuse the services of other hosts, even on a bridge, and their labels."""

    moved: MovedProject

    def __str__(self) -> str:
        return f"{'guard' if self.moved.placed_in else 'release'} project {self.moved.project}"


@dataclass(frozen=True, slots=True)
class NoteLabels:
    """Tell the agent only the labels of the files, ahead of the `Guard`."""

    moved: MovedProject

    def __str__(self) -> str:
        return f"note the labels of project {self.moved.project}"


@dataclass(frozen=True, slots=True)
class KeepUsersText:
    """The user has written an override file through Plait's link."""

    def __str__(self) -> str:
        return f"move your text from {OVERRIDE_FILE} to {LINK}"


@dataclass(frozen=True, slots=True)
class BackUp:
    """The user has edited Plait's override file."""

    name: str

    def __str__(self) -> str:
        return f"copy {OVERRIDE_FILE} with your edits to {self.name}"


@dataclass(frozen=True, slots=True)
class WriteFiles:
    texts: Texts
    verb: Literal["write", "reset", "remove", "begin", "finish"] = "write"

    def __str__(self) -> str:
        return f"{self.verb} {OVERRIDE_FILE}"


@dataclass(frozen=True, slots=True)
class Stop:
    services: Sequence[str]

    def __str__(self) -> str:
        return f"stop {', '.join(self.services)}"


@dataclass(frozen=True, slots=True)
class Remove:
    """Remove stopped containers, but not their volumes."""

    containers: Sequence[Container]

    def __str__(self) -> str:
        return f"remove {', '.join(container.name for container in self.containers)}"


@dataclass(frozen=True, slots=True)
class RemoveOrphans:
    """Stop and remove containers that Compose can't name, but not their volumes."""

    containers: Sequence[Container]

    def __str__(self) -> str:
        return f"remove the orphans {', '.join(container.name for container in self.containers)}"


@dataclass(frozen=True, slots=True)
class SetRestart:
    container: Container
    policy: str

    def __str__(self) -> str:
        return f"set the restart policy of {self.container.name} to {self.policy!r}"


@dataclass(frozen=True, slots=True)
class Recreate:
    """Compose gives the new containers the anonymous volumes, which `down` would lose."""

    services: Sequence[str]
    scales: Mapping[str, int]

    def __str__(self) -> str:
        return f"recreate {', '.join(self.services)}"


@dataclass(frozen=True, slots=True)
class Start:
    """`docker compose up`. If it `deploys`, Compose recreates the containers whose settings have changed."""

    services: Sequence[str]
    scales: Mapping[str, int]
    deploys: bool
    with_dependencies: bool

    def __str__(self) -> str:
        return f"start {', '.join(self.services)}"


@dataclass(frozen=True, slots=True)
class Unschedule:
    """Docker keeps a schedule until it is removed, whatever the files say."""

    jobs: Sequence[str]

    def __str__(self) -> str:
        return f"unschedule {', '.join(self.jobs)}"


@dataclass(frozen=True, slots=True)
class Schedule:
    """Compose registers jobs only by `up`, so that command names `services`, which it does not change."""

    jobs: Sequence[str]
    services: Sequence[str]
    scales: Mapping[str, int]

    def __str__(self) -> str:
        return f"schedule {', '.join(self.jobs)}"


Step = (
    FetchImages
    | SwapNetwork
    | RemoveNetworks
    | Place
    | TakeData
    | RecordData
    | RecordMounts
    | CompareCopies
    | Leave
    | Guard
    | NoteLabels
    | KeepUsersText
    | BackUp
    | WriteFiles
    | Stop
    | Remove
    | RemoveOrphans
    | SetRestart
    | Recreate
    | Start
    | Unschedule
    | Schedule
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    steps: Sequence[Step]
    warnings: Sequence[str] = ()
    here: Sequence[str] = ()
    """The services that this host is to run, without those of inactive profiles."""
    chosen: Sequence[str] = ()
    """Those of them that the request is about."""
    elsewhere: Sequence[str] = ()
    on_demand: Sequence[str] = ()
    placed: Application | None = None
    departures: Sequence[Departure] = ()
    override: str = ""
    """The override file afterwards."""
    failure: Invalid | None = None
    """The command's error, after steps that only remove leftovers."""

    @property
    def is_partial(self) -> bool:
        return self.chosen != self.here


def fetch_images(project: Project, services: Iterable[str]) -> Iterator[Step]:
    """Another host's service may have the `build` of an image. Compose gets a job's image at its use."""
    config = project.config
    known = {name: service for name, service in config.services.items() if service.has_containers}
    if missing := (known.keys() & services).difference(project.images):
        images = set(map(config.image_of, missing))
        missing.update(name for name, s in known.items() if s.build and config.image_of(name) in images)
        yield FetchImages(
            sorted(missing), images_file(config, Counter(c.origin.service for c in project.own))
        )


def labels_to_note(project: Project, only: Collection[str] | None) -> dict[str, dict[str, str]]:
    """Return the `MovedProject.labels`. The services outside `only` keep their containers and notes."""
    if project.agent is None:
        return {}
    noted, services = project.agent.moved.get(project.config.name), project.config.services
    by_service = dict(noted.labels) if noted and only is not None else {}
    for name in services if only is None else services.keys() & only:
        given = services[name].labels
        by_service[name] = {key: given[key].replace("$$", "$") for key in filter(gives_rights, given)}
    return {name: given for name, given in by_service.items() if given}


def note_labels(project: Project, labels: dict[str, dict[str, str]]) -> Iterator[Step]:
    """A swap connects running containers, which the agent may refuse for their images' labels."""
    if project.agent is None or project.agent.image_labels != ImageLabels.REFUSE:
        return
    unmoved = MovedProject(project.config.name, str(project.files.folder.path), ())
    noted = project.agent.moved.get(unmoved.project, unmoved)
    if noted.labels != labels:
        yield NoteLabels(replace(noted, labels=labels))


def guard(
    project: Project, *, placed_in: str, labels: dict[str, dict[str, str]] | None = None
) -> Iterator[Step]:
    """`placed_in`: the project in Plait; "" ends the guard."""
    if project.agent is None:
        return
    moved = MovedProject(project.config.name, str(project.files.folder.path), (), placed_in, labels or {})
    if project.agent.moved.get(moved.project) != (moved if placed_in else None):
        yield Guard(moved)


def write(project: Project, step: WriteFiles) -> Iterator[Step]:
    if project.files.has_users_text:
        yield KeepUsersText()
    if project.files.before.backup_name:
        yield BackUp(project.files.before.backup_name)
    if not project.files.has(step.texts):
        yield step


def stop(containers: Iterable[Container]) -> Iterator[Step]:
    if services := services_of(running(containers)):
        yield Stop(services)


def retire(containers: Sequence[Container]) -> Iterator[Step]:
    """Take containers from this host. One with anonymous volumes stays, and does not start at a boot."""
    yield from stop(containers)
    for container in containers:
        if container.has_anonymous_volumes and container.restarts:
            yield SetRestart(container, "no")
    if removed := [container for container in containers if not container.has_anonymous_volumes]:
        yield Remove(removed)


def remove_orphans(project: Project, request: Request) -> Iterator[Step]:
    if request.removes_orphans and project.orphans:
        yield RemoveOrphans(project.orphans)


def record_data(departures: Iterable[Departure]) -> Iterator[Step]:
    if due := [departure for departure in departures if departure.is_due]:
        yield RecordData(due)


def record_mounts(
    project: Project, placed: Application, host: str, services: Iterable[str]
) -> Iterator[Step]:
    project = project.as_recorded_in(placed, host)
    for name in sorted(services):
        mounts = [mount.recorded for mount in project.passing_mounts(name)]
        step = RecordMounts(name, project.machine(host), mounts, name in project.config.jobs)
        if step.record(data := ServiceData(placed, name)) != data:
            yield step


def unschedule(jobs: Collection[str]) -> Iterator[Step]:
    if jobs:
        yield Unschedule(sorted(jobs))


def schedule(project: Project, here: Collection[str], planned: Iterable[Step]) -> Iterator[Step]:
    """Register this host's scheduled jobs. Only Compose sees a change in one, so the step always comes.

    It names a service for each of their `resources` (`LAST_PRUNING`), if possible one that exists.
    """
    config, active = project.config, project.active.intersection(here)
    if not (jobs := sorted(config.scheduled & active)):
        return
    counts: dict[str, int | None] = dict(Counter(one.origin.service for one in project.own))
    for start in (step for step in planned if isinstance(step, Start)):
        counts |= {name: start.scales.get(name) for name in start.services}
    services = sorted(active - config.jobs, key=lambda name: (name not in counts, name))
    needed = (config.users_of(resource) for job in jobs for resource in config.services[job].resources)
    named = {name for users in needed for name in [name for name in services if name in users][:1]}
    chosen = sorted(named) or services[:1]
    yield Schedule(jobs, chosen, {name: count for name in chosen if (count := counts.get(name))})


def switch_sources(project: Project, switches: Sequence[Switch]) -> Iterator[Step]:
    if switches:
        yield from stop(project.containers_of([switch.service for switch in switches]))
        yield CompareCopies(switches)


def restore_policies(project: Project, services: Collection[str]) -> Iterator[Step]:
    """Undo `retire` for the containers that have stayed."""
    for container in project.containers_of(services):
        policy = project.config.services[container.origin.service].restart
        if is_retired(container) and policy not in ("", "no"):
            yield SetRestart(container, policy)


def with_providers(project: Project, services: Sequence[str]) -> list[str]:
    """Return the names for an `up`. With `--no-deps`, a service would lose its providers' variables."""
    providers = project.active.intersection(project.config.providers_of(*services))
    return [*services, *sorted(providers.difference(services))]


def recreate(project: Project, containers: Sequence[Container]) -> Iterator[Step]:
    if containers:
        yield Recreate(services_of(containers), scales(project, containers))


def scales(project: Project, containers: Iterable[Container]) -> dict[str, int]:
    """Return the scales that keep these containers. A command may have set one, which the files lack."""
    counts = Counter(container.origin.service for container in containers)
    services = project.config.services
    return {name: count for name, count in counts.items() if count > 1 or not services[name].replicas}


def raised_scales(project: Project, containers: Iterable[Container]) -> dict[str, int]:
    """Return those of the `scales` without which Compose would remove a container."""
    services = project.config.services
    return {
        name: count for name, count in scales(project, containers).items() if count > services[name].replicas
    }
