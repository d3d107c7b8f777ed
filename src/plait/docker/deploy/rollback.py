"""Restores the containers that a failed deployment has replaced, and prints the state of each service."""

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial

from plait.docker.deploy import services
from plait.docker.deploy.judge import Finding
from plait.docker.deploy.notes import Former
from plait.docker.deploy.rollout import Rollout
from plait.model.checks import Invalid
from plait.net.docker.containers import Container
from plait.net.docker.engine import DockerEngine


def roll_back(
    rollout: Rollout, former: Mapping[str, Sequence[Former]], findings: Collection[Finding]
) -> None:
    watcher, states = rollout.watcher, {}
    old = {container.id for container in rollout.before}
    is_to_blame = services.is_to_blame(findings, watcher.worked, rollout.before)
    for name in rollout.counts:
        own, kept = watcher.inspect([name]), former.get(name, ())
        has_replaced = services.has_replaced(own, [each.container for each in kept], old)
        if has_replaced:
            if any(finding.site for finding in findings):  # The cause may be behind the site.
                known = {each.container.id for each in kept} | {each.container.id for each in findings}
                watcher.say_last_lines(container for container in own if container.id not in known)
            why = services.obstacle_to_rollback(
                has_data=name in rollout.with_data, has_former=bool(kept), is_to_blame=is_to_blame
            )
            states[name] = f"stays new, because {why}" if why else _restore(rollout, name, kept)
            if why and (name, "") in watcher.worked:
                with suppress(Invalid):  # The step that starts a replaced dependency may have failed.
                    rollout.start_created(own)
        elif stopped := [c.id for c in own if (name, "") in watcher.worked and _was_stopped(c, rollout)]:
            with suppress(Invalid):  # The last lines report it, and the deployment's error must not be lost.
                watcher.docker.run("start", *stopped)
    rollout.reload_nginx()
    if restored := [name for name in states if name in former and is_to_blame]:
        try:
            rollout.verify({*restored, *(name for name, site in watcher.worked if site)})
        except Invalid as error:
            watcher.clients.caller.warn(f"the rollback has not helped: {error}")
    for name in rollout.counts:
        runs = "runs" if any(c.has_process for c in watcher.inspect([name])) else "does not run"
        watcher.say(f"service {name} {states.get(name, 'is not replaced')}, and {runs}")
    hosts = sorted(watcher.cluster.other_hosts(()))
    failing = {(finding.container.origin.service, finding.site) for finding in findings if finding.site}
    if hosts and failing and failing <= watcher.failed and not is_to_blame:
        watcher.say(
            f"the site was failing before, so the cause may be on {' or '.join(hosts)}: see 'plait logs "
            f"{watcher.project.config.name}', and deploy the fix there first"
        )


def _was_stopped(container: Container, rollout: Rollout) -> bool:
    """Compose stops the dependents of a service that it replaces, and may fail before it starts them."""
    return not container.state.running and any(c.id == container.id and c.has_process for c in rollout.before)


def _restore(rollout: Rollout, name: str, kept: Sequence[Former]) -> str:
    """Return the service's state."""
    watcher = rollout.watcher
    if not all(watcher.clients.docker(partial(DockerEngine.image, name=k.container.image)) for k in kept):
        return "stays new, because its former image is gone"
    watcher.say(f"roll {name} back")
    present = {container.id: container for container in watcher.inspect([name])}
    missing = [each for each in kept if not present.pop(each.container.id, None)]
    rolls = not services.obstacle_to_rolling(watcher.project, name, has_data=False)
    names = {each.container.name for each in missing}
    try:
        rollout.remove([present.pop(c.id) for c in [*present.values()] if c.name in names or not rolls])
        for each in missing:
            watcher.clients.docker(each.restore)
        if present:
            watcher.verify([name], patience_s=0, asks=False, but=present)
            rollout.reload_nginx()
            rollout.remove(present.values())
    except Invalid as error:
        return f"can't be rolled back ({error})"
    return "is rolled back"
