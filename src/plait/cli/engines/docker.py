"""`plait docker`."""

import shlex
import sys
from dataclasses import replace
from functools import cache
from pathlib import Path

import click

from plait.cli import interrupts
from plait.cli.commands import local_command
from plait.cli.engines.adopt import adopt
from plait.cli.engines.compose import deploy, env_files_option, move, project_name_option
from plait.cli.output import printable, remark
from plait.cli.session import Session, output_options
from plait.operations.operation import examples
from plait.operations.results import Columns, Result, Table, detailed

_OVERRIDE = "compose.plait.yaml"
_MAX_PIPED_BYTES = 16 << 20


@click.group()
def docker() -> None:
    """Set up this host's Docker to use Plait.

    Create networks with Docker's own command: 'docker network create -d plait NAME'.
    """


for _command in (adopt, move, deploy):
    docker.add_command(_command)


@local_command("plait docker setup", "plait docker setup --undo", group=docker)
@click.option(
    "--file",
    "file",
    type=click.Path(path_type=Path, dir_okay=False),
    default=Path("/etc/docker/daemon.json"),
    show_default=True,
    help="Docker's configuration file.",
)
@click.option("--undo", is_flag=True, help="Restore Docker's configuration instead.")
@click.option(
    "--if-harmless",
    is_flag=True,
    envvar="PLAIT_IF_HARMLESS",
    help="On a host without an agent, change nothing if its containers' DNS would suffer.",
)
def setup(session: Session, file: Path, undo: bool, if_harmless: bool) -> None:
    """Configure a Docker that was installed after 'plait cluster init' or 'join'.

    This sets the agent's option 'docker', which enables the network driver, and adds Plait's DNS resolver to
    Docker's configuration, before its previous DNS servers or this host's. Only a host without an agent, or
    with Linux before 5.13, needs that entry. Other settings are kept. Docker reads its configuration only
    when it starts, so it is restarted, unless containers are running.

    With another --file, only that file is changed.
    """
    from plait.agent.options.option import ConfigError
    from plait.cluster import docker as engine
    from plait.cluster.services import MachineError
    from plait.net.host_uplink.docker_dns import has_resolver

    try:
        if file == engine.FILE and not undo:
            _offer_networks()
        harm = None if undo else engine.harm_of_set_up(file)
        if harm and if_harmless and not has_resolver(file) and engine.Configuration(file).has_containers():
            left: str | None = (
                f"start the containers in Plait's networks with {engine.OWN_DNS}, because {harm}"
            )
        else:
            left = engine.undo(file) if undo else engine.set_up(file)
            if harm:
                session.warn(f"other containers lose a DNS server, because {harm}: {engine.UNDO_SET_UP}")
        servers = engine.Configuration(file).servers()
    except (ConfigError, MachineError) as error:
        raise click.ClickException(str(error)) from None
    except OSError as error:
        raise click.ClickException(f"{error.filename}: {error.strerror}; run this as root") from None
    session.send(detailed({"file": str(file), "dns": servers, "to do": left or "-"}))


@local_command("plait docker mounts", "plait docker mounts --measure db", group=docker)
@click.option(
    "--measure",
    "services",
    metavar="SERVICE",
    multiple=True,
    help="List only its mounts, with their files here and the hosts with their data, for which the cluster "
    "has to answer (repeatable).",
)
def mounts(session: Session, services: tuple[str, ...]) -> None:
    """List the mounts of this folder's Compose project, and show which of them are data.

    Every writable mount is data, unless the label plait.no-data lists it. The command changes nothing, and
    needs no agent, so a script can ask it about new files before it copies them over the old ones.
    """
    from plait.docker.compose.client import find_compose
    from plait.docker.compose.folder import find_folder
    from plait.docker.compose.mount_list import listed_mounts
    from plait.docker.compose.moving import Mover
    from plait.docker.compose.placing import mode_of
    from plait.docker.compose.reading import read_files, read_project
    from plait.docker.compose.request import Request

    folder = find_folder(find_compose(Path()))
    if services:
        measured = Mover(*read_project(folder, session, Request()), remark, is_dry=True).measure({*services})
        columns = Columns(
            ("service", "path", "source", "kind", "files", "size_bytes", "data_on"), wide=("host_path",)
        )
        session.send(Result({"mounts": measured}, [Table(measured, columns)]))
        return
    project = read_files(folder, session)
    rows = [mount._asdict() for mount in sorted(listed_mounts(project))]
    modes = {name: str(mode_of(project.config, name, has_port=True)) for name in project.config.services}
    table = Table(rows, Columns(("service", "path", "source", "kind"), wide=("host_path",)))
    session.send(Result({"name": project.config.name, "modes": modes, "mounts": rows}, [table]))


