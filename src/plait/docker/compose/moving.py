"""Move the services of a Compose project between hosts, and the project to Plait and back.

Rule 1: all checks, pulls and builds come before the first container stops.
Rule 2: a host's first move leaves each container that stays as it is. Later moves deploy.
Only a host without an agent has to recreate them: see `agentless`.
Rule 3: the steps follow from Docker's present state, so a repeated command finishes an interrupted one.
Rule 4: a failed deployment is not undone, because the former files are gone. The error has Docker's state.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from tempfile import NamedTemporaryFile
from typing import Any, NamedTuple, Protocol, TypeVar

from plait.docker.adoption import adopting
from plait.docker.adoption.facts import ask_agent, host_state
from plait.docker.compose import agentless, grants, obstacles
from plait.docker.compose.client import (
    Compose,
    Container,
    all_containers,
    docker,
    find_compose,
    present_networks,
)
from plait.docker.compose.folder import ProjectFolder, Texts
from plait.docker.compose.override import has_added_resolver, host_lines
from plait.docker.compose.placing import Choice, Placement
from plait.frontends.engines import options
from plait.intent import Intent, NotFound
from plait.intent.cluster.applications import container_ports
from plait.model.applications import Application, Mode, hosts_of, running_ports
from plait.model.checks import Invalid
from plait.model.docker import BRIDGE, COMPOSE_PROJECT, DRIVER, OVERRIDE_FILE, plait_name
from plait.model.entities import DEFAULT_PROJECT
from plait.store.api import StoreError

R = TypeVar("R")


class Caller(Protocol):
    """The command's access to the agent, the store and its user."""

    @property
    def agent_socket(self) -> str: ...

    def run(self, work: Callable[[Intent], Awaitable[R]]) -> R: ...

    def wait(self, work: Coroutine[Any, Any, R]) -> R: ...

    def in_file(self, name: str, kind: type[R]) -> tuple[R | None, str]: ...

    def warn(self, text: str) -> None: ...


class Whereabouts(NamedTuple):
    """The hosts of a service after a move. Docker says whether it runs here, and the store where else."""

    service: str
    belongs_to: list[str]
    runs_on: list[str]


