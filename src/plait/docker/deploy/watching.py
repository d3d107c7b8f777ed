"""Watches a project's containers on this host until the judge has a verdict. Methods raise Invalid."""

import os
import time
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace

from plait.docker.compose.client import Compose
from plait.docker.compose.facts import ClusterFacts, Project
from plait.docker.compose.reading import Clients
from plait.docker.deploy import backends, judge, services, sites
from plait.docker.deploy.judge import Finding, Verdict
from plait.model.checks import Invalid
from plait.net.docker.containers import ComposeOrigin, Container
from plait.net.docker.engine import DockerEngine

_LAST_LINES = 50
_EVERY_S = 0.3


class Failure(Invalid):
    """A deployment has not worked, because of these `findings` if there are any."""

    findings: Collection[Finding] = ()


@dataclass(slots=True)
class Watcher:
    """`project` follows Docker by `inspect`. `worked`: each service that did before, also with each site.

    `served_s`: for how long those services had run. `failed`: their sites that were down.
    """

    project: Project
    clients: Clients
    cluster: ClusterFacts
    worked: set[tuple[str, str]] = field(default_factory=set)
    served_s: dict[str, float] = field(default_factory=dict)
    failed: set[tuple[str, str]] = field(default_factory=set)

    @property
    def compose(self) -> Compose:
        return self.clients.compose.with_options(f"--file={self.project.files.folder.override}")

    @property
    def docker(self) -> Compose:
        """Docker's own command, which reaches the same daemon."""
        return replace(self.clients.compose, command=("docker",), warn=None)

    def inspect(self, names: Collection[str]) -> list[Container]:
        """Return the containers that some services have now."""
        self.project = replace(self.project, containers=self.clients.docker(self._containers))
        return self.project.containers_of(names)

    async def _containers(self, engine: DockerEngine) -> list[Container]:
        """Other projects' containers are inspected only once, because a host may have hundreds."""
        name, known = self.project.config.name, self.project.containers
        others = {c.id: c for c in known if ComposeOrigin.of_any(c.labels).project != name}
        ids = [listed.id for listed in await engine.containers()]
        inspected = await engine.inspect(id for id in ids if id not in others)
        return [*inspected, *(others[id] for id in ids if id in others)]

    def note_what_works(self, names: Collection[str], *, asks: bool) -> list[Container]:
        """Return the containers that run well."""
        now, working = time.time(), []
        for container in filter(_is_up, self.inspect(names)):
            is_steady = not judge.of_container(container, now, patient_until=now)
            if is_steady or not container.restart_count:
                working.append(container)
                name, ran_s = container.origin.service, now - container.state.started_at_s
                self.served_s[name] = min(ran_s, self.served_s.get(name, ran_s))
                self.worked.add((name, ""))
                for answer in sites.answers(container) if asks else ():
                    if (finding := judge.of_answer(container, answer, 0, patience_s=0)) is None:
                        self.worked.add((name, answer.site))
                    elif finding.verdict is Verdict.FAILS:
                        self.failed.add((name, answer.site))
        return working

    def note_backends(self, containers: Iterable[Container]) -> None:
        """Note the ports at which some containers answer, if a site uses them."""
        used = backends.used(self.project)
        for container in containers:
            if (name := container.origin.service) in used and not any(sites.sites_of(container)):
                for answer in sites.answers(container, backends.ports_of(container)):
                    if answer.is_good:
                        self.worked.add((name, answer.site))
                    elif (name, answer.site) not in self.worked:
                        self.say(f"not judged: {answer.site}, which had no good HTTP answer before")

    def has_worked(self, finding: Finding) -> bool:
        return (finding.container.origin.service, finding.site) in self.worked

    def findings(
        self,
        containers: Iterable[Container],
        waited_s: float = 0,
        *,
        patience_s: float = 0,
        asks: bool = False,
    ) -> Iterator[Finding]:
        now, absent = time.time(), services.absent(self.cluster)
        patient_until = now - waited_s + patience_s
        for container in containers:
            name = container.origin.service
            served_s = self.served_s.get(name, 0)
            found = [judge.of_container(container, now, patient_until=patient_until, served_s=served_s)]
            ports = (port for port in backends.ports_of(container) if (name, port.name) in self.worked)
            answers = sites.answers(container, ports) if asks and _is_up(container) else ()
            found += (judge.of_answer(container, one, waited_s, patience_s=patience_s) for one in answers)
            for finding in filter(None, found):
                if absent and not self.has_worked(finding):
                    needs = services.needs(self.project.config, [name])
                    if finding.site:  # Its log may not name its backend.
                        needs |= services.undeployed(self.cluster)
                    log = "" if finding.verdict is Verdict.STARTS else self._last_lines(container)
                    finding = judge.excused(finding, absent, needs=needs, log=log)
                yield finding

    def verify(
        self,
        names: Collection[str],
        *,
        patience_s: float,
        asks: bool,
        but: Collection[str] = (),
        fix: Callable[[Finding], bool] = lambda _: False,
    ) -> None:
        """Wait until the containers of some services work, `but` for those with these ids. Raises Failure.

        `fix` returns whether it has done something about a finding, after which the wait begins again.
        """
        began, waiting = time.monotonic(), False
        while True:
            containers = [container for container in self.inspect(names) if container.id not in but]
            if patience_s and any(_is_first_start(container) for container in containers):
                began = time.monotonic()  # The others may need it.
            found = list(
                self.findings(containers, time.monotonic() - began, patience_s=patience_s, asks=asks)
            )
            if any(map(fix, found)):
                began = time.monotonic()
            elif judge.has_failed(found, self.has_worked):
                raise self.failure([f for f in found if f.verdict in (Verdict.FALTERS, Verdict.FAILS)])
            if not (open := [f.container.name for f in found if f.verdict is not Verdict.UNKNOWN]):
                break
            if not waiting:
                self.say(f"wait for {', '.join(dict.fromkeys(open))}")
            waiting = True
            time.sleep(1 if any(finding.site for finding in found) else _EVERY_S)  # Requests fill its log.
        for finding in found:
            self.clients.caller.warn(f"not judged: {finding}")

    def failure(self, findings: Collection[Finding], problem: str = "") -> Failure:
        """Print the containers' last lines, and return the error."""
        self.say_last_lines({finding.container.id: finding.container for finding in findings}.values())
        failure = Failure("; ".join(filter(None, (problem, *map(str, findings)))))
        failure.findings = findings
        return failure

    def say_last_lines(self, containers: Iterable[Container]) -> None:
        """A CI job keeps only these, and a rollback removes the containers."""
        for container in containers:
            lines = self._last_lines(container).splitlines()
            self.say(f"the last lines of {container.name}:{'' if lines else ' none'}")
            for line in lines:
                self.say(f"  {line}")

    def say(self, line: str) -> None:
        self.clients.caller.remark(line.expandtabs())

    def run_step(self, step: str, *arguments: str) -> None:
        """Print a step, and the output of its command of Compose."""
        self.say(step)
        # An attestation has the time of its build, which would make each image a new one.
        variables = {"BUILDX_NO_DEFAULT_ATTESTATIONS": "1", **(self.compose.environment or os.environ)}
        try:
            for line in replace(self.compose, environment=variables).lines(*arguments):
                self.say(f"  {line}")
        except Invalid as error:
            raise Invalid(f"the step '{step}' has failed ({error})", "its output is above") from None

    def _last_lines(self, container: Container) -> str:
        with suppress(Invalid):  # Its logging driver may not support reading.
            return "\n".join(self.docker.lines("logs", f"--tail={_LAST_LINES}", container.id))
        return ""


def _is_up(container: Container) -> bool:
    return container.has_process and container.state.is_healthy


def _is_first_start(container: Container) -> bool:
    health = container.state.health
    return bool(
        container.has_process and not container.restart_count and health and health.status == "starting"
    )