@docker.command(
    epilog=examples(
        "plait docker override > compose.plait.yaml",
        "plait docker override -f compose.yaml -f production.yaml --project-name shop",
    )
)
@click.option(
    "-f",
    "--file",
    "files",
    type=click.Path(path_type=Path, allow_dash=True),
    multiple=True,
    help="A file of the project, - for standard input (repeatable) [default: as in Compose].",
)
@project_name_option
@env_files_option
def override(files: tuple[Path, ...], project_name: str | None, env_files: tuple[Path, ...]) -> None:
    """Print an override file that moves a Compose project from Docker's bridges to Plait.

    Hosts that run the project with this file share its networks. The comment at its top has the command that
    uses it. 'plait docker move' does the whole move instead. Both commands need Compose.
    """
    from plait.docker.compose.client import find_compose
    from plait.docker.compose.override import dns_lines, override_of
    from plait.docker.compose.sources import STANDARD_INPUT, ask_sources

    compose = find_compose(Path())
    sources = ask_sources(compose, files, env_files, project_name)
    options = ["--project-name", project_name] if project_name else []
    for file in sources.env_files:
        options += ["--env-file", str(file)]
    piped = _piped_file() if STANDARD_INPUT in files else ""
    compose = replace(compose, stdin=piped, warn=cache(remark))
    project = compose.with_options(*options, *(f"--file={file}" for file in files)).config()
    if not project.services:
        raise click.ClickException("the project has no services: name its files by -f")
    moved = override_of(project)
    for each in (*moved.remarks, *(f"warning: {refusal}" for refusal in moved.refusals)):
        remark(each)
    paths = (file.relative_to(Path.cwd()) if file.parent == Path.cwd() else file for file in sources.files)
    named = ["YOUR_FILES" if file == STANDARD_INPUT else str(file) for file in paths]
    listed = (sources.variables.get("COMPOSE_PATH_SEPARATOR") or ":").join(dict.fromkeys((*named, _OVERRIDE)))
    target = (".env", *sources.env_files)[-1] if sources.reads_env_file else "the environment"
    remark(f"to do: add to {target}: COMPOSE_FILE={shlex.quote(listed)}")
    for name in named:
        options += ["-f", name]
    command = shlex.join(("docker", "compose", *options, "-f", _OVERRIDE, "up", "-d"))
    click.echo(f"# Moves the Compose project {project.name} to Plait. After 'docker compose down':")
    click.echo(f"#   {printable(command)}")
    click.echo("\n".join((*moved.lines, *dns_lines(project))))


@local_command("plait docker swarm", "plait docker swarm --undo", group=docker)
@click.option("--undo", is_flag=True, help="Remove the plugin instead.")
def swarm(session: Session, undo: bool) -> None:
    """Prepare this node of a swarm for networks with the driver plait:swarm.

    Run it on every node, before or after the node joins the swarm. It installs a plugin, without a registry.
    Docker is not restarted, and its overlays stay as they are.
    """
    import asyncio

    from plait.agent.options.config import load
    from plait.agent.options.option import ConfigError
    from plait.cluster.services import MachineError
    from plait.docker.driver.plugin import swarm_socket
    from plait.docker.swarm.setup import PLUGIN, install, remove
    from plait.net.docker.engine import TROUBLE, DockerEngine

    try:
        if not undo:
            _offer_networks()
        config = load()
    except (ConfigError, MachineError) as error:
        raise click.ClickException(str(error)) from None
    except OSError as error:
        raise click.ClickException(f"{error.filename}: {error.strerror}; run this as root") from None
    engine = DockerEngine.at(config.docker_engine)
    try:
        asyncio.run(remove(engine) if undo else install(engine, swarm_socket(config)))
    except TROUBLE as error:
        problem = f"Docker at {config.docker_engine} has failed ({error})"
        raise click.ClickException(f"{problem}: check that 'docker plugin ls' works") from None
    session.send(detailed({"driver": PLUGIN, "plugin": "removed" if undo else "enabled"}))


