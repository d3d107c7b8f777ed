"""One Compose project in each of the three ways that lead into Plait's networks."""

import json
from contextlib import chdir
from pathlib import Path

from tests.lab.adoption.server import SERVICE, Server

KINDS = ("adopted", "moved", "driver")
_CHECK = {"test": ["CMD", "sh", "-c", "test ! -s /broken"], "interval": "5s", "retries": 1}


class Project:
    """Starts the project KIND-HOST. `web` is behind a load balancer, and `db` exits with 1 at a stop."""

    def __init__(self, server: Server, kind: str, parent: Path, *, only: str = "") -> None:
        self.server, self.name = server, f"{kind}-{server.engine.host.name}"
        self.folder = parent / self.name
        services = {
            "web": {
                "command": ["sh", "-c", "${WEB:-exec httpd -f}"],
                "restart": "always",
                "labels": {"plait.service": f"{self.name}-site:80"},
            },
            "db": {
                "command": ["sh", "-c", "trap 'exit 1' TERM; httpd -f & wait"],
                "stop_signal": "SIGTERM",
                "healthcheck": _CHECK,
                "volumes": ["data:/data"],
            },
            "worker": {"restart": "on-failure:1", "deploy": {"replicas": 2}},
            "migrate": {"command": ["sh", "-c", "exit 0"]},
        }
        file = {
            "services": {name: SERVICE | own for name, own in services.items() if only in ("", name)},
            "networks": {
                "default": {"driver": "plait", "ipam": {"driver": "plait"}} if kind == "driver" else {}
            },
            "volumes": {"data": {}},
        }
        self.folder.mkdir()
        (self.folder / "compose.yaml").write_text(json.dumps(file))
        self.compose("up", "--detach")
        if kind == "adopted":
            server.adopt(f"{self.name}_default")
        elif kind == "moved":
            with chdir(self.folder):
                server.plait("docker", "move")

    def compose(self, *arguments: str, **variables: str) -> None:
        self.server.engine.compose(f"--project-directory={self.folder}", *arguments, env=variables)

    def docker(self, command: str, container: str, *arguments: str) -> None:
        self.server.docker(command, f"{self.name}-{container}", *arguments)

    def write(self, container: str, path: str, text: str) -> None:
        self.docker("exec", container, "sh", "-c", f"printf '{text}' >{path}")
