"""Traefik's Docker provider is the judge: the same labels give the same definitions by the HTTP provider.

A server of the test lists the containers in place of dockerd, so that there can be hundreds.
"""

import json
import os
import random
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from tests.support.traefik import (
    ALL_TRAEFIKS,
    RIGHT,
    all_labels,
    definitions,
    guarded_site,
    needs_traefik,
    random_labels,
    version_of,
)

from plait.docker.traefik import settings
from plait.docker.traefik.routes import Dialect, Server, configuration, refusals
from plait.lab.waiting import wait_until
from plait.model.engines.traefik import TraefikLabels, is_enabled
from plait.net.devices.namespaces import inside, output

pytestmark = [pytest.mark.slow, needs_traefik, pytest.mark.parametrize("program", ALL_TRAEFIKS)]

FLAGS = (
    "--api.insecure",
    "--global.checknewversion=false",
    "--providers.docker.watch=false",
    "--entrypoints.web.address=127.0.0.1:80",
    "--providers.docker.endpoint=tcp://127.0.0.1:2375",
    "--providers.http.endpoint=http://127.0.0.1:2375/routes",
    "--providers.providersthrottleduration=0",
)


Containers = dict[str, dict[str, str]]
NAMESPACE = f"traefik-{os.getpid()}"


def described(containers: Containers) -> Iterator[tuple[str, str, list[int]]]:
    """Yield each container's name, address and ports."""
    for number, name in enumerate(containers):
        yield name, f"127.1.{number // 200}.{number % 200 + 1}", [] if "bare" in name else [4430, 2375]


def of_docker(containers: Containers) -> dict[str, object]:
    """Return Docker's answers by the ends of their paths."""
    answers: dict[str, object] = {"containers/json": [{"Id": name} for name in containers]}
    for name, address, ports in described(containers):
        answers[f"{name}/json"] = {
            "Id": name,
            "Name": f"/{name}",
            "State": {"Running": True, "Status": "running"},
            "Config": {"Labels": containers[name]},
            "NetworkSettings": {
                "Ports": {f"{port}/tcp": None for port in ports},
                "Networks": {"web": {"IPAddress": address}},
            },
        }
    return answers


def of_plait(program: str, containers: Containers) -> bytes:
    """Return the routes for the Traefik that runs now."""
    found = settings.read(Path("/run/netns", NAMESPACE))
    servers = [
        Server(TraefikLabels.of(name, containers[name], ports), address)
        for name, address, ports in described(containers)
        if found.constraints.admit(containers[name])
    ]
    return configuration(servers, Dialect(version_of(program), found.default_rule)).document


