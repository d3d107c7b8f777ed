"""`plait docker`."""

import json
from pathlib import Path
from typing import Any

import click

from plait.cli import interrupts
from plait.cli.declare import examples
from plait.cli.session import Session, output_options, shared_options
from plait.model.checks import Invalid
from plait.model.host_address import RESOLVERS
from plait.net import host_dns


@click.group()
def docker() -> None:
    """Make Docker of this host use Plait. Networks are Docker's own command: docker network create -d
    plait."""


@docker.command(epilog=examples("plait docker setup"))
@shared_options
@click.option(
    "--file",
    "file",
    type=click.Path(path_type=Path, dir_okay=False),
    default=Path("/etc/docker/daemon.json"),
    show_default=True,
    help="Docker's configuration.",
)
@click.pass_obj
def setup(session: Session, file: Path) -> None:
    """Have containers ask Plait for names, so that they find those of other hosts.

    Docker resolves the names of this host's containers itself, and forwards all other queries. This command
    puts Plait's resolver first, which answers in every network of Plait's, before the DNS servers that Docker
    used so far, or else those of this host. Other settings stay. Docker reads the file when it starts.
    """
    configuration = _read(file)
    before = [str(each) for each in configuration.get("dns", [])]
    others = [each for each in before if each not in RESOLVERS and _answers_containers(each)]
    others = others or [*host_dns.of_containers()]
    configuration["dns"] = [*RESOLVERS, *others]
    is_new = configuration["dns"] != before
    if is_new:
        _write(file, configuration)
    left = "restart Docker, such as by 'systemctl restart docker'" if is_new else "-"
    if not others:
        left = (
            f"add a DNS server to 'dns' in {file} for containers in networks that are not Plait's, because "
            "this host's answer nobody else; then restart Docker"
        )
    session.printer.show({"file": str(file), "dns": configuration["dns"], "to do": left})


@docker.command(epilog=examples("plait docker plugin ./plait-plugin"))
@shared_options
@click.argument("folder", type=click.Path(path_type=Path))
@click.option(
    "--agent",
    type=click.Path(path_type=Path),
    default=Path("/run/plait/swarm.sock"),
    show_default=True,
    help="Where the agent answers swarms: beside its own socket.",
)
@click.pass_obj
def plugin(session: Session, folder: Path, agent: Path) -> None:
    """Make the plugin that a swarm's hosts need, as a new FOLDER; without a registry or any other network."""
    from plait.frontends.docker.package import write_package

    write_package(folder, agent)
    left = f"on every host: docker plugin create plait {folder} && docker plugin enable plait"
    session.printer.show({"folder": str(folder), "leads to": str(agent), "to do": left})


@docker.command(epilog=examples("plait docker relay"))
@output_options
@click.option(
    "--ovsdb",
    default="unix:/var/run/openvswitch/db.sock",
    show_default=True,
    help="This host's switch, which has the controllers' addresses and the certificate.",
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
def relay(ovsdb: str, plugins: Path, engine: Path) -> None:
    """Be Docker's plugin on a host without an agent, until SIGTERM: pass its calls to the controllers."""
    import asyncio

    from plait.agent import log
    from plait.controller.docker.relay import run
    from plait.net.stream import Unreachable, parse_target
    from plait.net.unix_socket import SocketUnusable

    interrupts.leave()
    log.configure()
    try:
        parse_target(ovsdb)
        asyncio.run(run(ovsdb=ovsdb, plugins=plugins, engine=engine))
    except (Unreachable, SocketUnusable) as error:
        raise click.ClickException(str(error)) from None


def _answers_containers(server: str) -> bool:
    """Whether containers can reach a DNS server; True for a text that is no address: Docker refuses it."""
    try:
        return host_dns.answers_containers(server)
    except ValueError:
        return True


def _read(file: Path) -> dict[str, Any]:
    """Return the settings in the file. Raises Invalid for a file that Docker could not read either."""
    try:
        found = json.loads(file.read_bytes())
    except FileNotFoundError:
        return {}
    except OSError as error:
        raise Invalid(f"{file} can't be read: {error.strerror}") from None
    except ValueError as error:
        raise Invalid(f"{file} is no JSON ({error}): mend it first") from None
    if not isinstance(found, dict) or not isinstance(found.get("dns", []), list):
        raise Invalid(f"{file} is no configuration of Docker's: mend it first")
    return found


def _write(file: Path, configuration: dict[str, Any]) -> None:
    """Write the file whole or not at all. Raises Invalid."""
    written = file.with_name(file.name + ".new")
    try:
        file.parent.mkdir(parents=True, exist_ok=True)
        written.write_text(json.dumps(configuration, indent=4) + "\n")
        written.replace(file)
    except OSError as error:
        raise Invalid(f"{file} can't be written: {error.strerror}; run this as root") from None
