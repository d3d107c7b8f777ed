"""Compose's command, and its answers. Calls raise Invalid with the program's reason."""

import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import takewhile
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Any

import msgspec

from plait.docker.compose.known_keys import unknown_parts
from plait.model.checks import Invalid
from plait.model.compose.applications import HOOK
from plait.model.compose.service_data import is_data
from plait.model.engines.docker import BRIDGE, DRIVER, AddressPool, NetworkDefinition
from plait.net.processes import programs

OLDEST = (2, 24, 4)
"""The first version of Compose that has the tag `!override`."""
SCHEDULES = (5, 8)
"""The first version that registers scheduled jobs with Docker."""
LAST_PRUNING = (5, 8, 1)
"""Up to this version, a job or a hook gets only the `Service.resources` that a selected service has, too.

In place of another volume, it gets one that is named by the bare key.
Source: compose-go 2.17, types/project.go (`WithoutUnnecessaryResources`).
"""
RESET, OVERRIDE = "!reset", "!override"
_LABEL = "com.docker.compose."

_WARNING = re.compile(r'level=warning msg=(?:"((?:\\.|[^"\\])*)"|(\S+))|^WARN\[\d+\] (.*)', re.MULTILINE)
_EXPLAINED = re.compile(
    r"Found orphan containers|a network with name \S+ exists but was not created by compose"
    r"|jobs are not started by up"
)
"""The move has its own warning of orphans, starts no job, and adopts networks without Compose's label."""

_TIMEOUT_S = 24 * 3600
"""Compose may build images, or wait for a migration."""


class Mount(msgspec.Struct, frozen=True):
    type: str
    source: str = ""
    target: str = ""
    read_only: bool = False


class Volume(msgspec.Struct, frozen=True):
    name: str
    driver: str = ""
    driver_opts: dict[str, Any] = {}


class FileReference(msgspec.Struct, frozen=True):
    source: str = ""
    target: str = ""


class Triggers(msgspec.Struct, frozen=True):
    manual: bool | None = None
    schedule: tuple[object, ...] = ()


