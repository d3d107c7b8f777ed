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
    get_images(watcher, {*plan.chosen, *here.intersection((*migrations, *config.jobs))})
    rollout = _begin(watcher, plan, notes, asks=verifies)
    changed = mounted_files.changes(watcher.project, rollout.before, notes.runs, with_data=rollout.with_data)
    if verifies:
        stateless = rollout.untouched(rollout.counts.keys() - rollout.with_data)
        watcher.note_backends(
            c for c in stateless if c.id in changed or services.is_outdated(watcher.project, c)
        )
    notes.answered = {(name, site) for name, site in watcher.worked if site}
    notes.write(file)
    lasting, failure = "mounted files", None
    try:
        for name in migrations:
            if name not in here:
                watcher.say(f"the migration {name} does not run on this host")
            elif _migrate(rollout, name):
                lasting = "mounted files and the migration"
        _restart(rollout, changed, rolled=_replace(rollout, changed))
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
    rollout.name_unasked_sites()
    behind = {c.id: changed[c.id] for c in rollout.untouched(rollout.counts) if c.id in changed}
    runs = mounted_files.runs(
        watcher.project, rollout.counts, notes.runs, behind, with_data=rollout.with_data
    )
    notes.ended(watcher.project, runs).write(file)
    if failure is not None:
        raise failure


def _begin(watcher: Watcher, plan: Plan, notes: Notes, *, asks: bool) -> Rollout:
    """Note what works, and how many containers each service is to have."""
    config = watcher.project.config
    names = services.in_order(config, {*plan.chosen} - config.jobs)
    working = watcher.note_what_works(names, asks=asks)
    watcher.worked |= notes.answered
    project = watcher.project
    with_data = {name for name in names if services.has_data(project, name)}
    counts = {}
    for name in names:
        own = project.containers_of([name])
        counts[name] = notes.count(name, config.services[name].replicas, own)
        if name in notes.former:
            watcher.worked.add((name, ""))
        elif name not in with_data and (kept := [container for container in working if container in own]):
            notes.former[name] = [watcher.clients.docker(partial(Former.of, c, project)) for c in kept]
    return Rollout(watcher, counts, project.containers_of(names), with_data, plan.is_partial)


def _migrate(rollout: Rollout, name: str) -> bool:
    """Return whether it has run. The services that it needs start first, unless they work already."""
    watcher, config = rollout.watcher, rollout.watcher.project.config
    needs = services.needs(config, [name]).difference(services.migrations(config))
    if not watcher.worked and (absent := ", ".join(sorted(needs & services.absent(watcher.cluster)))):
        watcher.clients.caller.warn(f"the migration {name} has not run, because no host runs {absent} yet")
        return False
    if down := [other for other in rollout.counts if other in needs and (other, "") not in watcher.worked]:
        watcher.say(f"start {', '.join(down)}")
        rollout.up(down, "--detach")
        watcher.verify(down, patience_s=PATIENCE_S, asks=False)
    watcher.run_step(f"run {name}", "run", "--rm", "-T", "--no-deps", name)
    return True


def _replace(rollout: Rollout, changed: Mapping[str, Sequence[str]]) -> list[str]:
    """Return the services that got a rolling update. `changed`: the mounted files by container id."""
    watcher, rolled = rollout.watcher, []
    for name in filter(rollout.counts.get, rollout.counts):
        own, has_data = rollout.untouched([name]), name in rollout.with_data
        outdated = [container for container in own if services.is_outdated(watcher.project, container)]
        old = [container for container in own if container in outdated or container.id in changed]
        if old and not (obstacle := services.obstacle_to_rolling(watcher.project, name, has_data=has_data)):
            why = "" if outdated else f", for its changed {_files_of(old, changed)}"
            watcher.say(f"rolling update of {name}{why}")
            rollout.roll(name, old)
            rolled.append(name)
        elif outdated or (old and not has_data):
            watcher.say(f"stop and start {name}, which {obstacle}")
    if rollout.counts:
        rollout.start_all()
    return rolled


def _restart(rollout: Rollout, changed: Mapping[str, Sequence[str]], *, rolled: Collection[str]) -> None:
    """Restart the containers that Compose has left with former files, and those that must follow them."""
    watcher, untouched = rollout.watcher, rollout.untouched(rollout.counts)
    due = {c.origin.service for c in untouched if c.id in changed}.difference(rollout.with_data)
    following = services.restarted_with(watcher.project.config, due.union(rolled))
    for name in rollout.counts:
        own = [container for container in untouched if container.origin.service == name]
        files = _files_of(own, changed)
        if name in following:
            rollout.restart(own, "as its depends_on demands")
        elif name in due:
            rollout.restart([c for c in own if c.id in changed], f"for its changed {files}")
        elif files:
            problem = f"service {name!r} has data, so it is not restarted for its changed {files}"
            watcher.clients.caller.warn(f"{problem}: run 'docker compose restart {name}' if it needs that")
    rollout.reload_nginx()


def _files_of(containers: Collection[Container], changed: Mapping[str, Sequence[str]]) -> str:
    return ", ".join(sorted({os.path.relpath(file) for c in containers for file in changed.get(c.id, ())}))
