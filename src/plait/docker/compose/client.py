"""Compose's command, and its answers. Calls raise Invalid with the program's reason."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import takewhile
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Any, TypeVar

import msgspec

from plait.model.checks import Invalid
from plait.model.docker import BRIDGE, DRIVER, AddressPool, NetworkDefinition
from plait.net import programs

OLDEST = (2, 24, 4)
"""The first version of Compose that has the tag `!override`."""
RESET, OVERRIDE = "!reset", "!override"
_LABEL = "com.docker.compose."

_WARNING = re.compile(r'level=warning msg=(?:"((?:\\.|[^"\\])*)"|(\S+))|^WARN\[\d+\] (.*)', re.MULTILINE)
_EXPLAINED = re.compile(
    r"Found orphan containers|a network with name \S+ exists but was not created by compose"
)
"""The move has its own warning of orphans, and an adopted network lacks Compose's label on purpose."""

T = TypeVar("T")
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


class Service(msgspec.Struct, frozen=True):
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
    """A project as `docker compose config` prints it."""

    name: str
    services: dict[str, Service] = {}
    networks: dict[str, Network] = {}
    volumes: dict[str, Volume] = {}

    @property
    def used_networks(self) -> dict[str, Network]:
        used = {key for service in self.services.values() for key in service.networks}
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

    def with_options(self, *options: str) -> "Compose":
        return replace(self, command=(*self.command, *options))

    def active_config(self) -> Config:
        """Return the project with the services of its active profiles."""
        return _decoded(self.run("config", "--format=json"), Config)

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
                )
        return config

    def hashes(self) -> dict[str, str]:
        """Return the digest of each active service's settings, which its containers have as a label.

        Most versions ignore `env_file` for `--hash`, unlike for `up`. So they get the resolved project.
        """
        program = takewhile(lambda word: not word.startswith("-"), self.command)
        command = (*program, "--file=-", "--profile=*", "config", "--hash=*")
        printed = _run(command, self.folder, self.environment, stdin=self.run("config"))
        return dict(line.partition(" ")[::2] for line in printed.splitlines())

    def run_with(self, override: str, *arguments: str) -> None:
        """Run a command with a further file of this text."""
        with NamedTemporaryFile("w", suffix=".yaml") as file:
            print(override, file=file, flush=True)
            self.with_options(f"--file={file.name}").run(*arguments)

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


def _decoded(text: str, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(text, type=kind)
    except msgspec.DecodeError as error:
        raise Invalid(f"Compose's answer can't be read ({error})", "try another version of Compose") from None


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
