"""A small Compose project, and its folder on a host. PLAIT_COMPOSE chooses another Compose."""

import json
import os
import re
import shlex
import subprocess
from pathlib import Path

from plait.lab.engine import COMPOSE
from plait.lab.host import plait_command

PROGRAM = Path(os.environ.get("PLAIT_COMPOSE", COMPOSE))
SERVER = "image: lab, command: [httpd, -f], stop_signal: SIGKILL, restart: always"
NOTES = {
    "compose.yaml": f"""\
include: [db.yaml]
services:
  app: {{{SERVER}, depends_on: [db], env_file: .env, environment: {{KEY: "${{KEY:-a$$b}}"}}}}
  sidecar: {{image: lab, command: [sleep, "999"], stop_signal: SIGKILL, network_mode: "service:app"}}
  debug: {{{SERVER}, profiles: [debug]}}
""",
    "db.yaml": f"services: {{db: {{{SERVER}, volumes: [/data]}}}}",
    "compose.override.yaml": "services: {app: {hostname: overridden}}",
    ".env": "# Mine\r\nA=b",
}


class Folder:
    """A project's folder on one host, in which a user types commands."""

    def __init__(self, engine, path: Path) -> None:
        self.engine, self.path = engine, path
        # Docker's client finds its plugin here before any of this machine.
        plugin = path.parent / "cli-plugins/docker-compose"
        plugin.parent.mkdir(parents=True)
        plugin.symlink_to(PROGRAM)
        path.mkdir()

    def start(self, *command: str, **variables: str) -> subprocess.Popen:
        host = self.engine.host
        variables["PATH"] = f"{Path(plait_command()).parent}:{os.environ['PATH']}"
        variables["PLAIT_STATE_DIR"] = str(self.path.parent / "state")
        return subprocess.Popen(
            ["ip", "netns", "exec", host.namespace, *command],
            cwd=self.path,
            env={**os.environ, **host.env, "DOCKER_CONFIG": str(self.path.parent), **variables},
            text=True,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )

    def run(self, *command: str, code: int = 0, **variables: str) -> str:
        with self.start(*command, **variables) as process:
            output = process.communicate()[0]
        assert process.returncode == code, output
        return output

    def move(self, *arguments: str, **more) -> str:
        return self._plait_docker("move", *arguments, **more)

    def deploy(self, *arguments: str, **more) -> str:
        return self._plait_docker("deploy", *arguments, **more)

    def _plait_docker(self, *arguments: str, **more) -> str:
        output = self.run(plait_command(), "docker", *arguments, **more)
        print(f"{self.engine.host.name}# plait docker", *arguments, f"\n{output}")
        return output

    def compose(self, *arguments: str, **more) -> str:
        return self.run("docker", "compose", *arguments, **more)

    def write(self, files: dict[str, str]) -> None:
        for name, text in files.items():
            (self.path / name).write_text(text)

    def files(self) -> dict[str, str]:
        return {each.name: each.read_bytes().decode() for each in self.path.iterdir() if each.is_file()}

    def running(self) -> dict[str, str]:
        """Return the time at which each running service has started."""
        ids = [each["Id"] for each in self.engine.ask("GET", "/containers/json")]
        shown = [self.engine.ask("GET", f"/containers/{id}/json") for id in ids]
        return {each["Name"].split("-")[1]: each["State"]["StartedAt"] for each in shown}

    def drivers(self) -> set[str]:
        drivers = self.engine.docker("network", "ls", "--filter=type=custom", "--format={{.Driver}}")
        return set(drivers.split()) - {"null"}

    def placement(self) -> dict[str, list[str]]:
        """Return the hosts of each placed service."""
        listed = json.loads(self.run(plait_command(), "application", "list", "-o", "json"))
        services = (service for application in listed for service in application["services"])
        return {service["service"]: service["belongs_to"] for service in services if service["belongs_to"]}

    def note(self) -> str:
        """Return the note in the database's anonymous volume, as the application reads it."""
        return self.engine.docker("exec", "notes-app-1", "wget", "-qO-", "http://db/data/note")


def paste(folder, output: str, **more) -> str:
    """Run the last command that a move has printed."""
    return folder.move(*shlex.split(re.findall(r"run 'plait docker move([^']*)'", output)[-1]), **more)