def get(port: int, path: str, host: str = "localhost") -> tuple[int, bytes]:
    with closing(HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
        try:
            inside(NAMESPACE, connection.connect)
        except ConnectionRefusedError:
            return 0, b""
        connection.request("GET", path, headers={"Host": host})
        answer = connection.getresponse()
        return answer.status, answer.read()


@contextmanager
def running(program: str, *flags: str, **by_provider: Containers) -> Iterator[dict[str, dict]]:
    """Run a Traefik in an empty namespace, and yield the definitions of the providers `docker` and `http`."""
    answers, found = of_docker(by_provider.get("docker", {})), {}

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if self.path == "/routes" and self.path not in answers:
                answers[self.path] = of_plait(program, by_provider.get("http", {}))
            body = answers.get("/".join(self.path.partition("?")[0].split("/")[-2:]), {})
            self.do_HEAD()
            self.wfile.write(body if isinstance(body, bytes) else json.dumps(body).encode())

        def do_HEAD(self) -> None:
            self.send_response_only(200)
            self.send_header("Api-Version", "1.47")
            self.end_headers()

    def has_all() -> bool:
        status, text = get(8080, "/api/rawdata")
        found.update(
            {name: definitions(json.loads(text) if status == 200 else {}, name) for name in by_provider}
        )
        return all(found.values())

    enter = "ip", "netns", "exec", NAMESPACE
    with ExitStack() as stack:
        output("ip", "netns", "add", NAMESPACE)
        stack.callback(output, "ip", "netns", "del", NAMESPACE)
        output(*enter, "ip", "link", "set", "lo", "up")
        server = stack.enter_context(inside(NAMESPACE, lambda: ThreadingHTTPServer(("", 2375), Handler)))
        threading.Thread(target=server.serve_forever).start()
        stack.callback(server.shutdown)
        stack.callback(
            stack.enter_context(
                subprocess.Popen([*enter, program, *FLAGS, *flags], env={"PATH": os.environ["PATH"]})
            ).kill
        )
        wait_until(has_all, "Traefik has accepted the configurations", timeout_s=60, every_s=0.5)
        yield found


def harmless(containers: Containers) -> Containers:
    """Leave out the containers at which the Docker provider of Traefik 3.7.1 may stop for good."""
    return {
        name: labels
        for name, labels in containers.items()
        if "has no users" not in str(refusals(TraefikLabels.of(name, labels, [80])))
    }


def compare(program: str, containers: Containers) -> dict[str, object]:
    """Return the definitions, if both providers have the same."""
    # Plait refuses more than older releases, which ignore a server's URL, and take any text as a duration.
    lax, version = (), version_of(program)
    if version < (3, 4):
        lax += (".server.url",)
    if version < (3, 0):
        lax += (".healthcheck.interval", ".healthcheck.timeout", ".flushinterval")
    containers = {
        name: labels
        for name, labels in harmless(containers).items()
        if not any(label.lower().endswith(lax) for label in labels)
    }
    with running(program, docker=containers, http=containers) as found:
        for name in sorted({*found["docker"], *found["http"]}):
            assert found["http"].get(name) == found["docker"].get(name), name
        return found["http"]


def test_each_known_label_means_what_it_means_to_the_docker_provider(program: str) -> None:
    containers = {}
    for number, (label, kind) in enumerate(all_labels("NAME")):
        rule = {f"traefik.tcp.routers.n{number}.rule": "HostSNI(`*`)"} if ".tcp.routers." in label else {}
        containers[f"c{number}"] = rule | {label.replace("NAME", f"n{number}"): RIGHT[kind][0]}
    assert len(compare(program, containers)) > len(containers)


@pytest.mark.parametrize("seed", range(3))
def test_random_labels_with_mistakes_replicas_and_conflicts_give_the_same_definitions(
    program: str, seed: int
) -> None:
    chance, containers = random.Random(seed), {}
    for number in range(300):
        labels = random_labels(chance, f"n{number}")
        if chance.random() < 0.5:
            labels |= {"com.docker.compose.project": "my.shop", "com.docker.compose.service": f"s_{number}"}
        containers[f"{chance.choice(('c', 'C_.', 'c-', 'bare'))}{number}"] = labels
        if chance.random() < 0.3:
            conflict = {f"traefik.http.routers.n{number}.priority": "7"}
            containers[f"replica{number}"] = labels | chance.choice(({}, conflict))
    # An older release lacks an option of most containers.
    assert len(compare(program, containers)) > (300 if version_of(program) >= (3, 7) else 100)


@pytest.mark.parametrize(
    "setting",
    [
        "network=web",
        "constraints=!Label(`zone`,`private`)",
        'constraints=Label("zone","") || LabelRegex(`zone`,`(?i)^(lab-\\d|p.*)`) && !Label(`zone`,`private`)',
        "defaultRule=Host(`{{ normalize .Name }}.example.com`)",
    ],
)
def test_no_request_passes_that_the_docker_provider_refuses(program: str, setting: str) -> None:
    chance = random.Random(setting)
    containers = {f"c{number}": guarded_site(chance, f"c{number}") for number in range(300)}
    enabled = {name: labels for name, labels in containers.items() if is_enabled(labels)}

    def passed(**by_provider: Containers) -> set[str]:
        with running(
            program,
            "--providers.docker.exposedbydefault=false",
            f"--providers.docker.{setting}",
            **by_provider,
        ):
            return {name for name in containers if get(80, "/", name)[0] == 200}

    by_docker, by_plait = passed(docker=harmless(containers)), passed(http=enabled)
    assert [containers[name] for name in by_plait - by_docker] == []
    assert len(by_plait) > 0.9 * len(by_docker) > 20
