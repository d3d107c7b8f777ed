"""`plait cni` and `plait podman`: the executable by which containerd, Kubernetes and podman use Plait."""

from importlib.resources import files
from pathlib import Path

import click

from plait.cli.commands import local_command
from plait.cli.output import remark
from plait.cli.session import Session
from plait.fields.table import NamedRow
from plait.net.disk.files import replace_file
from plait.operations.operation import names_of
from plait.operations.results import deleted

PLUGIN = "plait-cni"
CAPABILITIES = ("ips", "mac", "aliases", "bandwidth")
FOLDERS = (Path("/opt/cni/bin"), Path("/usr/lib/cni"), Path("/usr/libexec/cni"))
"""The usual folders of plugins: upstream's, Debian's and Fedora's."""
CONTAINERD = Path("/etc/containerd/config.toml")
CRIO = Path("/etc/crio/crio.conf")
"""CRI-O also reads all files in the folder crio.conf.d."""

DRIVER = "plait"
"""The plugin's name in podman: the name of its file."""


def program() -> bytes:
    """Return the executable that container runtimes start."""
    return (files("plait.frontends.cni") / PLUGIN).read_bytes()


def put_plugin(file: Path, content: bytes) -> Path:
    """Write an executable. Raises ClickException."""
    try:
        file.parent.mkdir(parents=True, exist_ok=True)
        # A runtime that starts it meanwhile gets either the old file or the new one.
        replace_file(file, content, mode=0o755)
    except OSError as error:
        raise click.ClickException(
            f"{file} can't be written: {error.strerror}: name another directory, or run this as root"
        ) from None
    return file


@click.group()
def cni() -> None:
    """Set up the CNI plugin for containerd, Kubernetes and podman up to 4.4."""


@local_command("plait cni install", group=cni)
@click.argument("directory", type=click.Path(path_type=Path), required=False)
def install(session: Session, directory: Path | None) -> None:
    """Install the CNI plugin where container runtimes look for it.

    Without DIRECTORY, the plugin is written into /opt/cni/bin, into /usr/lib/cni and /usr/libexec/cni if they
    exist, and into the folders that the configuration of containerd or CRI-O names.
    """
    written = [put_plugin(directory / PLUGIN, program())] if directory else install_plugin(PLUGIN, program())
    names = list(map(str, written))
    session.printer.answer({"file": names[0], "files": names}, names, of="file")


def install_plugin(name: str, content: bytes) -> list[Path]:
    """Write a plugin wherever container runtimes look, and return its files. Raises ClickException."""
    of_containerd = _configured("bin_dir", "bin_dirs")
    usual = [FOLDERS[0], *(each for each in FOLDERS[1:] if each.is_dir())]
    folders = dict.fromkeys([*usual, *of_containerd, *_configured("plugin_dirs")])
    written = [put_plugin(each / name, content) for each in folders]
    if of_containerd and not any((each / "loopback").exists() for each in of_containerd):
        remark(
            f"containerd also needs the plugin 'loopback' in {of_containerd[0]} for pods: "
            "install containernetworking-plugins"
        )
    return written


def configuration_folder() -> Path:
    """Return the folder in which containerd or CRI-O looks for networks. Raises ClickException."""
    return next(reversed(_configured("conf_dir", "network_dir")), Path("/etc/cni/net.d"))


def _configured(*options: str) -> list[Path]:
    """Return the folders that these options of containerd or CRI-O name. Raises ClickException."""
    import tomllib

    found: list[Path] = []
    for file in (CONTAINERD, CRIO, *sorted(CRIO.with_suffix(".conf.d").glob("*"))):
        try:
            config = tomllib.loads(file.read_text())
            # The name of containerd's CRI plugin depends on the file's version.
            tables = [each.get("cni", {}) for each in config.get("plugins", {}).values()]
            tables.append(config.get("crio", {}).get("network", {}))
            for value in (table.get(option) or () for table in tables for option in options):
                found += map(Path, filter(None, [value] if isinstance(value, str) else value))
        except (FileNotFoundError, IsADirectoryError):
            continue
        except (OSError, ValueError, AttributeError, TypeError) as error:
            raise click.ClickException(f"{file} can't be read ({error}): name the directory") from None
    return found


@local_command("plait cni config web --group web > /etc/cni/net.d/10-plait.conflist", group=cni)
@click.argument("network", shell_complete=names_of("network"))
@click.option(
    "--group",
    "groups",
    multiple=True,
    metavar="GROUP",
    help="A security group for every container; repeatable.",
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
    help="Do not publish the ports of containers: another of their networks does that.",
)
def config(
    session: Session, network: str, groups: tuple[str, ...], external: str | None, is_silent: bool
) -> None:
    """Print the network configuration (a .conflist) for a Plait network."""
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


@click.group()
def podman() -> None:
    """Set up this host's podman to use Plait.

    Create networks with podman's own command: 'podman network create -d plait NAME'.
    """


@local_command("plait podman install", name="install", group=podman)
@click.argument("directory", type=click.Path(path_type=Path), default=Path("/usr/local/lib/netavark"))
def install_netavark(session: Session, directory: Path) -> None:
    """Install the netavark plugin where podman looks for it [default: /usr/local/lib/netavark]."""
    file = str(put_plugin(directory / DRIVER, program()))
    session.printer.answer({"file": file}, [file], of="file")


@local_command("plait podman forget web", group=podman)
@click.argument("network", shell_complete=names_of("network"))
def forget(session: Session, network: str) -> None:
    """Remove a network that podman's hosts have removed, with its own router and services.

    podman does not notify plugins when a network is removed, so Plait keeps it after 'podman network rm'.
    Run this also before you change a network that several hosts have.
    """
    from plait.frontends.podman import networks as podman_networks

    removed = session.run(lambda intent: podman_networks.forget(intent, network))
    row: NamedRow = {"name": removed.name, "id": removed.id}
    session.send(deleted("network", [row]))
