"""The plugin that a swarm wants: Docker's managed kind, which comes as a folder and is run by Docker.

It only points Docker to the agent. Docker looks for its socket in a folder of the host's that the plugin
sees, too; the plugin puts a link there, by which Docker finds the agent's socket, and sleeps.

The plugin runs no second agent, because that would need the host's network, devices and switch.
"""

import json
import re
import shutil
from pathlib import Path

from plait.docker.driver.protocol import OF_ADDRESSES, OF_NETWORKS
from plait.model.checks import Invalid
from plait.net.processes import programs

_LIBRARY = re.compile(r"(/\S+) \(0x")
_LEAD = """
trap exit TERM
ln -sfn "$AGENT" /run/docker/plugins/plait.sock
while :; do sleep 86400 & wait; done
"""


def write_package(folder: Path, socket: Path) -> None:
    """Make `folder`, for `docker plugin create NAME FOLDER`; it links to `socket`. Raises Invalid."""
    root = folder / "rootfs"
    try:
        root.mkdir(parents=True)
        for path, source in with_libraries("sh", "ln", "sleep").items():
            (root / path).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(source, root / path)
        (folder / "config.json").write_text(json.dumps(_configuration(socket), indent=4))
    except FileExistsError:
        raise Invalid(f"{folder} has something in it", "name a new folder") from None
    except OSError as error:
        raise Invalid(f"{folder} can't be written: {error.strerror}") from None


def with_libraries(*names: str) -> dict[str, Path]:
    """Return programs of this machine and their libraries, by their places in a file system.

    Raises Invalid if one is missing.
    """
    files = {}
    for name in names:
        if (program := shutil.which(name)) is None:
            raise Invalid(f"{name} not found", f"apt-get install {name}")
        files[f"bin/{name}"] = Path(program).resolve()
        for library in _LIBRARY.findall(programs.run("ldd", program).stdout):
            files[library.lstrip("/")] = Path(library).resolve()
    return files


def _configuration(socket: Path) -> dict[str, object]:
    """Source: docs.docker.com, plugin config version 1."""
    kinds = {OF_NETWORKS: "docker.networkdriver/1.0", OF_ADDRESSES: "docker.ipamdriver/1.0"}
    return {
        "description": "Networks of Plait, by its agent on this host",
        "documentation": "docs/how-to/swarm.md",
        "entrypoint": ["/bin/sh", "-c", _LEAD],
        "workdir": "/",
        "interface": {"types": list(kinds.values()), "socket": "plait.sock"},
        "network": {"type": "none"},
        "linux": {"capabilities": []},
        "env": [
            {
                "name": "AGENT",
                "description": "The agent's socket",
                "settable": ["value"],
                "value": str(socket),
            }
        ],
    }
