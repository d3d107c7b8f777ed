"""The steps of a deployment after the move's. Methods raise Invalid, IntentError and StoreError.

Rule 1: the images and the migration come before any service that works is replaced.
Rule 2: Compose replaces all that gets no rolling update, so a later `docker compose up` changes nothing.
Rule 3: the steps follow from the present state, so a repeated command finishes an interrupted one.
Rule 4: a dependency is replaced by an `up` without its dependents. Otherwise Compose 2.24 to 2.29 recreate
them all (convergence.go, `setDependentLifecycle`). `--no-deps` won't do, because it changes their digests.
"""

import fcntl
import os
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from tempfile import NamedTemporaryFile

from plait.docker.compose import steps
from plait.docker.compose.executor import Executor
from plait.docker.compose.facts import services_of
from plait.docker.compose.steps import Plan
from plait.docker.deploy import changes, mounted_files, services
from plait.docker.deploy.changes import Change, Way
from plait.docker.deploy.images import get_images
from plait.docker.deploy.judge import PATIENCE_S
from plait.docker.deploy.notes import Former, Notes
from plait.docker.deploy.rollback import roll_back
from plait.docker.deploy.rollout import Rollout
from plait.docker.deploy.watching import Failure, Watcher
from plait.model.checks import Invalid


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


def preview(watcher: Watcher, plan: Plan, file: Path) -> None:
    """Print the changes that follow from the present files and images."""
    project = watcher.project
    recreated = (step.services for step in plan.steps if isinstance(step, steps.Recreate))
    names = services.in_order(project.config, {*plan.chosen}.difference(project.config.jobs, *recreated))
    with NamedTemporaryFile("w", suffix=".yaml") as override:  # A dry run has not written that file.
        print(plan.override, file=override, flush=True)
        compose = watcher.clients.compose.with_options(f"--file={override.name}")
        project = replace(project, hashes=compose.hashes(*names))
    with_data = [name for name in names if services.has_data(project, name)]
    files = mounted_files.changes(
        project, project.containers_of(names), Notes.read(file).runs, with_data=with_data
    )
    for change in changes.plan(project, watcher.cluster, names, files).values():
        if change.old:
            watcher.say(str(change))


def deploy(watcher: Watcher, plan: Plan, file: Path, *, verifies: bool) -> None:
    """`plan`: the move's. `file` has the project's notes. `verifies`: the judge has the last word."""
    config, notes = watcher.project.config, Notes.read(file)
    migrations, absent = services.migrations(config), {*plan.elsewhere}.difference(plan.on_demand)
    here = {*plan.chosen} if plan.is_partial else config.services.keys() - absent
    get_images(watcher, {*plan.chosen, *here.intersection((*migrations, *config.jobs))})
    rollout = _begin(watcher, plan, notes, asks=verifies)
    changed = mounted_files.changes(watcher.project, rollout.before, notes.runs, with_data=rollout.with_data)
    due = changes.plan(watcher.project, watcher.cluster, filter(rollout.counts.get, rollout.counts), changed)
    if verifies:
        asked = [old for change in due.values() for old in change.old]
        if asked:  # An unchanged proxy shows what they break.
            asked += (one for one in rollout.before if one.publishes and one not in asked)
        watcher.note_backends(one for one in asked if one.origin.service not in rollout.with_data)
    notes.answered = {(name, site) for name, site in watcher.worked if site}
    notes.write(file)
    lasting, failure, pending = "mounted files", None, dict(due)
    try:
        for name in migrations:
            if name not in here:
                watcher.say(f"the migration {name} does not run on this host")
            elif _migrate(rollout, name, pending):
                lasting = "mounted files and the migration"
        _replace(rollout, due, pending)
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
    for name in sorted(rollout.with_data) if failure is None else ():
        if files := changes.files_of(watcher.project.containers_of([name]), behind):
            problem = f"service {name!r} has data, so it is not restarted for its changed {files}"
            watcher.clients.caller.warn(f"{problem}: run 'docker compose restart {name}' if it needs that")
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


def _migrate(rollout: Rollout, name: str, pending: dict[str, Change]) -> bool:
    """Return whether it has run. The services that it needs start first, unless they work already."""
    watcher, config = rollout.watcher, rollout.watcher.project.config
    needs = services.needs(config, [name]).difference(services.migrations(config))
    if not watcher.worked and (absent := ", ".join(sorted(needs & services.absent(watcher.cluster)))):
        watcher.clients.caller.warn(f"the migration {name} has not run, because no host runs {absent} yet")
        return False
    if down := [other for other in rollout.counts if other in needs and (other, "") not in watcher.worked]:
        watcher.say(f"start {', '.join(down)}")
        _roll(rollout, first := {*down, *services.needs(config, down)}, pending)
        _prepare(rollout, first, pending)
        rollout.up(down, "--detach")
        watcher.verify(down, patience_s=PATIENCE_S, asks=False)
    watcher.run_step(f"run {name}", "run", "--rm", "-T", "--no-deps", name)
    return True


def _roll(rollout: Rollout, names: Collection[str], pending: dict[str, Change]) -> None:
    """Take the rolling updates of some services from `pending`, each after its dependencies."""
    for name in [name for name in pending if name in names and pending[name].way is Way.ROLL]:
        _prepare(rollout, services.needs(rollout.watcher.project.config, [name]), pending)
        rollout.watcher.say(str(change := pending.pop(name)))
        rollout.roll(name, change.old)


def _replace(rollout: Rollout, due: Collection[str], pending: dict[str, Change]) -> None:
    """Make the `pending` changes, and start the rest. `due`: the services for which a change was planned."""
    watcher, config = rollout.watcher, rollout.watcher.project.config
    _roll(rollout, rollout.counts, pending)
    _prepare(rollout, services.needs(config, rollout.counts), pending)
    for change in pending.values():
        if change.old:
            watcher.say(str(change))
    if rollout.counts:
        rollout.start_all()
    kept = services_of(c for c in watcher.inspect(rollout.counts) if c.id in {b.id for b in rollout.before})
    unforeseen = {*services_of(rollout.successors())}.difference(due, kept)
    for name in rollout.counts:
        if name in unforeseen:  # Such as a sidecar: see `services.is_outdated`.
            watcher.say(f"Compose has stopped and replaced {name}")
        elif name in pending:
            rollout.restart(
                [c for c in rollout.untouched([name]) if c.id in {o.id for o in pending[name].old}]
            )
        elif name in services.restarted_with(config, unforeseen) and (own := rollout.untouched([name])):
            watcher.say(str(Change(name, Way.RESTART, own, "as its depends_on demands")))
            rollout.restart(own)
    rollout.reload_nginx()


def _prepare(rollout: Rollout, needs: Collection[str], pending: dict[str, Change]) -> None:
    """Apply rule 4, and take these services from `pending`. The next `up` starts them by their conditions."""
    config, names = rollout.watcher.project.config, [name for name in rollout.counts if name in needs]
    taken = [pending.pop(name) for name in names if name in pending]
    for change in reversed(taken):
        if change.old:
            rollout.watcher.say(str(change))
        if change.way is Way.RESTART:
            rollout.watcher.docker.run("stop", *(container.id for container in change.old))
    left = {change.service for change in taken if change.way is Way.REPLACE}
    left.update(name for name in names if services.shared_with(config.services[name]))
    while left:
        first = sorted(name for name in left if left.isdisjoint(services.needs(config, [name])))
        rollout.up(first, "--no-start")
        left.difference_update(first)
