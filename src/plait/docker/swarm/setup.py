"""Installs and removes the managed plugin, without which a swarm accepts no driver."""

import io
import socket
import tarfile
from pathlib import Path
from tempfile import TemporaryDirectory

from plait.docker.driver.package import write_package
from plait.model.checks import Invalid
from plait.net.docker.engine import DockerEngine
from plait.runtime import agentless

PLUGIN = "plait:swarm"
"""Docker would take a plugin `plait:latest` for the driver `plait`, which the host's other networks have."""


async def install(engine: DockerEngine, agent: Path) -> None:
    """Give Docker the enabled plugin for the agent's socket. Raises Invalid, and as `DockerEngine`."""
    is_enabled = {plugin.name: plugin.enabled for plugin in await engine.plugins()}
    with socket.socket(socket.AF_UNIX) as probe:
        if probe.connect_ex(str(agent)):
            if agentless.lacks_agent(agent):
                raise Invalid(agentless.NO_AGENT)
            raise Invalid(
                f"no agent answers at {agent}", "run this as root, after 'plait cluster init' or 'join'"
            )
    if PLUGIN not in is_enabled:
        await engine.create_plugin(PLUGIN, _archive(agent))
    if not is_enabled.get(PLUGIN):
        await engine.enable_plugin(PLUGIN)


async def remove(engine: DockerEngine) -> None:
    """Remove the plugin, if Docker has it. Raises Invalid while it is in use, and as `DockerEngine`."""
    networks = await engine.networks()
    names = sorted(network.name for network in networks if PLUGIN in (network.driver, network.ipam.driver))
    if names:
        raise Invalid(
            f"Docker still uses the plugin {PLUGIN} for {', '.join(map(repr, names))}",
            f"move the services to overlays, and run 'docker network rm {' '.join(names)}' on a manager",
        )
    await engine.remove_plugin(PLUGIN)


def _archive(agent: Path) -> bytes:
    archive = io.BytesIO()
    with TemporaryDirectory() as folder, tarfile.open(fileobj=archive, mode="w") as tar:
        write_package(Path(folder), agent)
        for path in sorted(Path(folder).iterdir()):
            tar.add(path, path.name)
    return archive.getvalue()
