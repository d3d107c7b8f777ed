"""The containers whose services have left the files, for example by a rename. Pure."""

from collections.abc import Collection, Iterator

from plait.docker.compose.facts import Project, running
from plait.docker.compose.placing import mode_of
from plait.docker.compose.request import Choice, Request
from plait.model.checks import Invalid
from plait.model.compose.applications import Mode
from plait.model.messages import Message
from plait.net.docker.containers import Container


def check(project: Project, starting: Collection[str], request: Request) -> None:
    """Raise Invalid if a service would start on the data of a running orphan."""
    if problems := "; ".join(_conflicts(project, starting, request)):
        raise Invalid(problems, f"run '{request.command('--remove-orphans')}', which keeps the volumes")


def check_undeployed(
    project: Project, starting: Collection[str], spared: Collection[str], request: Request
) -> None:
    """Raise Invalid if a service would start on a volume that a `spared` one has until its deployment."""
    for container in running(project.containers_of(spared)):
        other = container.origin.service
        lost = {m.source for m in project.mounts_in([container])} - {m.source for m in project.mounts(other)}
        for name, mount in (
            (n, m) for n in sorted(starting) for m in project.data_mounts(n) if m.source in lost
        ):
            if mount.source:
                problem = (
                    f"service {name!r} would start on {mount.recorded}, which {container.name} still uses"
                )
                raise Invalid(problem, f"first run '{request.other(Choice.ADD, [other]).command()}'")


def _conflicts(project: Project, starting: Collection[str], request: Request) -> Iterator[str]:
    for orphan in () if request.removes_orphans else running(project.orphans):
        used = {
            name for mount in project.mounts_in([orphan]) for name in (mount.source, mount.location) if name
        }
        for name in sorted(name for name in starting if not _has_run_beside(project, name, orphan)):
            for mount in (m for m in project.data_mounts(name) if used & {m.source, m.location}):
                if not project.is_unchanged(mount):
                    problem = f"service {name!r} would start on {mount.recorded}"
                    yield f"{problem}, which the orphan container {orphan.name} still uses"
                    break


def warnings(project: Project, request: Request) -> Iterator[str]:
    if project.orphans and not request.removes_orphans:
        names = ", ".join(sorted(container.name for container in project.orphans))
        remedy = "'--remove-orphans' removes them, and keeps their volumes"
        yield Message(f"the files have no service for the orphan containers {names}", remedy)
    mounted = {mount.location for name in project.config.services for mount in project.mounts(name)}
    for orphan in project.orphans:
        for mount in project.mounts_in([orphan]):
            if not (mount.source or mount.location in mounted) and project.has_data([mount]):
                problem = f"no service gets the files of the orphan {orphan.name} in {mount.recorded}"
                yield Message(problem, f"after a rename, mount the external volume {mount.location} there")


def staying_strangers(project: Project, request: Request) -> list[Container]:
    removed = project.orphans if request.removes_orphans else ()
    return [container for container in project.strangers if container not in removed]


def _has_run_beside(project: Project, service: str, orphan: Container) -> bool:
    """Such a service shares the orphan's volume on purpose. A job may also have prepared it."""
    is_job = mode_of(project.config, service, has_port=True) is Mode.JOB
    for container in project.containers_of([service]):
        ended_at = container.state.finished_at_s
        is_other_program = (container.image, container.args) != (orphan.image, orphan.args)
        if container.state.running or not orphan.state.has_started_after(ended_at):
            return True
        if container.has_run and is_job and is_other_program:
            return True
    return False
