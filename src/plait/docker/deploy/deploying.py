"""The steps of a deployment after the move's. Methods raise Invalid, IntentError and StoreError.

Rule 1: the images and the migration come before any service that works is replaced.
Rule 2: Compose replaces all that gets no rolling update, so a later `docker compose up` changes nothing.
Rule 3: the steps follow from the present state, so a repeated command finishes an interrupted one.
"""

import fcntl
import os
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from plait.docker.compose import steps
from plait.docker.compose.executor import Executor
from plait.docker.compose.facts import services_of
from plait.docker.compose.steps import Plan
from plait.docker.deploy import mounted_files, services
from plait.docker.deploy.images import get_images
from plait.docker.deploy.judge import PATIENCE_S
from plait.docker.deploy.notes import Former, Notes
from plait.docker.deploy.rollback import roll_back
from plait.docker.deploy.rollout import Rollout
from plait.docker.deploy.watching import Failure, Watcher
from plait.frontends.engines.labels import ROLLING
from plait.model.checks import Invalid
from plait.net.docker.containers import Container


@contextmanager
def locked(folder: Path, say: Callable[[str], None]) -> Iterator[None]:
    """Wait until no other deployment runs in a folder."""
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            say("wait for another deployment in this folder")
            fcntl.flock(descriptor, fcntl.LOCK_EX)
        except OSError:
            say("this folder's file system has no locks: run only one deployment at a time")
        yield
    finally:
        os.close(descriptor)


def verify(watcher: Watcher) -> None:
    """Judge this host's part of a project."""
    project, stored = watcher.project, watcher.cluster.stored
    config = project.config
    here = project.wanted & (stored.services_of(watcher.cluster.host) if stored.hosts else project.wanted)
    names = {name for name in here if config.services[name].has_containers}
    for name in sorted(names.difference(services_of(project.own), services.migrations(config))):
        if config.services[name].replicas:
            raise Failure(f"service {name!r} has no container", "run 'plait docker deploy'")
    watcher.verify(names, patience_s=PATIENCE_S, asks=True)


def deploy(watcher: Watcher, plan: Plan, file: Path, *, verifies: bool) -> None:
    """`plan`: the move's. `file` has the project's notes. `verifies`: the judge has the last word."""
    config, notes = watcher.project.config, Notes.read(file)
    migrations, absent = services.migrations(config), {*plan.elsewhere}.difference(plan.on_demand)
    here = {*plan.chosen} if plan.is_partial else config.services.keys() - absent
    services.labelled(config, ROLLING, False)  # A wrong value is refused before anything stops.
    get_images(watcher, {*plan.chosen, *here.intersection((*migrations, *config.jobs))})
    rollout = _begin(watcher, plan, notes, asks=verifies)
    changed = mounted_files.changes(watcher.project, rollout.before, notes.runs, with_data=rollout.with_data)
    notes.write(file)
    lasting, failure = "mounted files", None
    try:
        for name in migrations:
            if name not in here:
                watcher.say(f"the migration {name} does not run on this host")
            elif _migrate(rollout, name):
                lasting = "mounted files and the migration"
        _replace(rollout, changed)
        if not any(isinstance(step, steps.Schedule) for step in plan.steps):
            for step in steps.schedule(watcher.project, plan.here, [rollout.step([*rollout.counts])]):
                watcher.say(str(step))
                Executor(watcher.project, watcher.clients).take(step)
        if verifies:
            rollout.verify(rollout.counts)
    except Invalid as error:
        failure = error
        roll_back(rollout, notes.former, error.findings if isinstance(error, Failure) else ())
        watcher.say(f"{lasting} stay new")
    behind = {c.id: changed[c.id] for c in rollout.untouched(rollout.counts) if c.id in changed}
    runs = mounted_files.runs(
        watcher.project, rollout.counts, notes.runs, behind, with_data=rollout.with_data
    )
    Notes(notes.replicas, runs).write(file)
    if failure is not None:
        raise failure


def _begin(watcher: Watcher, plan: Plan, notes: Notes, *, asks: bool) -> Rollout:
    """Note what works, and how many containers each service is to have."""
    config = watcher.project.config
    names = services.in_order(config, {*plan.chosen} - config.jobs)
    well = watcher.note_what_works(names, asks=asks)
    project = watcher.project
    with_data = {name for name in names if services.has_data(project, name)}
    for name in names:
        own, in_files = project.containers_of([name]), config.services[name].replicas
        if name not in notes.counts or notes.replicas.get(name) != in_files:
            notes.counts[name] = services.replicas(in_files, notes.replicas.get(name), own)
        notes.replicas[name] = in_files
        if name in notes.former:
            watcher.worked.add((name, ""))
        elif name not in with_data and (kept := [container for container in well if container in own]):
            notes.former[name] = [watcher.clients.docker(partial(Former.of, c, project)) for c in kept]
    counts = {name: notes.counts[name] for name in names}
    return Rollout(watcher, counts, project.containers_of(names), with_data, plan.is_partial)


def _migrate(rollout: Rollout, name: str) -> bool:
    """Return whether it has run. The services that it needs start first, unless they work already."""
    watcher, config = rollout.watcher, rollout.watcher.project.config
    needs = services.needs(config, [name]).difference(services.migrations(config))
    if not watcher.worked and (absent := ", ".join(sorted(needs & watcher.absent))):
        watcher.clients.caller.warn(f"the migration {name} has not run, because no host runs {absent} yet")
        return False
    if down := [other for other in rollout.counts if other in needs and (other, "") not in watcher.worked]:
        watcher.say(f"start {', '.join(down)}")
        rollout.up(down, "--detach")
        watcher.verify(down, patience_s=PATIENCE_S, asks=False)
    watcher.show(f"run {name}", "run", "--rm", "-T", "--no-deps", name)
    return True


def _replace(rollout: Rollout, changed: Mapping[str, Sequence[str]]) -> None:
    """`changed`: by container id, the mounted files that have changed."""
    watcher, rolled = rollout.watcher, []

    def files_of(containers: Collection[Container]) -> str:
        return ", ".join(
            sorted({os.path.relpath(file) for c in containers for file in changed.get(c.id, ())})
        )

    for name in filter(rollout.counts.get, rollout.counts):
        own, has_data = rollout.untouched([name]), name in rollout.with_data
        outdated = [container for container in own if services.is_outdated(watcher.project, container)]
        old = [container for container in own if container in outdated or container.id in changed]
        if old and not (obstacle := services.obstacle_to_rolling(watcher.project, name, has_data=has_data)):
            watcher.say(f"rolling update of {name}{'' if outdated else f', for its changed {files_of(old)}'}")
            rollout.roll(name, old)
            rolled.append(name)
        elif outdated or (old and not has_data):
            watcher.say(f"stop and start {name}, which {obstacle}")
    if rollout.counts:
        rollout.start_all()
    for name in rollout.counts:
        own, needs = rollout.untouched([name]), watcher.project.config.services[name].depends_on
        if any(needs.get(other, {}).get("restart") for other in rolled):
            rollout.restart(own, "as its depends_on demands")
        elif name not in rollout.with_data:
            rollout.restart([c for c in own if c.id in changed], f"for its changed {files_of(own)}")
        elif files := files_of(own):
            problem = f"service {name!r} has data, so it is not restarted for its changed {files}"
            watcher.clients.caller.warn(f"{problem}: run 'docker compose restart {name}' if it needs that")
    rollout.reload_nginx()
