"""`plait lab demo compose`: a running Compose project is adopted, split over two hosts, and closed."""

import os
import shutil
import signal
import socket
from contextlib import ExitStack, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from time import monotonic

from plait.docker.compose.client import find_compose
from plait.lab import netns, relay
from plait.lab.demo.demo_stage import Check, Stage, soon
from plait.lab.demo.progress import showing_progress
from plait.lab.engine import COMPOSE, Engine, require_docker, start_engines
from plait.lab.errors import CommandError, LabError
from plait.lab.host import plait_command
from plait.lab.image import PAGE
from plait.lab.lab import Lab
from plait.lab.processes import spawn
from plait.model.checks import Invalid
from plait.net.processes import programs

_PUBLISHED_PORT = 8080
_API_PORT = 8081
# Each service serves a page, and fetches the next one's into its log every second.
_PROJECT = f"""\
x-service: &service {{image: lab, init: true, restart: unless-stopped}}
services:
  web:
    <<: *service
    command: sh -c 'httpd; while sleep 1; do wget -qO- http://api:8000/ && echo & done'
    ports: ["{_PUBLISHED_PORT}:80"]
  api:
    <<: *service
    command: sh -c 'httpd -p 8000; while sleep 1; do wget -qO- http://db:5432/ && echo & done'
  db:
    <<: *service
    command: httpd -f -v -p 5432
"""


class Server:
    """A host with the project's folder."""

    def __init__(self, engine: Engine, compose: Path | None, project: str = _PROJECT) -> None:
        self.engine, self.host = engine, engine.host
        self.folder = self.host.directory / "shop"
        self.folder.mkdir()
        (self.folder / "compose.yaml").write_text(project)
        path = f"{Path(plait_command()).parent}:{os.environ['PATH']}"
        self._environment = {**os.environ, **self.host.env, "PATH": path}
        if compose is not None:
            (plugins := self.host.directory / "cli-plugins").mkdir()
            (plugins / COMPOSE.name).symlink_to(compose)
            self._environment["DOCKER_CONFIG"] = str(self.host.directory)

    def run(self, line: str, *, status: int = 0) -> list[str]:
        """Print a command line, run it in the folder, and return its output's lines. Raises LabError."""
        print(f"  {self.host.name}# {line}", flush=True)
        command = "ip", "netns", "exec", self.host.namespace, "sh", "-c", line
        done = programs.run(*command, cwd=self.folder, env=self._environment, timeout_s=600)
        if done.returncode != status:
            raise LabError(f"'{line}' ended with status {done.returncode}: {done.last_error or done.stdout}")
        return done.stdout.splitlines()

    def started_at(self, *services: str) -> str:
        containers = (f"shop-{service}-1" for service in services)
        return self.engine.docker("inspect", "--format={{.State.StartedAt}}", *containers)

    def fetches(self, service: str, server: str) -> bool:
        fetch = "busybox", "timeout", "3", "wget", "-qO-", f"http://{server}/"
        with suppress(CommandError):
            return self.engine.docker("exec", f"shop-{service}-1", *fetch) == PAGE.decode()
        return False

    def reaches(self, service: str, server: str) -> Check:
        return soon(f"{service} reaches {server}", lambda: self.fetches(service, server))


def main(name: str | None = None, *, stays: bool = False) -> int:
    """Play the demo in a temporary lab, and return the exit code. Raises LabError."""
    require_docker()
    compose, began = compose_to_plug_in(), monotonic()
    with showing_progress() as is_done, ExitStack() as stack:
        print("Two hosts of an encrypted cluster, each with its own Docker: ", end="", flush=True)
        lab = stack.enter_context(Lab.up(name, hosts=2, provider=True, cluster=True))
        lab.start_agents(docker=True, remote_logs=True)
        for host in lab.hosts.values():
            Engine(host).configuration.write_text("{}")
        h1, h2 = (Server(engine, compose) for engine in start_engines(lab.hosts.values()).values())
        print(f"up after {monotonic() - began:.0f} s", flush=True)
        stage = Stage(lab)
        _adopt(stage, h1)
        _split(stage, h1, h2)
        _close(stage, h1, h2)
        if stays:
            is_done.set()
            _serve_web_ui(stage)
    return stage.summary(began, "docs/tutorial/shop.md")


def compose_to_plug_in() -> Path | None:
    """Return the program for `docker compose`; None if Docker's client has its own. Raises LabError."""
    try:
        program, *subcommand = find_compose(Path.cwd()).command
    except Invalid as error:
        if COMPOSE.exists():
            return COMPOSE
        raise LabError(f"{error}, as docs/reference/installation.md describes") from None
    return None if subcommand else Path(shutil.which(program) or program).absolute()