class Mover:
    """Moves the project of a folder on this host. `say` prints progress.

    All methods raise Invalid, IntentError and StoreError.
    """

    def __init__(self, folder: ProjectFolder, caller: Caller, say: Callable[[str], None]) -> None:
        self._caller, self._say, self._socket = caller, say, caller.agent_socket
        self._before = folder.read()
        self._plain = find_compose(folder.path).with_options(*folder.options())
        self.config = config = self._plain.config()
        if self._before.project not in ("", config.name):
            raise Invalid(
                f"{folder.override} belongs to project {self._before.project!r}",
                f"give {config.name!r} a folder of its own, or delete that file if it is a copy",
            )
        self._containers, self._networks = all_containers(), present_networks()
        self._own = self._own_among(self._containers)
        obstacles.check_files(folder, config.name, self._containers)
        neighbours = {each.project for each in self._containers if each.folder == str(folder.files[0].parent)}
        self.folder = replace(folder, is_shared=bool(neighbours - {config.name}))
        self._wanted = {*_services(_running(self._own)), *self._plain.run("config", "--services").split()}
        self._movable = [each for each in config.used_networks.values() if each.is_movable]
        self.host, self._adopted = self._ask_for_adoptions()
        self._has_agent = bool(self.host)
        self.here: list[str] = []
        """The services that this host is to run after the move, without those of inactive profiles."""
        self._options = {
            each.name: each.driver_opts | self._networks.get(each.name, each).driver_opts
            for each in config.used_networks.values()
        }
        projects = (given.get("plait.project") for given in self._options.values())
        self._project = next(filter(None, projects), DEFAULT_PROJECT)

    def move(
        self, choice: Choice, named: Collection[str], *, renumber: bool, starts: bool, is_dry: bool
    ) -> list[Whereabouts]:
        """Adopt the networks, place this host's services, remove the others, and start its own."""
        config, caller = self.config, self._caller
        obstacles.check_names(config, named)
        plan = caller.run(lambda intent: self._plan_networks(intent, renumber=renumber))
        plan.check()
        stored, runs_on = caller.run(self._read_cluster)
        placement = Placement(
            config=config,
            host=self.host,
            choice=choice,
            named=frozenset(named),
            networks=self._plait_networks(plan),
            runs_on=runs_on,
            present=frozenset(_services(each for each in self._containers if each.project == config.name)),
            in_folder=self._before.services if self._before.project else None,
        )
        warnings = caller.run(
            lambda to: obstacles.check_labels(config, placement.networks, to.within(self._project))
        )
        placed = placement(stored)
        if confined := caller.run(lambda to: grants.confined_member(to.store, self.host)):
            grants.check_move(confined, stored, placed)
        here = placed.services_of(self.host) & config.services.keys()
        bridges = [name for name in plan.networks if self._driver(name) == BRIDGE]
        if choice is Choice.AS_BEFORE and self.host not in stored.hosts:
            self._refuse_copies(placed, here, runs_on, has_bridge=bool(bridges))
        obstacles.check_split(config, here)
        replaced = [] if self._has_agent else bridges
        stale = [each for each in self._own if replaced and each.service in here]
        self._check_recreation(replaced, stale)
        agentless.check_unchanged(config, stale)
        if stale:
            warnings.append("no agent adopts networks here, so the containers are recreated from the files")
        texts = self._checked_texts(here, is_whole=self.host in placed.default_hosts)
        is_first = bool(bridges) or not (self.host in stored.hosts or self._before.project)
        self.here = sorted(here & {*self._wanted, *named})
        started = set(self.here if starts else ())
        if is_first:
            started -= {each.service for each in self._own if each.has_run or not each.error}
        started.update(_services(_running(stale)))
        for warning in (*plan.warnings, *warnings, *self._warnings(stored, placed, here, texts)):
            caller.warn(warning)
        if not plan.has_host_uplink:
            caller.warn("egress and published ports need an external network: 'plait host-uplink enable'")
        if is_dry:
            return self._whereabouts(placed, runs_on)

        self._fetch_images(started)
        leaving = [each for each in self._own if each.service not in here]
        if any(step.action == "join" for step in plan.steps):
            self._remove(leaving)  # A second database must not enter the network of the first.
            leaving = []
        caller.wait(adopting.carry_out(self._socket, plan, say=self._say))
        if placed.name == config.name and not confined:
            placed = caller.run(
                lambda to: to.within(self._project).applications.change(config.name, placement)
            )
        self._tell_agent(placed_in=self._project)
        self.folder.write(texts)
        self._remove(leaving)
        if not is_first:
            self._restore_policies(here)
        compose = self._plain.with_options(f"--file={self.folder.override}")
        self._stop(stale)
        self._remove_networks(replaced)
        _recreate(compose, stale)
        # An older Compose recreates a container later if --no-deps has hidden its dependencies.
        stopped = {each.service for each in self._own if not each.is_running} & here - started
        sparing = ("--no-recreate", "--no-deps") if stopped else ("--no-recreate",)
        self._start(compose, started, *(sparing if is_first else ()), *_scales(stale, started))
        return self._whereabouts(placed, caller.run(self._read_cluster)[1])

    def move_back(self, *, is_dry: bool) -> list[Whereabouts]:
        """Restore the bridges, and run the whole project here, unless another host has its data."""
        config, caller = self.config, self._caller
        if not self._has_agent:
            with suppress(Invalid, StoreError):
                caller.run(self._learn_host)
        names = [
            each.name for each in config.networks.values() if not each.external and each.driver != DRIVER
        ]
        adopted = tuple(name for name in names if name in self._adopted)
        of_file = [name for name in names if self._driver(name) == DRIVER and name not in adopted]
        if not (adopted or of_file or self._before.project or self.folder.unmoved() != self._before):
            if not is_dry:
                self._leave()  # The user may have moved it back by hand.
            raise Invalid(f"project {config.name!r} is not moved", "'docker compose up -d' starts it")
        here = self._placed_here()
        is_whole = self._has_all_data(here)
        self.here = sorted(self._wanted) if is_whole else []
        # A move without adoption has created these containers with Plait's networks, or with its resolver.
        stale = [
            each
            for each in self._own
            if of_file or has_added_resolver(config.services[each.service], each) or _is_parked(each, here)
        ]
        self._check_recreation(of_file, stale)
        selection = adopting.Selection(adopted)
        plan = caller.wait(adopting.plan_undo(self._socket, selection)) if adopted else adopting.Plan()
        plan.check()
        for warning in plan.warnings if is_whole else ():
            caller.warn(warning)
        if (texts := self.folder.unmoved()).override:
            caller.warn(
                f"other projects may read {self.folder.env_file}: remove Plait's lines there yourself"
            )
        if is_dry:
            return self._whereabouts(None, {})

        stay = {each.service for each in self._own if each not in _running(stale)} & here
        started = self._wanted - stay if is_whole else set()
        self._fetch_images(started)
        if is_whole:
            self._stop(stale)
        else:
            self._remove(self._own)
        caller.wait(adopting.carry_out(self._socket, plan, say=self._say))
        self._leave()  # Until then the agent would restore the networks.
        self._remove_networks(of_file)
        self.folder.write(texts)
        self._restore_policies(started)
        _recreate(self._plain, [each for each in stale if is_whole or each.is_holder])
        self._start(self._plain, started, "--no-deps", "--no-recreate", *_scales(stale, started))
        return self._whereabouts(None, {})

    # -- the present state

    def _ask_for_adoptions(self) -> tuple[str, Collection[str]]:
        """Return this host's name and its adopted networks; neither without an agent, unless it is needed."""
        try:
            state = self._caller.wait(host_state(self._socket))
        except Invalid:
            ours = (self._networks[each.name] for each in self._movable if self._driver(each.name) == DRIVER)
            if not self._movable or any(COMPOSE_PROJECT not in network.labels for network in ours):
                raise
            return "", ()
        return state.host, state.adoptions.keys()

    async def _learn_host(self, intent: Intent) -> None:
        new = (each for each in self._movable if self._driver(each.name) != DRIVER)
        self.host = await agentless.host_name(new, intent)

    async def _read_cluster(self, intent: Intent) -> tuple[Application, dict[str, list[str]]]:
        """Return the stored application or a blank one, and the other hosts that run each service."""
        applications, name = intent.within(self._project).applications, plait_name(self.config.name)
        stored = await applications.named(name) or applications.blank(name)
        ports = (
            port for port in await container_ports(intent.store, self._project) if port.host != self.host
        )
        return stored, {name: hosts_of(own) for name, own in running_ports(stored, ports).items()}

    def _placed_here(self) -> set[str]:
        """Return this host's services, also without the store."""
        with suppress(StoreError):
            if here := self._caller.run(self._read_cluster)[0].services_of(self.host):
                return here
        if self._before.project:
            return set(self._before.services or self.config.services)
        return {each.service for each in self._own if each.has_run}

    def _driver(self, network: str) -> str | None:
        return self._networks[network].driver if network in self._networks else None

    def _own_among(self, containers: Iterable[Container]) -> list[Container]:
        name, services = self.config.name, self.config.services
        return [each for each in containers if each.project == name and each.service in services]

    def _whereabouts(self, placed: Application | None, runs_on: Mapping[str, list[str]]) -> list[Whereabouts]:
        running = _services(_running(self._own_among(all_containers())))
        hosts = {service.name: service.hosts for service in placed.services} if placed else {}
        return [
            Whereabouts(name, [*hosts.get(name, ())], sorted({*runs_on.get(name, ()), *own}))
            for name in sorted(self.config.services)
            for own in [[self.host] if name in running else []]
        ]

    # -- checks

    async def _plan_networks(self, intent: Intent, *, renumber: bool) -> adopting.Plan:
        """A shared bridge has other projects' containers, so it stays unless the project has no other."""
        if not self._has_agent:
            stays = agentless.network_file(self.config).remarks
            await self._learn_host(intent)
            names = {each.name: agentless.name_in_plait(each) for each in self._movable}
            return adopting.Plan(warnings=[*stays], networks=names)
        own, external, remarks = [], [], []
        for key, network in self.config.used_networks.items():
            if network.external:
                external.append(network.name)
            elif not network.is_movable:
                remarks.append(f"network {network.name!r} stays as it is, because it has another driver")
            elif network.driver != DRIVER or self._driver(network.name) == BRIDGE:
                own.append(network.definition(self.config.name, key))
        remarks += (
            f"the files' change of 'internal' does not apply to network {each.name!r}: give it a new name"
            for each in own
            if each.name in self._networks and self._networks[each.name].internal != each.is_internal
        )
        for name in [name for name in external if own and self._driver(name) == BRIDGE]:
            remarks.append(
                f"the external network {name!r} stays a bridge: 'plait docker adopt {name}' adopts it"
            )
            external.remove(name)
        plan = await adopting.plan_project(
            self._socket, intent.store, self.config.name, own, external=external, renumber=renumber
        )
        plan.note(remarks)
        return plan

    def _plait_networks(self, plan: adopting.Plan) -> dict[str, str]:
        """Return the names in Plait by those in Docker; "" for a network that has none of its own choice."""
        by_user = {
            each.name: options.read(self._options[each.name]).network or ""
            for each in self.config.used_networks.values()
            if DRIVER in (each.driver, self._driver(each.name))
        }
        if not (by_user or plan.networks):
            reason = "; ".join(plan.warnings) or "all its services have a network_mode"
            raise Invalid(f"project {self.config.name!r} has no network to move: {reason}")
        return by_user | plan.networks

    def _refuse_copies(
        self, placed: Application, here: set[str], runs_on: Mapping[str, list[str]], *, has_bridge: bool
    ) -> None:
        """Refuse another host's service that nobody has named. An override file may be a copy of its own."""
        running = _services(_running(self._own))
        for service in (each for each in placed.services if each.name in here & self._wanted):
            hosts = runs_on.get(service.name) or sorted({*service.hosts} - {self.host})
            if hosts and not (service.name in running and (has_bridge or runs_on.get(service.name))):
                verb = "runs on" if runs_on.get(service.name) else "belongs to"
                raise Invalid(
                    f"service {service.name!r} {verb} {', '.join(hosts)}", "name the services of this host"
                )

    def _check_recreation(self, networks: Collection[str], stale: Iterable[Container]) -> None:
        obstacles.check_strangers(networks, [each for each in self._containers if each not in self._own])
        obstacles.check_variables(self.config, stale)

    def _has_all_data(self, here: Collection[str]) -> bool:
        """Whether the whole project can run here. Raises Invalid if it can run on no single host."""
        with_data = {name for name in self._wanted if self.config.services[name].has_data}
        away, own = (", ".join(sorted(names)) for names in (with_data - {*here}, with_data & {*here}))
        if away and own:
            raise Invalid(
                f"this host has the data of {own}, but not that of {away}",
                "first give one host all services with data, and take them from the others",
            )
        if away:
            self._caller.warn(f"nothing is started, because services with data are not placed here: {away}")
        return not away

    def _checked_texts(self, here: set[str], *, is_whole: bool) -> Texts:
        """Return the project's files, once Compose has read them as `up` will."""
        named = [] if is_whole and here == self.config.services.keys() else sorted(here) or ["-"]
        zone = "" if self._has_agent else self._caller.in_file("dns_zone", str)[0] or "plait.internal"
        lines = [] if self._has_agent else [*agentless.network_file(self.config).lines]
        lines += host_lines(self.config, here, self._own, zone=zone)
        texts = self.folder.moved(self.config.name, lines, named)
        with NamedTemporaryFile("w", suffix=".yaml", buffering=1) as draft:
            draft.write(texts.override)
            self._plain.with_options(f"--file={draft.name}").run("config", "--quiet")
        return texts

    def _warnings(
        self, stored: Application, placed: Application, here: set[str], texts: Texts
    ) -> Iterator[str]:
        config = self.config
        if here != stored.services_of(self.host):
            yield from (*obstacles.split_volumes(config, here), *obstacles.split_addresses(config, here))
        for service in (each for each in placed.services if each.name in config.services):
            name, others = service.name, ", ".join(sorted({*service.hosts} - {self.host}))
            own = [each for each in self._own if each.service == name and each.has_run]
            has_data = config.services[name].has_data or any(each.is_holder for each in own)
            if has_data and others and name in here - stored.services_of(self.host):
                yield f"service {name!r} also belongs to {others}, and the copy here has data of its own"
            if has_data and name not in here and any(each.is_running or not each.is_holder for each in own):
                yield f"the data of service {name!r} stays on this host, and no other host uses it"
        running = {*_services(_running(self._own))}
        for name in sorted(running & here):
            if left := ", ".join(sorted(config.services[name].depends_on.keys() & running - here)):
                yield f"if {name!r} remembers the address of {left}, restart it once another host runs that"
        if unplaced := " ".join(
            s.name for s in placed.services if not s.hosts and s.mode is not Mode.OPTIONAL
        ):
            yield f"some services have no host: run 'plait docker move --add {unplaced}' on one"
        if placed.name != config.name:
            yield "the project's name is too long for an application, so hosts refuse none of its services"
        if texts.has_lines and not self._before.has_lines and here != stored.services_of(self.host):
            yield f"Compose's --project-directory no longer finds this project: use 'cd {self.folder.path}'"
        if (here != config.services.keys() or not self._has_agent) and (
            self.folder.has_named_files or not self.folder.is_found(texts)
        ):
            command = self.folder.start_command(texts)
            yield f"Compose needs {OVERRIDE_FILE} on this host: from now on, run: {command}"

    # -- steps

    def _fetch_images(self, services: Iterable[str]) -> None:
        for name in sorted(services):
            try:
                docker("image", "inspect", self.config.image_of(name))
            except Invalid:
                verb = "build" if self.config.services[name].build else "pull"
                self._say(f"{verb} the image of {name}")
                self._plain.run(verb, name)

    def _stop(self, containers: Iterable[Container]) -> None:
        if services := _services(_running(containers)):
            self._say(f"stop {', '.join(services)}")
            self._plain.run("stop", *services)

    def _remove(self, containers: Sequence[Container]) -> None:
        self._stop(containers)
        for each in containers:
            docker(*(("update", "--restart=no") if each.is_holder else ("rm",)), each.name)

    def _remove_networks(self, names: Collection[str]) -> None:
        if names:
            self._say(f"replace the networks {', '.join(names)}")
            docker("network", "rm", *names)

    def _restore_policies(self, services: Collection[str]) -> None:
        """Undo `_remove` for the containers that have held their volumes."""
        for each in (each for each in self._own if each.service in services and each.is_holder):
            if not each.is_running and (policy := self.config.services[each.service].restart):
                docker("update", f"--restart={policy}", each.name)

    def _start(self, compose: Compose, services: Collection[str], *flags: str) -> None:
        if not services:
            return
        self._say(f"start {', '.join(sorted(services))}")
        try:
            compose.run("up", "--detach", *flags, *sorted(services))
        except Invalid as error:
            running = _services(_running(self._own_among(all_containers())))
            down = sorted({*services} - {*running})
            state = f"running here: {', '.join(running) or 'none'}; not running: {', '.join(down) or 'none'}"
            raise Invalid(f"{error} ({state})", "see 'docker compose logs', and run this again") from None

    def _leave(self) -> None:
        """End the guard on this host, and take the host out of the application."""
        self._tell_agent(placed_in="")
        name = plait_name(self.config.name)
        try:
            with suppress(NotFound):
                self._caller.run(lambda to: to.within(self._project).applications.leave(name, self.host))
        except StoreError as error:
            self._caller.warn(f"application {name!r} still has this host ({error}): run this again later")

    def _tell_agent(self, *, placed_in: str) -> None:
        if not self._has_agent:
            return
        name, folder = self.config.name, str(self.folder.path)
        self._caller.wait(
            ask_agent(self._socket, "moved", project=name, folder=folder, services=(), placed_in=placed_in)
        )


def _recreate(compose: Compose, stopped: Sequence[Container]) -> None:
    """Compose gives the new containers the anonymous volumes, which `down` would lose."""
    if services := _services(stopped):
        compose.run(
            "up", "--no-start", "--no-deps", "--force-recreate", *_scales(stopped, services), *services
        )


def _scales(containers: Iterable[Container], services: Collection[str]) -> list[str]:
    """Return the options that keep a scale which a command has set, and which the files lack."""
    counts = Counter(each.service for each in containers if each.service in services)
    return [f"--scale={name}={count}" for name, count in counts.items() if count > 1]


def _is_parked(container: Container, here: Collection[str]) -> bool:
    """Whether an earlier release has created a container only to hold its volumes."""
    return container.service not in here and "none" in container.networks


def _running(containers: Iterable[Container]) -> list[Container]:
    return [each for each in containers if each.is_running]


def _services(containers: Iterable[Container]) -> list[str]:
    return sorted({each.service for each in containers})
