"""Pulls and builds the images of a deployment. Raises Invalid."""

import json
from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace
from tempfile import NamedTemporaryFile

from plait.docker.compose import reading
from plait.docker.compose.planner import PULLS_ONCE
from plait.docker.deploy.watching import Watcher
from plait.model.checks import Invalid


def get_images(watcher: Watcher, names: Collection[str]) -> None:
    """Get those of some services and jobs. Another host's service may have the `build` of one."""
    project, config = watcher.project, watcher.project.config
    used = {name: config.services[name] for name in names if config.services[name].provider is None}
    images = set(map(config.image_of, used))
    built = {n: one for n, one in config.services.items() if one.build and config.image_of(n) in images}
    own = set(map(config.image_of, built))
    if pulled := [
        name
        for name, one in sorted(used.items())
        if name not in project.images or one.pull_policy not in PULLS_ONCE
        if not (one.is_job or one.pull_policy == "never" or config.image_of(name) in own)
    ]:
        watcher.run_step(f"pull {', '.join(pulled)}", "pull", *pulled)
    # With containerd's image store, a build deletes the former image unless that has another name.
    for name, image in {c.origin.service: c.image for c in project.own if c.has_process}.items():
        if config.image_of(name) in own:
            with suppress(Invalid):
                watcher.docker.run("tag", image, f"{config.name}-{name}:plait-former".lower())
    # Compose builds no job, so a service stands in for each.
    stand_ins = {
        f"plait-job-{name}": {"image": config.image_of(name), "build": one.build}
        for name, one in built.items()
        if one.is_job
    }
    if built:
        with NamedTemporaryFile("w", suffix=".yaml") as file:
            print(json.dumps({"services": stand_ins}), file=file, flush=True)
            targets = sorted({*built, *stand_ins} - config.jobs)
            watcher.run_step(f"build {', '.join(sorted(built))}", f"--file={file.name}", "build", *targets)
    watcher.project = reading.with_images(project, watcher.clients)
    if project.files.folder.read().override != project.files.before.override or not project.hashes:
        watcher.project = replace(watcher.project, hashes=watcher.compose.hashes())
    if in_profiles := sorted(project.running.intersection(names) - watcher.project.hashes.keys()):
        hashes = {**watcher.compose.hashes(*in_profiles), **watcher.project.hashes}
        watcher.project = replace(watcher.project, hashes=hashes)