def _adopt(stage: Stage, h1: Server) -> None:
    stage.scene("A project runs on Docker's bridge, and Plait adopts its network")
    h1.run("docker compose up -d")
    before = h1.started_at("web", "api", "db")
    h1.run("plait docker adopt --project-name shop")
    stage.claim("no container has restarted", holds=h1.started_at("web", "api", "db") == before)
    stage.claims("names and the published port work", [h1.reaches("web", "api:8000"), _is_visited(stage)])


def _split(stage: Stage, h1: Server, h2: Server) -> None:
    stage.scene("One service moves to h2, and the Compose file stays as it is")
    before = h1.started_at("web", "db")
    h1.run("plait docker move web db")
    stage.show(h2.run("plait docker move api")[-4:])
    stage.claim("web and db have kept running", holds=h1.started_at("web", "db") == before)
    calls = [h1.reaches("web", "api:8000"), h2.reaches("api", "db:5432")]
    stage.claims("web reaches api, and api reaches db, by name and through WireGuard", calls)


def _close(stage: Stage, h1: Server, h2: Server) -> None:
    stage.scene("Plait writes firewall rules from the traffic")
    stage.claims("so far, web reaches the database, too", [h1.reaches("web", "db:5432")])
    visits = f"while sleep 1; do busybox wget -qO- http://{h1.host.address}:{_PUBLISHED_PORT}/; done"
    _start(stage.lab, "visitor", "sh", "-c", visits, namespace=stage.lab.provider.far)
    h1.run("plait suggest --for 10s --compose shop > rules.yaml")
    rules = (h1.folder / "rules.yaml").read_text().splitlines()
    stage.show(sorted({line.strip(" #").partition(":")[0] for line in rules if " -> " in line}))
    h1.run("plait apply -f rules.yaml --wait")
    calls = [_is_visited(stage), h1.reaches("web", "api:8000"), h2.reaches("api", "db:5432")]
    stage.claims("these connections still work", calls)
    stage.claim("web does not reach the database any more", holds=not h1.fetches("web", "db:5432"))
    stage.show(h1.run("plait why shop/web shop/db --port 5432", status=1)[:1])


def _serve_web_ui(stage: Stage) -> None:
    """Serve it on a free port of loopback, until the user interrupts."""
    stage.scene("The lab stays up with its web UI")
    lab, h1 = stage.lab, stage.lab.host("h1")
    token = stage.prepare("api", "token", "create", "demo", "--role=admin").strip()
    files = f"--unix={lab.directory}/api.sock", f"--state-dir={lab.directory}/api"
    store = f"--store={lab.settings.agents_store_url}"
    api = plait_command(), store, "api", f"--socket={h1.agent_socket}", *files
    # The API runs on a host, because agents send logs only into the mesh.
    _start(lab, "api", *api, f"--listen=127.0.0.1:{_API_PORT}", "--no-tls", namespace=h1.namespace)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port, log = listener.getsockname()[1], lab.directory / "api.log"
        relay.start(
            listener, "127.0.0.1", _API_PORT, namespace=h1.namespace, journal=lab.journal.path, log=log
        )
    stage.claims("it answers", [soon("it has a page", lambda: bool(_get("127.0.0.1", port)))])
    with suppress(KeyboardInterrupt):
        print(f"  Open http://127.0.0.1:{port}/ and paste the token {token}")
        print("  Ctrl-C removes the lab.", flush=True)
        signal.pause()


def _start(lab: Lab, name: str, *command: str, namespace: str) -> None:
    """Start a program that ends with the lab."""
    spawn(
        command, name=name, journal=lab.journal.path, log=lab.directory / f"{name}.log", namespace=namespace
    )


def _is_visited(stage: Stage) -> Check:
    def visit() -> bool:
        return _get(stage.lab.host("h1").address, _PUBLISHED_PORT) == PAGE

    return soon("a visitor gets web's page", lambda: netns.inside(stage.lab.provider.far, visit))


def _get(address: str, port: int) -> bytes:
    """Return a server's first page; b"" if it has none."""
    connection = HTTPConnection(address, port, timeout=3)
    try:
        connection.request("GET", "/")
        response = connection.getresponse()
        return response.read() if response.status == 200 else b""
    except (OSError, HTTPException):
        return b""
    finally:
        connection.close()
