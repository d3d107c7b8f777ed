"""Takes the steps of a plan, and decides nothing.

A failed deployment is not undone, because the former files are gone. The error has Docker's state.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import assert_never

import msgspec

from plait.docker.adoption.facts import ask_agent
from plait.docker.compose import reading, schedules, steps
from plait.docker.compose.departure import Departure
from plait.docker.compose.facts import Project, running
from plait.docker.compose.folder import LINK, is_override
from plait.docker.compose.handover import Handover
from plait.docker.compose.reading import Clients
from plait.docker.compose.steps import Step
from plait.intent import Intent, IntentError, NotFound
from plait.model.checks import Invalid
from plait.model.engines.docker import plait_name
from plait.net.docker.engine import DockerEngine
from plait.store.api import StoreError

_LAST_LINES = 50


@dataclass(frozen=True, slots=True)
class Executor:
    project: Project
    clients: Clients

    def take(self, step: Step) -> None:
        """Raises Invalid, IntentError and StoreError."""
        clients, folder = self.clients, self.project.files.folder
        match step:
            case steps.FetchImages(services, override):
                self._fetch_images(services, override)
            case steps.SwapNetwork(swap):
                self._ask_agent("adopt", swap.adoption)
            case steps.RemoveNetworks(names):
                for name in names:
                    clients.docker(partial(DockerEngine.remove_network, network=name))
            case steps.Place(placement):
                self._in_store(lambda to: to.applications.change(placement.config.name, placement))
            case steps.TakeData(handover):
                self._take_data(handover)
            case steps.RecordData(departures):
                for departure in departures:
                    self._record_data(departure)
            case steps.RecordMounts(service):
                name = self.project.config.name
                self._as_this_host(lambda to: to.applications.change_data(name, service, step.record))
            case steps.CompareCopies():
                step.check(reading.with_contents(self.project, clients))
            case steps.Leave():
                self._leave(step)
            case steps.Guard(moved) | steps.NoteLabels(moved):
                self._ask_agent("moved", moved)
            case steps.KeepUsersText():
                folder.keep_users_text()
            case steps.BackUp(name):
                folder.back_up(name)
            case steps.WriteFiles(texts):
                folder.write(texts)
            case steps.Stop(services):
                clients.compose.run("stop", *services)
            case steps.RemoveOrphans(containers):
                for container in running(containers):
                    clients.docker(partial(DockerEngine.stop, id=container.id))
                self.take(steps.Remove(containers))
            case steps.Remove(containers):
                for container in containers:
                    clients.docker(partial(DockerEngine.remove_container, id=container.id))
            case steps.SetRestart(container, policy):
                clients.docker(partial(DockerEngine.set_restart_policy, id=container.id, policy=policy))
            case steps.Recreate():
                self.up(step, "--no-start", "--no-deps", "--force-recreate")
            case steps.Start():
                self._start(step)
            case steps.Unschedule(jobs):
                schedules.unregister(clients.compose, self.project.config, jobs)
            case steps.Schedule():
                self.up(step, "--no-start", "--no-deps", "--no-recreate")
            case _:
                assert_never(step)

    def _fetch_images(self, services: Sequence[str], override: str) -> None:
        flags = "--no-start", "--no-recreate", "--no-deps", "--remove-orphans=false"
        try:
            self.clients.compose.run_with(override, "up", *flags, *services)
        except Invalid as error:
            problem = f"Compose can't get the images of {', '.join(services)} ({error})"
            raise Invalid(problem, "pull or build them, and run this again") from None

    def _ask_agent(self, call: str, request: msgspec.Struct) -> None:
        caller = self.clients.caller
        caller.wait(ask_agent(caller.agent_socket, call, **msgspec.to_builtins(request)))

    def _in_store(self, work: Callable[[Intent], Awaitable[object]]) -> None:
        self.clients.caller.run(lambda intent: work(intent.within(self.project.plait_project)))

    def _as_this_host(self, work: Callable[[Intent], Awaitable[object]]) -> None:
        """A confined host records its data through a manager, as its agent does."""
        from plait.cluster.confinement.forwarding import for_member  # Most deployments need no certificates.

        url = self.clients.caller.store_url
        self._in_store(lambda to: work(Intent(for_member(url, to.store), project=to.project)))

    def _take_data(self, handover: Handover) -> None:
        arguments = self.project.config.name, handover.service, handover.machine
        has_data, mounts = handover.has_data, handover.mounts
        self._as_this_host(lambda to: to.applications.hand_over(*arguments, has_data=has_data, mounts=mounts))

    def _record_data(self, departure: Departure) -> None:
        """A failure leaves the contents unknown, which counts as data."""
        edit = departure.record(reading.with_contents(self.project, self.clients))
        try:
            with suppress(NotFound):
                name = plait_name(self.project.config.name)
                self._as_this_host(lambda to: to.applications.change_data(name, departure.service, edit))
        except (IntentError, StoreError) as error:
            problem = f"the data of service {departure.service!r} is not recorded ({error})"
            self.clients.caller.warn(f"{problem}: the next host will ask about all its paths")

    def _leave(self, step: steps.Leave) -> None:
        try:
            with suppress(NotFound):
                self._in_store(lambda to: to.applications.leave(step.application, step.host))
        except StoreError as error:
            problem = f"application {step.application!r} still has this host ({error})"
            self.clients.caller.warn(f"{problem}: run this again later")

    def _start(self, step: steps.Start) -> None:
        flags = [] if step.deploys else ["--no-recreate"]
        if not step.with_dependencies:
            flags.append("--no-deps")
        try:
            self.up(step, "--detach", *flags)
        except Invalid as error:
            up = sorted(reading.read_running(self.project, self.clients))
            services = self.project.config.services
            down = [name for name in step.services if name not in up and services[name].has_containers]
            state = f"running here: {', '.join(up) or 'none'}; not running: {', '.join(down) or 'none'}"
            with suppress(Invalid):
                self._show_last_lines()
            raise Invalid(f"{error} ({state})", "see 'docker compose logs', and run this again") from None

    def _show_last_lines(self) -> None:
        """Print the end of the logs of the services that have failed, because a CI job keeps only this."""
        failed = {
            container.origin.service
            for container in self.clients.docker(DockerEngine.inspect)
            if container.origin.project == self.project.config.name
            and container.origin.service in self.project.config.services
            and (container.state.exit_code or (container.state.running and not container.state.is_healthy))
        }
        if failed:
            text = self.clients.compose.run("logs", "--no-color", f"--tail={_LAST_LINES}", *sorted(failed))
            for line in text.replace("\x1b[2K", "").splitlines():  # Compose 2.26 clears each line.
                self.clients.caller.remark(line.expandtabs())

    def up(self, step: steps.Start | steps.Recreate | steps.Schedule, *flags: str) -> None:
        compose, folder, config = self.clients.compose, self.project.files.folder, self.project.config
        # Containers name their files in a label, and a move back removes this file.
        if folder.read().undo_starts is None:
            # A job's settings include that label, so they must be those of the user's own `up`.
            is_linked = bool(config.scheduled) and is_override(folder.path / LINK)
            compose = compose.with_options(f"--file={folder.path / LINK if is_linked else folder.override}")
        scales = (f"--scale={service}={count}" for service, count in step.scales.items())
        up = partial(compose.run, "up", *flags, *scales, *steps.with_providers(self.project, step.services))
        if isinstance(step, steps.Schedule):
            schedules.replacing_changed(compose, config, up)
        else:
            schedules.ignoring_changed(up)
