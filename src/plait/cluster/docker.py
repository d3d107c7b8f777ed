"""This host's Docker: Plait's resolver in its configuration, and the restart after which Docker uses it.

Only hosts on which Plait can't answer first need this: those without an agent, or with an old kernel.

Rule 1: dockerd reads `dns` only when it starts, and a restart stops its containers. So Docker is restarted
only while no container runs and it is in no swarm; otherwise the restart is left to the operator.
Rule 2: a record beside the configuration has its former text, so that `undo` restores the file exactly.
Source: dockerd(8), "Configuration reload behavior".
"""

import asyncio
import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from plait.cluster import services
from plait.cluster.files import write
from plait.cluster.services import MachineError
from plait.cluster.steps import Say, Step
from plait.intent.errors import counted
from plait.model import formats
from plait.model.engines.docker import DRIVER
from plait.model.networks.host_address import LINK_LOCAL_V4, RESOLVERS
from plait.net.containers import dns_redirect
from plait.net.docker import dockerd
from plait.net.docker.dockerd import DAEMON_JSON
from plait.net.docker.engine import TROUBLE, DockerEngine
from plait.net.host_uplink.docker_dns import (
    RELAYS_TABLE,
    chosen_servers,
    read_record,
    record_file,
    stand_in,
    with_resolver,
)
from plait.net.ip import host_dns
from plait.net.netfilter import nftables
from plait.runtime import agentless
from plait.runtime.input_file import document_text, read_bytes

FILE = DAEMON_JSON
_UNIT = "docker.service"
_SOCKET = Path("/run/docker.sock")
"""The socket of that unit."""
NO_SNAP = "Plait does not support Docker's snap: install docker-ce or docker.io instead"
OWN_DNS = f"'--dns {LINK_LOCAL_V4}' (Compose's dns)"
UNDO_SET_UP = f"run 'plait docker setup --undo', and start Plait's containers with {OWN_DNS}"
_TIMEOUT_S = 10
_UNDONE = Path("/run/plait/docker-undone")
"""Written when the resolver is removed from the file of a running dockerd, which keeps using it."""
_BY_HAND = "restart Docker, for example with 'systemctl restart docker'"


@dataclass(frozen=True, slots=True)
class Configuration:
    """A daemon.json. All methods raise MachineError, and never change a file that Docker could not read."""

    file: Path = FILE

    def servers(self) -> list[str]:
        """Return the DNS servers of containers."""
        return [str(server) for server in self._parse_settings(self._read_text()).get("dns") or ()]

    def data_root(self) -> Path:
        """Return the folder of Docker's images and volumes."""
        return Path(str(self._parse_settings(self._read_text()).get("data-root") or "/var/lib/docker"))

    def has_containers(self) -> bool:
        """Whether Docker has any container, also while it is stopped."""
        return any(self.data_root().glob("containers/*"))

    def add_resolver(self) -> bool:
        """Put Plait's resolver before the former servers, or this host's; return whether the file changed."""
        text, before = self._read_text(), self.servers()
        former = read_record(self.file)
        others = [server for server in former.in_order(before) if _answers_containers(server)]
        others = others or [server for server in host_dns.of_containers() if server not in RESOLVERS]
        if LINK_LOCAL_V4 not in before or not self._is_changed():
            record = with_resolver(text, others)
        elif before == former.dns:
            record = with_resolver(former.before, others)
        else:  # The operator has edited the list, whose order then stays.
            record, others = None, sorted(others, key=lambda server: server == former.first)
        wanted = [*RESOLVERS, *others] if record is None else record.dns
        if wanted == before:
            return False
        if record is not None:
            _replace_file(self._record_file, formats.encode(record).decode(), mode=0o600)
        _replace_file(self.file, _as_text({**self._parse_settings(text), "dns": wanted}))
        return True

    def is_in_force(self) -> bool:
        """Whether a dockerd runs that has started after `add_resolver`. Raises OSError before that call."""
        return dockerd.running() is not None and not _started_before(self._record_file)

    def may_have_resolver(self) -> bool:
        """Whether `remove_resolver` may have work to do. Raises nothing."""
        try:
            if self._record_file.exists():
                return True
            return LINK_LOCAL_V4 in document_text(read_bytes(self.file), "replace")
        except OSError:
            return False

    def remove_resolver(self) -> bool:
        """Undo `add_resolver`, and keep the operator's later changes; return whether the file changed."""
        if not self._is_changed():
            return False
        text, record = self._read_text(), read_record(self.file)
        settings, former = self._parse_settings(text), self._parse_settings(record.before)
        if settings.get("dns") == record.dns:
            servers = former.get("dns")
        else:
            servers = record.in_order(self.servers()) or None
        wanted = {**settings, "dns": servers}
        if servers is None and former.get("dns", ()) is not None:
            del wanted["dns"]
        if wanted != settings:
            _replace_file(self.file, record.before if wanted == former else _as_text(wanted))
        _replace_file(self._record_file, None)
        return wanted != settings

    def _is_changed(self) -> bool:
        # The record may be missing. If the address is the only one in the list, it is Amazon's resolver.
        return self._record_file.exists() or self.servers()[:-1][:1] == [LINK_LOCAL_V4]

    @property
    def _record_file(self) -> Path:
        return record_file(self.file)

    def _read_text(self) -> str | None:
        try:
            return document_text(read_bytes(self.file))
        except FileNotFoundError:
            return None
        except OSError as error:
            raise MachineError(f"{self.file} can't be read: {error.strerror}") from None
        except UnicodeDecodeError:
            raise MachineError(f"{self.file} is not UTF-8 text: fix it first") from None

    def _parse_settings(self, text: str | None) -> dict[str, Any]:
        try:
            # Docker also accepts an empty file.
            settings = json.loads((text or "").strip() or "{}")
        except ValueError as error:
            raise MachineError(f"{self.file} is not valid JSON ({error}): fix it first") from None
        if not isinstance(settings, dict) or not isinstance(settings.get("dns"), list | None):
            raise MachineError(f"{self.file} is not a valid Docker configuration: fix it first")
        return settings


