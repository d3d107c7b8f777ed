"""Starts, replaces and removes the containers of a deployment. Methods raise Invalid."""

import re
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from plait.docker.adoption.facts import ask_agent
from plait.docker.compose import steps
from plait.docker.compose.executor import Executor
from plait.docker.compose.facts import services_of
from plait.docker.deploy import backends, judge, services
from plait.docker.deploy.judge import PATIENCE_S, STEADY_S, Finding, Verdict
from plait.docker.deploy.watching import Failure, Watcher
from plait.model.checks import Invalid
from plait.net.docker.containers import Container

_AWAITED_IN_VAIN = re.compile("dependency failed to start|didn't complete successfully")
"""After other errors, old containers may remain. Source: docker/compose 5.8, dependency_wait.go."""


@dataclass(frozen=True, slots=True)
class Rollout:
    """`counts`: the containers that each service is to have, in the order of their dependencies.

    `before`: those that they had. `is_partial`: the host's other services must stay as they are.
    """

    watcher: Watcher
    counts: Mapping[str, int]
    before: Sequence[Container]
    with_data: Collection[str]
    is_partial: bool

    def untouched(self, names: Collection[str]) -> list[Container]:
        """Return the containers of some services that have run since before the deployment."""
        runs = {(container.id, container.state.started_at) for container in self.before}
        return [
            c for c in self.watcher.inspect(names) if c.has_process and (c.id, c.state.started_at) in runs
        ]

    def successors(self) -> list[Container]:
        """Return the new containers of the services that ran before. They may have other addresses."""
        own = self.watcher.inspect(services_of(c for c in self.before if c.has_process))
        return [c for c in own if c.has_process and c.id not in (old.id for old in self.before)]

    def step(self, names: Sequence[str], more: int = 0) -> steps.Start:
        """Return the start of some services, with `more` containers than each is to have."""
        config = self.watcher.project.config
        needs = services.needs(config, names) & self.counts.keys()
        counts = {name: self.counts[name] + more * (name in names) for name in {*names, *needs}}
        scales = {name: count for name, count in counts.items() if count != config.services[name].replicas}
        if self.is_partial:  # With `--no-deps`, Compose starts only the dependencies that are named.
            names = [*names, *sorted(needs.difference(names))]
        return steps.Start(names, scales, deploys=True, with_dependencies=not self.is_partial)

    def up(self, names: Sequence[str], *flags: str, more: int = 0) -> None:
        """Run `docker compose up`. Raises Failure."""
        watcher, flags = self.watcher, (*flags, *["--no-deps"] * self.is_partial)
        try:
            Executor(watcher.project, watcher.clients).up(self.step(names, more), *flags)
        except Invalid as error:
            tried = (c for c in watcher.inspect(self.counts) if c.has_run or c.has_failed_start)
            failed = [f for f in watcher.findings(tried) if f.verdict in (Verdict.FALTERS, Verdict.FAILS)]
            raise watcher.failure(failed, str(error)) from None

    def start_all(self) -> None:
        """Let Compose replace and start the rest, as far as possible while other hosts run nothing."""
        watcher = self.watcher
        try:
            self.up([*self.counts], "--detach")
        except Failure as failure:
            own = watcher.inspect(self.counts)
            is_excused = any(f.verdict is Verdict.UNKNOWN for f in watcher.findings(own))
            if failure.findings or not (is_excused and _AWAITED_IN_VAIN.search(str(failure))):
                raise
            watcher.clients.caller.warn(f"not judged: {failure}")
            self.start_created(own)

    def start_created(self, containers: Collection[Container]) -> None:
        """Start those that Compose has only created, unless they wait for the end of a job."""
        for container in (container for container in containers if not container.has_run):
            needs = self.watcher.project.config.services[container.origin.service].depends_on.values()
            if all(how.get("condition") != "service_completed_successfully" for how in needs):
                self.watcher.docker.run("start", container.id)

    def roll(self, name: str, old: Sequence[Container]) -> None:
        """Start a service's new containers beside the old ones, and remove those once the new ones work."""
        watcher, ids = self.watcher, {container.id for container in old}
        self.remove([container for container in watcher.inspect([name]) if not container.has_process])
        try:
            self.up([name], "--no-start", "--no-recreate", more=len(old))
            self.hold([c.id for c in watcher.inspect([name]) if not c.has_run], beside=ids)
            self.up([name], "--detach", "--no-recreate", more=len(old))
            has_answered = any(site for service, site in watcher.worked if service == name)
            watcher.verify([name], patience_s=0, asks=has_answered, but=ids)
        except Invalid:
            self.remove([container for container in watcher.inspect([name]) if container.id not in ids])
            raise
        self.hold([c.id for c in watcher.inspect([name]) if c.id not in ids])
        self.reload_nginx()
        self.remove(old)
        self.reload_nginx()

    def hold(self, ids: Sequence[str], *, beside: Collection[str] = ()) -> None:
        """Drain containers while one of those `beside` them exists. Without any, release them."""
        caller = self.watcher.clients.caller
        with suppress(Invalid):  # The host may have no agent, or an older one.
            caller.wait(ask_agent(caller.agent_socket, "hold", ids=ids, beside=beside))

    def verify(self, names: Collection[str]) -> None:
        """Judge some services."""
        watcher = self.watcher
        with_data = [container.id for container in watcher.inspect(self.with_data) if container.has_process]
        is_settled = watcher.worked and with_data == [c.id for c in self.untouched(self.with_data)]
        patience_s = STEADY_S if is_settled else PATIENCE_S
        if self.successors():
            watcher.verify(names, patience_s=patience_s, asks=False)
        watcher.verify(names, patience_s=patience_s, asks=True, fix=partial(self._refresh, set()))

    def _refresh(self, done: set[str], finding: Finding) -> bool:
        """Reload or restart a failing site once, because a service on any host may have a new address."""
        container, why = finding.container, "in case it remembers a former address"
        if not finding.site or container.id in done:
            return False
        is_regression = self.watcher.has_worked(finding) and bool(self.successors())
        if not judge.may_be_stale(finding, is_regression=is_regression):
            return False
        done.add(container.id)
        if self._reload(container):
            self.watcher.say(f"reload {container.name} {why}")
            return True
        # An nginx that refuses a reload may lack an upstream, without which it would not start again.
        is_safe = finding.status and not (_is_nginx(container) or container.origin.service in self.with_data)
        is_old = any(container.id == other.id for other in self.untouched([container.origin.service]))
        if restarts := is_old and bool(is_regression or is_safe):
            self.watcher.say(f"restart {container.name} {why}")
            self.restart([container])
        return restarts

    def name_unasked_sites(self) -> None:
        """Report the sites that the replaced services may have broken, and that this deployment can't ask."""
        watcher, new = self.watcher, self.successors()
        for name in services_of(new):
            old = [c for c in self.before if c.origin.service == name]
            is_moved = _addresses(old) - _addresses(watcher.project.containers_of([name]))
            if is_moved and (why := backends.remembered(watcher.project, watcher.cluster, name, old)):
                problem = f"service {name!r} has lost an address, and {why}"
                watcher.clients.caller.warn(f"{problem}: run 'plait docker deploy' there now")
        for front, host in backends.unasked(watcher.project, watcher.cluster, self.counts) if new else ():
            watcher.say(f"not judged: the sites of {front} on {host}")

    def reload_nginx(self) -> None:
        """nginx resolves the names in its configuration only when it reads that. A reload loses nothing."""
        last_start = max((container.state.started_at_s for container in self.successors()), default=0)
        for container in self.watcher.project.own:
            if container.has_process and container.state.started_at_s < last_start:
                self._reload(container)

    def _reload(self, container: Container) -> bool:
        if _is_nginx(container):
            with suppress(Invalid):  # The judge sees the result.
                self.watcher.docker.run("exec", container.id, "nginx", "-s", "reload")
                return True
        return False

    def restart(self, containers: Collection[Container]) -> None:
        for container in containers:
            self.watcher.docker.run("restart", container.id)

    def remove(self, containers: Collection[Container]) -> None:
        if ids := [container.id for container in containers]:
            self.watcher.docker.run("stop", *ids)
            self.watcher.docker.run("rm", *ids)


def _is_nginx(container: Container) -> bool:
    return "nginx" in (container.path.rpartition("/")[2], *(container.args or ()))


def _addresses(containers: Collection[Container]) -> set[str]:
    return {end.address or end.address_v6 for container in containers for end in container.joined} - {""}