class Service(msgspec.Struct, frozen=True):
    """A service, a job, which has `triggers`, or a hook. A service with a `provider` has no container."""

    image: str = ""
    container_name: str = ""
    hostname: str = ""
    build: dict[str, Any] | None = None
    environment: dict[str, str | None] = {}
    labels: dict[str, str] = {}
    networks: dict[str, dict[str, Any] | None] = {}
    dns: tuple[str, ...] = ()
    dns_search: tuple[str, ...] = ()
    dns_opt: tuple[str, ...] = ()
    expose: tuple[str | int, ...] = ()
    ports: tuple[dict[str, Any], ...] = ()
    depends_on: dict[str, dict[str, Any]] = {}
    volumes: tuple[Mount, ...] = ()
    volumes_from: tuple[str, ...] = ()
    links: tuple[str, ...] = ()
    network_mode: str = ""
    ipc: str = ""
    pid: str = ""
    profiles: tuple[str, ...] = ()
    restart: str = ""
    pull_policy: str = ""
    scale: int | None = None
    deploy: dict[str, Any] = {}
    healthcheck: object = None
    secrets: tuple[FileReference, ...] = ()
    configs: tuple[FileReference, ...] = ()
    models: dict[str, Any] = {}
    pre_start: tuple["Service", ...] = ()
    provider: dict[str, Any] | None = None
    triggers: Triggers | None = None

    @property
    def is_job(self) -> bool:
        return self.triggers is not None

    @property
    def is_scheduled(self) -> bool:
        return self.triggers is not None and bool(self.triggers.schedule)

    @property
    def has_containers(self) -> bool:
        """Whether `docker compose up` creates them."""
        return not self.is_job and self.provider is None

    @property
    def resources(self) -> set[tuple[str, str]]:
        """The kinds and keys of the project's definitions that it uses."""
        return {
            *(("network", key) for key in self.networks),
            *(("volume", mount.source) for mount in self.volumes if mount.type == "volume" and mount.source),
            *(("secret", secret.source) for secret in self.secrets),
            *(("config", config.source) for config in self.configs),
            *(("model", key) for key in self.models),
        }

    @property
    def mounts(self) -> list[Mount]:
        """All that outlast a start. Compose removes the anonymous volumes of a job or a hook with it.

        The target of a hook's own mount begins with `HOOK`, because its service may use that path, too.
        """
        if self.provider is not None:
            return []
        mounts = [mount for mount in self.volumes if mount.source or not self.is_job]
        for number, hook in enumerate(self.pre_start):
            for mount in (mount for mount in hook.volumes if mount.source):
                if any(m.source == mount.source and m.read_only <= mount.read_only for m in mounts):
                    continue
                is_taken = any(other.target == HOOK + mount.target for other in mounts)
                prefix = f"{HOOK}.{number}" if is_taken else HOOK
                mounts.append(msgspec.structs.replace(mount, target=prefix + mount.target))
        return mounts

    @property
    def ties(self) -> list[tuple[str, str]]:
        """The keys by which it needs other services on its own host, each with that service."""
        modes = {"network_mode": self.network_mode, "ipc": self.ipc, "pid": self.pid}
        tied = [(key, mode.partition(":")[2]) for key, mode in modes.items() if mode.startswith("service:")]
        tied += [("volumes_from", each.partition(":")[0]) for each in self.volumes_from]
        tied += [("links", each.partition(":")[0]) for each in self.links]
        contexts = (self.build or {}).get("additional_contexts", {}).values()
        tied += [
            ("additional_contexts", each.partition(":")[2])
            for each in contexts
            if each.startswith("service:")
        ]
        return tied + [(f"hook's {key}", other) for hook in self.pre_start for key, other in hook.ties]

    @property
    def replicas(self) -> int:
        return int(self.deploy.get("replicas", 1)) if self.scale is None else self.scale


class Ipam(msgspec.Struct, frozen=True):
    driver: str = ""
    config: tuple[dict[str, Any], ...] = ()


class Network(msgspec.Struct, frozen=True):
    name: str
    external: bool = False
    internal: bool = False
    enable_ipv4: bool = True
    enable_ipv6: bool = False
    driver: str = ""
    driver_opts: dict[str, str] = {}
    ipam: Ipam = Ipam()
    attachable: bool = False
    labels: dict[str, str] = {}

    @property
    def is_movable(self) -> bool:
        """Whether the project defines it, with drivers that Plait's can replace."""
        has_known_drivers = self.driver in ("", BRIDGE, DRIVER) and self.ipam.driver in (
            "",
            "default",
            DRIVER,
        )
        return has_known_drivers and not self.external

    def definition(self, project: str, key: str) -> NetworkDefinition:
        """Return the bridge that Compose would create."""
        return NetworkDefinition(
            name=self.name,
            pools=tuple(
                AddressPool(
                    pool["subnet"],
                    pool.get("gateway", ""),
                    pool.get("ip_range", ""),
                    pool.get("aux_addresses", {}),
                )
                for pool in self.ipam.config
                if "subnet" in pool
            ),
            options=self.driver_opts,
            labels={name: value.replace("$$", "$") for name, value in self.labels.items()}
            | {f"{_LABEL}project": project, f"{_LABEL}network": key},
            is_internal=self.internal,
            is_attachable=self.attachable,
            has_ipv4=self.enable_ipv4,
            has_ipv6=self.enable_ipv6,
        )