def is_installed() -> bool:
    """Whether this host has Docker, running or not."""
    return _SOCKET.exists() or not services.missing({"docker.io": "dockerd"})


def needs_setup() -> bool:
    """Whether an agent on this host can't answer containers' queries before Docker does."""
    return not dns_redirect.is_supported() or ((daemon := dockerd.running()) is not None and daemon.is_snap)


def set_up(file: Path = FILE) -> str | None:
    """Make Plait's resolver the containers' first DNS server; return the operator's task, or None.

    Docker is restarted only for its own `FILE`. Raises MachineError, and then leaves the file unchanged.
    """
    configuration = Configuration(file)
    if file == FILE and (daemon := dockerd.running()):
        _refuse_flags(daemon)
    is_new = configuration.add_resolver()
    if configuration.servers() == [*RESOLVERS]:
        return (
            f"add a DNS server to 'dns' in {file} for containers outside Plait's networks, because they "
            "can't reach this host's DNS servers; then restart Docker"
        )
    if file != FILE:
        return _BY_HAND if is_new else None
    if keeps_resolver():
        return None
    try:
        return _restart_if_idle() if is_new or _started_before(file) else None
    except MachineError:
        if is_new and configuration.remove_resolver():
            services.restart(_UNIT)
        raise


def harm_of_set_up(file: Path = FILE) -> str | None:
    """Return why `set_up` would slow or break the DNS of containers outside Plait on this host."""
    if not agentless.has_joined() or LINK_LOCAL_V4 in host_dns.of_containers():
        return None
    if stand_in(file) is None:
        return "Docker's DNS servers are all on loopback or IPv6, where Plait can't lead other containers"
    chosen = chosen_servers(file)
    if not chosen and host_dns.has_split_dns():
        return "this host's local resolver may choose servers by domain, and Plait can translate to only one"
    if len(servers := [server for server in chosen or host_dns.of_containers() if ":" not in server]) > 2:
        return f"Docker asks only three DNS servers, so Plait's resolver displaces {servers[2]}"
    if dockerd.running() is not None and (name := asyncio.run(_network_beside_host())):
        return f"the queries of network {name!r} don't pass this host, which can't lead them to their server"
    return None


async def _network_beside_host() -> str | None:
    with suppress(*TROUBLE):
        networks = await DockerEngine.at(_SOCKET, timeout_s=_TIMEOUT_S).networks()
        return next((network.name for network in networks if network.driver in ("macvlan", "ipvlan")), None)
    return None


def undo(file: Path = FILE) -> str | None:
    """Undo `set_up`; return what the operator has to do, or None. Raises MachineError."""
    configuration = Configuration(file)
    with suppress(OSError):  # Without the note, the next set-up only asks for a needless restart.
        if file == FILE and configuration.is_in_force():
            _UNDONE.parent.mkdir(exist_ok=True)
            _UNDONE.touch()
    is_changed = configuration.remove_resolver()
    if file != FILE:
        return _BY_HAND if is_changed else None
    try:
        return _restart_if_idle() if is_changed else None
    finally:
        _end_translation()


def _end_translation() -> None:
    """Remove a relay's table: now, or when the dockerd and the containers that still need it have ended."""
    table = nftables.Table(f"ip {RELAYS_TABLE}")
    if not agentless.has_joined() or services.missing({"nftables": "nft"}) or not table.listing():
        return
    if (daemon := dockerd.running()) is None or not keeps_resolver():
        table.remove()
    else:
        processes = int(daemon.process.name), *asyncio.run(_container_processes())
        services.run_after(processes, f"nft delete table ip {RELAYS_TABLE}", unit=RELAYS_TABLE)


