"""Containers for the tests of Docker."""

import json
from urllib.request import urlopen

from plait.lab import netns
from plait.lab.engine import Engine
from plait.lab.errors import CommandError
from plait.lab.host import plait_command
from plait.lab.image import IMAGE
from plait.lab.lab import Lab

WAIT = ("sleep", "600")
SERVE = ("httpd", "-f", "-vv", "-h", "/", "-p")


def start(engine: Engine, network: str, name: str, *options: str, command: tuple[str, ...] = WAIT) -> str:
    """A container that stays; returns its first address."""
    engine.docker(
        "run",
        "--detach",
        "--stop-signal=KILL",
        "--name",
        name,
        "--network",
        network,
        *options,
        IMAGE,
        *command,
    )
    return address(engine, name, network)


def address(engine: Engine, container: str, network: str, field: str = "IPAddress") -> str:
    shown = json.loads(engine.docker("inspect", container))[0]
    return str(shown["NetworkSettings"]["Networks"][network][field])


def logs(engine: Engine, container: str) -> str:
    """Return the output of a container, of both streams."""
    return engine.inside("sh", "-c", f"docker --host unix://{engine.socket} logs {container} 2>&1")


def says(engine: Engine, *command: str) -> str:
    """Standard output of a `docker` command; "" if it fails."""
    try:
        return engine.docker(*command)
    except CommandError:
        return ""


def fetch(namespace: str, at: str) -> str:
    """Return the page at an address as seen from a namespace. Raises OSError."""
    with netns.inside(namespace, lambda: urlopen(f"http://{at}/", timeout=2)) as answer:
        return str(answer.read().decode())


def page(namespace: str, at: str) -> str:
    """Return the same, or "" if nothing answers."""
    try:
        return fetch(namespace, at)
    except OSError:
        return ""


def problems(lab: Lab, host: str) -> str:
    """Return the state of containers in a host's status."""
    return str(lab.host(host).ask("status")["components"].get("containers", "ok"))


def status(lab: Lab) -> str:
    """Return the output of `plait status`, whatever its verdict is."""
    return lab.host("h1").run("sh", "-c", f"{plait_command()} status || true")


def taking(lab: Lab, service: str) -> set[str]:
    """Return the names of the backends that get a service's new connections."""
    if service not in {each.name for each in lab.frontend.run(lambda intent: intent.services.list())}:
        return set()
    return {each.name for each in lab.frontend.run(lambda intent: intent.services.state(service)).chosen}