class Config(msgspec.Struct, frozen=True):
    """A project as `docker compose config` prints it. Its jobs, whose names differ, are among the `services`.

    `unknown`: the parts that Plait does not know, and that may start a container or mount something.
    """

    name: str
    services: dict[str, Service] = {}
    networks: dict[str, Network] = {}
    volumes: dict[str, Volume] = {}
    unknown: tuple[str, ...] = ()

    @classmethod
    def of(cls, printed: Mapping[str, Any]) -> "Config":
        """Raises msgspec.ValidationError."""
        services = {**(printed.get("services") or {}), **printed.get("jobs", {})}
        config = msgspec.convert({**printed, "services": services, "unknown": unknown_parts(printed)}, cls)

        def loaded(one: Service) -> Service:
            """See `LAST_PRUNING`."""
            networks = {key: end for key, end in one.networks.items() if key in config.networks}
            return msgspec.structs.replace(one, networks=networks, pre_start=(*map(loaded, one.pre_start),))

        return msgspec.structs.replace(config, services={n: loaded(s) for n, s in config.services.items()})

    @property
    def jobs(self) -> set[str]:
        return {name for name, service in self.services.items() if service.is_job}

    @property
    def scheduled(self) -> set[str]:
        return {name for name, service in self.services.items() if service.is_scheduled}

    def providers_of(self, *services: str) -> list[str]:
        """Return the providers that give services variables. Compose passes these only within one `up`."""
        needed = {
            other for name, one in self.services.items() if name in services for other in one.depends_on
        }
        return [name for name, one in self.services.items() if name in needed and one.provider is not None]

    def needed_providers(self, service: str, active: Collection[str]) -> list[str]:
        """Return those of them that must be on a service's host."""
        needs = self.services[service].depends_on
        return [p for p in self.providers_of(service) if p in active or needs[p].get("required", True)]

    def users_of(self, resource: tuple[str, str]) -> list[str]:
        """Return the services, but not the jobs, that have one of the `Service.resources`."""
        return [name for name, one in self.services.items() if not one.is_job and resource in one.resources]

    def is_portable(self, name: str) -> bool:
        """Whether it is a manual job that does the same on every host, because it mounts no data."""
        job = self.services[name]
        if not job.is_job or job.is_scheduled or job.ties or self.providers_of(name):
            return False
        mounts = (mount for service in self.services.values() for mount in service.mounts)
        written = [mount.source for mount in mounts if mount.source and not mount.read_only]
        return not any(
            mount.type == "volume"
            or any(
                Path(mount.source).is_relative_to(w) or Path(w).is_relative_to(mount.source) for w in written
            )
            for mount in job.mounts
            if is_data(mount.type, mount.source)
        )

    @property
    def used_networks(self) -> dict[str, Network]:
        users = (user for service in self.services.values() for user in (service, *service.pre_start))
        used = {key for user in users for key in user.networks}
        return {key: network for key, network in self.networks.items() if key in used}

    @property
    def movable_networks(self) -> list[Network]:
        return [network for network in self.used_networks.values() if network.is_movable]

    def image_of(self, service: str) -> str:
        return self.services[service].image or f"{self.name}-{service}"