async def _container_processes() -> list[int]:
    """With `live-restore`, they outlast dockerd, and keep their DNS servers."""
    engine = DockerEngine.at(_SOCKET, timeout_s=_TIMEOUT_S)
    with suppress(*TROUBLE):
        containers = await engine.inspect([listed.id for listed in await engine.containers()])
        return [container.state.pid for container in containers if container.state.pid]
    return []


def keeps_resolver() -> bool:
    """Whether the running dockerd still has Plait's resolver from before `undo`."""
    return _UNDONE.exists() and _started_before(_UNDONE)


def setup_steps(say: Say) -> list[Step]:
    """Return the step of `init` and `join` if Docker needs it."""
    step = _optional_step("add Plait's resolver to Docker's DNS servers", set_up, "plait docker setup", say)
    return [step] if is_installed() and needs_setup() else []


def undo_steps(say: Say) -> list[Step]:
    """Return the step of `leave` if Docker uses Plait's resolver."""
    step = _optional_step(
        "remove Plait's resolver from Docker's DNS servers", undo, "plait docker setup --undo", say
    )
    return [step] if Configuration().may_have_resolver() else []


def _optional_step(text: str, change: Callable[[], str | None], command: str, say: Say) -> Step:
    """Return a step whose failure is not fatal: it is reported, with the `command` that repeats the step."""

    async def work() -> None:
        try:
            left = await asyncio.to_thread(change)
        except MachineError as error:
            left = f"{error}, then run '{command}'"
        if left:
            say(f"to do: {left}")

    return Step(f"{text}, and restart Docker if no container runs", lambda: False, work)


def _restart_if_idle() -> str | None:
    """Restart Docker if it has no running containers and no swarm; otherwise return the operator's task."""
    if dockerd.running() is None:
        return None  # Docker reads the file when it starts.
    try:
        info = asyncio.run(DockerEngine.at(_SOCKET, timeout_s=_TIMEOUT_S).info())
    except TROUBLE:
        return _BY_HAND
    if (
        info.containers_running is None
        or services.missing({"systemd": "systemctl"})
        or not services.is_active(_UNIT)
    ):
        return _BY_HAND
    if count := info.containers_running + info.containers_paused:
        effect = "keeps" if info.live_restore_enabled else "stops"
        return (
            f"restart Docker with 'systemctl restart docker', which {effect} its "
            f"{counted(count, 'container')}"
        )
    if info.swarm.local_node_state != "inactive":
        return "restart Docker with 'systemctl restart docker', when its swarm can spare this node"
    services.restart(_UNIT)
    return None


def _refuse_flags(daemon: dockerd.Dockerd) -> None:
    """Raise MachineError if a flag makes dockerd ignore `FILE`, or refuse to start with `dns` in it."""
    if daemon.is_snap:
        raise MachineError(NO_SNAP)
    for flag in ("--config-file", "--dns"):
        if any(value != str(FILE) for value in daemon.values(flag)):
            raise MachineError(
                f"dockerd runs with {flag}, so {FILE} can't name its DNS servers: move the option into that "
                "file"
            )


def _started_before(file: Path) -> bool:
    """Whether dockerd started before a file was written."""
    return (daemon := dockerd.running()) is not None and daemon.started_at < file.stat().st_mtime


async def own_networks(socket: Path) -> list[str]:
    """Return the names of Docker's networks that have Plait's driver; none if Docker does not run."""
    try:
        networks = await DockerEngine.at(socket, timeout_s=_TIMEOUT_S).networks()
    except TROUBLE:
        return []
    return sorted(network.name for network in networks if network.driver == DRIVER)


async def needs_resolver(socket: Path) -> bool:
    """Whether a container on Plait takes its DNS servers from dockerd; True if Docker does not answer."""
    engine, ours = DockerEngine.at(socket, timeout_s=_TIMEOUT_S), set(await own_networks(socket))
    try:
        ids = [listed.id for listed in await engine.containers() if ours.intersection(listed.networks)]
        containers = await engine.inspect(ids)
    except TROUBLE:
        return True
    return any(container.state.running and not container.host_config.dns for container in containers)


def _answers_containers(server: str) -> bool:
    """Whether containers can reach a DNS server. True for an invalid address, which Docker refuses."""
    try:
        return host_dns.answers_containers(server)
    except ValueError:
        return True


def _as_text(settings: dict[str, Any]) -> str:
    return json.dumps(settings, indent=4) + "\n"


def _replace_file(file: Path, text: str | None, *, mode: int = 0o644) -> None:
    """Write a file atomically, or remove it (None). A file keeps its mode, and a link stays."""
    try:
        if text is None:
            file.unlink(missing_ok=True)
        elif file.exists():
            write(file.resolve(), text.encode(), mode=file.stat().st_mode & 0o777)
        else:
            write(file.resolve(), text.encode(), mode=mode)
    except OSError as error:
        raise MachineError(f"{file} can't be written: {error.strerror}; run this as root") from None
