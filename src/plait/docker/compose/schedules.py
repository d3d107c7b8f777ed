"""The scheduled jobs that Compose has registered with this host's Docker. Functions raise Invalid.

Each `docker compose up` registers the scheduled jobs of its files, and refuses a changed one. Only `down`
removes a job. So Compose gets a stand-in for the project, which has nothing else to take down.

Source: docker/compose 5.8, pkg/compose/jobs.go.
"""

import json
import os
import re
from collections.abc import Callable, Collection
from dataclasses import replace

from plait.docker.compose.client import SCHEDULES, Compose, Config
from plait.model.checks import Invalid
from plait.net.docker.containers import HAS_JOBS

_CHANGED = re.compile(r'job "([^"]+)" has changed')
_ORPHANS = re.compile(r"Found orphan jobs \(([^)]+)\)")


def registered(compose: Compose, config: Config, docker_version: tuple[int, ...]) -> frozenset[str]:
    """Return the project's jobs that Docker has. Compose lists them only as the orphans of another file."""
    if docker_version < HAS_JOBS or (compose.version or SCHEDULES) < SCHEDULES:
        return frozenset()
    warnings: list[str] = []
    environment = {**(compose.environment or os.environ), "COMPOSE_IGNORE_ORPHANS": "false"}
    stand_in = _with_only(compose, config.name, ["plait-stand-in"]).with_options("--dry-run")
    try:
        replace(stand_in, environment=environment, warn=warnings.append).run(
            "create", "--remove-orphans=false"
        )
    except Invalid as error:
        if config.scheduled and "scheduled jobs" not in str(error):  # Otherwise this Docker has no jobs.
            raise
    return frozenset(job for names in _ORPHANS.findall("\n".join(warnings)) for job in names.split(", "))


def check_engine(compose: Compose, config: Config, jobs: Collection[str]) -> None:
    """Refuse jobs that this Docker can't schedule, because `up` would then start no service either."""
    try:
        _with_only(compose, f"{config.name}-plait-stand-in", jobs).run("start")
    except Invalid as error:
        if "scheduled jobs" in str(error):  # Otherwise it only misses the containers.
            raise Invalid(str(error), "enable that in Docker, or place these jobs on another host") from None


def unregister(compose: Compose, config: Config, jobs: Collection[str]) -> None:
    """Remove the jobs, and end their runs. One that is not registered is no error."""
    _with_only(compose, config.name, jobs).run("down", "--remove-orphans=false")


def ignoring_changed(up: Callable[[], object]) -> None:
    """Call an `up` that is meant for services. It has done their part before it turns to the jobs."""
    try:
        up()
    except Invalid as error:
        if not _CHANGED.search(str(error)):
            raise


def replacing_changed(compose: Compose, config: Config, up: Callable[[], object]) -> None:
    """Call `up`, and again for each changed job. An unchanged one stays, because its run may be under way."""
    replaced = set[str]()
    while True:
        try:
            up()
            return
        except Invalid as error:
            changed = _CHANGED.search(str(error))
            if changed is None or changed[1] in replaced:
                raise
            replaced.add(changed[1])
            unregister(compose, config, [changed[1]])


def _with_only(compose: Compose, project: str, jobs: Collection[str]) -> Compose:
    job = {"image": "plait-stand-in", "pull_policy": "never", "network_mode": "none"}
    text = json.dumps({"jobs": {name: {**job, "triggers": {"schedule": ["0 0 1 1 *"]}} for name in jobs}})
    bare = replace(compose, command=compose.program, stdin=text, warn=None)
    return bare.with_options(f"--project-name={project}", "--file=-")