@dataclass(frozen=True, slots=True)
class Compose:
    """Compose's command line for one project, which runs in `folder`."""

    command: tuple[str, ...]
    folder: Path
    environment: Mapping[str, str] | None = None
    warn: Callable[[str], None] | None = None
    """Receives Compose's warnings."""
    version: tuple[int, ...] = ()
    stdin: str = ""
    """The text of `--file=-`."""

    @property
    def program(self) -> tuple[str, ...]:
        """The command without the project's options."""
        return tuple(takewhile(lambda word: not word.startswith("-"), self.command))

    def with_options(self, *options: str) -> "Compose":
        return replace(self, command=(*self.command, *options))

    def active_config(self) -> Config:
        """Return the project with the services of its active profiles."""
        try:
            return Config.of(msgspec.json.decode(self.run("config", "--format=json"), type=dict[str, Any]))
        except msgspec.DecodeError as error:
            problem = f"Compose's answer can't be read ({error})"
            raise Invalid(problem, "try another version of Compose") from None

    def config(self) -> Config:
        """Return the project with the services of all profiles, but for those that Compose can't load."""
        try:
            return self.with_options("--profile=*").active_config()
        except Invalid:
            config = self.active_config()
        for profile in self.run("config", "--profiles").split():
            with suppress(Invalid):
                more = self.with_options(f"--profile={profile}").active_config()
                config = Config(
                    config.name,
                    config.services | more.services,
                    config.networks | more.networks,
                    config.volumes | more.volumes,
                    tuple(dict.fromkeys((*config.unknown, *more.unknown))),
                )
        return config

    def hashes(self, *services: str) -> dict[str, str]:
        """Return the digest of each active service's settings, which its containers have as a label.

        With `services`, return those of these and their dependencies, also outside the active profiles.
        Most versions ignore `env_file` for `--hash`, unlike for `up`. So they get the resolved project.
        """
        command = (*self.program, "--file=-", "--profile=*", "config", "--hash=*")
        printed = _run(command, self.folder, self.environment, stdin=self.run("config", *services))
        return dict(line.partition(" ")[::2] for line in printed.splitlines())

    def run_with(self, override: str, *arguments: str) -> None:
        """Run a command with a further file of this text."""
        with NamedTemporaryFile("w", suffix=".yaml") as file:
            print(override, file=file, flush=True)
            self.with_options(f"--file={file.name}").run(*arguments)

    def lines(self, *arguments: str) -> Iterator[str]:
        """Yield a command's output as it comes, without the warnings that the move explains."""
        try:
            for line in programs.lines(*self.command, *arguments, cwd=self.folder, env=self.environment):
                if not _WARNING.search(line) or any(warnings_in(line)):
                    yield line
        except OSError as error:
            raise Invalid(str(error)) from None

    def run(self, *arguments: str) -> str:
        return _run(
            (*self.command, *arguments), self.folder, self.environment, stdin=self.stdin, warn=self.warn
        )


def find_compose(folder: Path) -> Compose:
    """Return Docker's plugin, or else the program of its own."""
    found = "no Compose"
    for command in (("docker", "compose"), ("docker-compose",)):
        with suppress(Invalid):
            version = _run((*command, "version", "--short")).strip()
            # Some distributions' builds have the version "dev".
            numbers = tuple(map(int, re.findall(r"\d+", version)))[:3]
            if (numbers or OLDEST) >= OLDEST:
                return Compose(command, folder, version=numbers)
            found = f"Compose {version}"
    raise Invalid(f"this host has {found}", f"install Compose {'.'.join(map(str, OLDEST))} or newer")


def warnings_in(output: str) -> Iterator[str]:
    """Yield the warnings in Compose's error output, which has the format of logrus."""
    for quoted, word, plain in _WARNING.findall(output):
        text = (
            re.sub(r"\\(.)", lambda escape: " " if escape[1] in "nt" else escape[1], quoted) or word or plain
        )
        if not _EXPLAINED.match(text):
            yield text.strip()


def _run(
    command: Sequence[str],
    folder: Path | None = None,
    env: Mapping[str, str] | None = None,
    *,
    stdin: str = "",
    warn: Callable[[str], None] | None = None,
) -> str:
    try:
        done = programs.run(*command, stdin=stdin, cwd=folder, env=env, timeout_s=_TIMEOUT_S)
    except TimeoutError as error:
        raise Invalid(f"{command[0]} has {error.strerror}", "check that Docker answers") from None
    except OSError as error:
        raise Invalid(f"{command[0]} can't be run ({error.strerror})", "install Docker") from None
    if warn is not None:
        for warning in warnings_in(done.stderr):
            warn(f"Compose: {warning}")
    if done.returncode:
        reason = done.last_error or f"{command[0]} has ended with status {done.returncode}"
        raise Invalid(reason.removeprefix("Error response from daemon: "))
    return done.stdout