@local_command("plait docker plugin ./plait-plugin", group=docker)
@click.argument("folder", type=click.Path(path_type=Path))
@click.option(
    "--agent",
    type=click.Path(path_type=Path),
    default=Path("/run/plait/swarm.sock"),
    show_default=True,
    help="The agent's socket for swarm requests, which is next to its main socket.",
)
def plugin(session: Session, folder: Path, agent: Path) -> None:
    """Build the plugin of 'plait docker swarm' in a new FOLDER, to install it by hand."""
    from plait.docker.driver.package import write_package

    write_package(folder, agent)
    left = f"on every host: docker plugin create plait:swarm {folder} && docker plugin enable plait:swarm"
    session.send(detailed({"folder": str(folder), "leads to": str(agent), "to do": left}))


@docker.command(epilog=examples("plait docker relay"))
@output_options
@click.option(
    "--ovsdb",
    default="unix:/var/run/openvswitch/db.sock",
    show_default=True,
    help="The OVSDB socket of this host's switch, which has the controllers' addresses and the certificate.",
)
@click.option(
    "--plugins",
    type=click.Path(path_type=Path, file_okay=False),
    default=Path("/run/docker/plugins"),
    show_default=True,
    help="The folder in which Docker looks for plugins.",
)
@click.option(
    "--engine",
    type=click.Path(path_type=Path, dir_okay=False),
    default=Path("/run/docker.sock"),
    show_default=True,
    help="Docker's socket.",
)
@click.option(
    "--state-dir",
    type=click.Path(path_type=Path, file_okay=False),
    default=Path("/var/lib/plait-docker-relay"),
    show_default=True,
    help="The folder with the last state of the host uplink.",
)
@click.option(
    "--remove", is_flag=True, help="Remove the host uplink that a stopped relay has left, and exit."
)
def relay(ovsdb: str, plugins: Path, engine: Path, state_dir: Path, remove: bool) -> None:
    """Relay Docker's plugin calls to the controllers until SIGTERM, on a host without an agent.

    The relay also keeps this host's end of the host uplink. That stays in force when the relay stops.
    """
    import asyncio

    from plait.agent import log
    from plait.agent.host_uplink.machine import UNUSABLE
    from plait.controller.docker import host_uplink
    from plait.controller.docker.relay import run
    from plait.net.transport.stream import Unreachable, parse_target
    from plait.net.transport.unix_socket import SocketUnusable

    if remove:
        try:
            return host_uplink.remove(state_dir)
        except UNUSABLE as error:
            raise click.ClickException(
                f"the host uplink can't be removed ({error}): run this as root"
            ) from None
    interrupts.leave()
    log.configure()
    try:
        parse_target(ovsdb)
        asyncio.run(run(ovsdb=ovsdb, plugins=plugins, engine=engine, state_dir=state_dir))
    except (Unreachable, SocketUnusable) as error:
        raise click.ClickException(str(error)) from None


def _piped_file() -> str:
    """Return the Compose file on standard input. Raises ClickException."""
    from plait.runtime.input_file import read_stream

    try:
        return read_stream(sys.stdin.buffer, "-", _MAX_PIPED_BYTES).decode(errors="replace")
    except OSError as error:
        raise click.ClickException(f"standard input can't be read: {error.strerror}") from None


def _offer_networks() -> None:
    """Set the agent's option `docker`, and restart the agent if it runs. Raises all that `setup` catches."""
    from plait.agent.options.config import DEFAULT_FILE, load, sources
    from plait.cli.daemons.config import set_agent_option
    from plait.cluster.files import Files

    is_member = Files().is_member
    if load().docker or not (is_member or DEFAULT_FILE.exists()):
        return
    if not is_member and (source := sources().get("docker")):
        raise click.ClickException(f"the agent's option docker is false in {source}: remove it there")
    set_agent_option("docker", True)
