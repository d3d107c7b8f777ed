"""`plait cni`: what containerd, Kubernetes and podman up to 4.4 need to use Plait's networks."""

import os
from importlib.resources import files
from pathlib import Path

import click

from plait.cli.complete import names_of
from plait.cli.declare import examples
from plait.cli.session import Session, shared_options

PLUGIN = "plait-cni"
CAPABILITIES = ("ips", "mac", "aliases", "bandwidth")


def put_plugin(file: Path) -> Path:
    """Write the executable that container runtimes start. Raises ClickException."""
    written = file.with_name(f".{file.name}.new")
    try:
        file.parent.mkdir(parents=True, exist_ok=True)
        written.write_bytes((files("plait.frontends.cni") / PLUGIN).read_bytes())
        written.chmod(0o755)
        # A runtime that starts it meanwhile has the old one or the new one.
        os.replace(written, file)
    except OSError as error:
        raise click.ClickException(
            f"{file} can't be written: {error.strerror}: name another directory, or run this as root"
        ) from None
    return file


@click.group()
def cni() -> None:
    """Networks for containerd, Kubernetes and podman up to 4.4."""


@cni.command(epilog=examples("plait cni install"))
@shared_options
@click.argument("directory", type=click.Path(path_type=Path), default=Path("/opt/cni/bin"))
@click.pass_obj
def install(session: Session, directory: Path) -> None:
    """Put the CNI plugin where the container runtime looks for it [default: /opt/cni/bin]."""
    file = str(put_plugin(directory / PLUGIN))
    session.printer.answer({"file": file}, [file], of="file")


@cni.command(epilog=examples("plait cni config web --group web > /etc/cni/net.d/10-plait.conflist"))
@shared_options
@click.argument("network", shell_complete=names_of("network"))
@click.option(
    "--group", "groups", multiple=True, metavar="GROUP", help="Group for every container; repeatable."
)
@click.option(
    "--external",
    metavar="NETWORK",
    help="The external network on which ports of containers are published [default: that of its router].",
)
@click.option(
    "--no-publish",
    "is_silent",
    is_flag=True,
    help="Leave ports of containers to another one of their networks.",
)
@click.pass_obj
def config(
    session: Session, network: str, groups: tuple[str, ...], external: str | None, is_silent: bool
) -> None:
    """Print the network configuration (a .conflist) for a network of Plait's."""
    if external is not None and is_silent:
        raise click.UsageError("ports are published here or elsewhere: leave out --external or --no-publish")
    capabilities = CAPABILITIES if is_silent else (*CAPABILITIES, "portMappings")
    plugin = {
        "type": PLUGIN,
        "network": network,
        "project": session.project,
        "capabilities": dict.fromkeys(capabilities, True),
        **({"groups": groups} if groups else {}),
        **({"external": external} if external else {}),
    }
    session.printer.data({"cniVersion": "1.0.0", "name": network, "plugins": [plugin]})
