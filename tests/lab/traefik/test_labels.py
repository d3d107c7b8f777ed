"""Traefik's Docker provider is the judge: the same labels give the same definitions by the HTTP provider.

A server of the test lists the containers in place of dockerd, so that there can be hundreds.
"""

import json
import os
import random
import subprocess
import threading
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from tests.support.traefik import RIGHT, TRAEFIK, all_labels, definitions, needs_traefik, random_labels

from plait.docker.traefik.routes import Server, configuration
from plait.lab.waiting import wait_until
from plait.model.traefik import TraefikLabels
from plait.net.namespaces import inside, output

pytestmark = [pytest.mark.slow, needs_traefik]

FLAGS = (
    "--api.insecure",
    "--global.checknewversion=false",
    "--providers.docker.watch=false",
    "--providers.docker.endpoint=tcp://127.0.0.1:2375",
    "--providers.http.endpoint=http://127.0.0.1:2375/routes",
    "--providers.providersthrottleduration=0",
)


def documents(containers: dict[str, dict[str, str]]) -> dict[str, object]:
    """Return Docker's answers and Plait's, by the ends of their paths."""
    answers: dict[str, object] = {"containers/json": [{"Id": name} for name in containers]}
    servers = []
    for number, (name, labels) in enumerate(containers.items()):
        address, ports = f"127.1.{number // 200}.{number % 200 + 1}", [] if "bare" in name else [443, 81]
        servers.append(Server(TraefikLabels.of(name, labels, ports), address))
        answers[f"{name}/json"] = {
            "Id": name,
            "Name": f"/{name}",
            "State": {"Running": True, "Status": "running"},
            "Config": {"Labels": labels},
            "NetworkSettings": {
                "Ports": {f"{port}/tcp": None for port in ports},
                "Networks": {"web": {"IPAddress": address}},
            },
        }
    return answers | {"/routes": configuration(servers).document}


def compare(containers: dict[str, dict[str, str]]) -> dict[str, object]:
    """Return the definitions, if both providers of a Traefik in an empty namespace have the same."""
    answers, namespace, found = documents(containers), f"traefik-{os.getpid()}", {}

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = answers.get("/".join(self.path.partition("?")[0].split("/")[-2:]), {})
            self.do_HEAD()
            self.wfile.write(body if isinstance(body, bytes) else json.dumps(body).encode())

        def do_HEAD(self) -> None:
            self.send_response_only(200)
            self.send_header("Api-Version", "1.47")
            self.end_headers()

    def has_both() -> bool:
        text = output(*enter, "curl", "-sf", "--noproxy", "*", "127.0.0.1:8080/api/rawdata", may_fail=True)
        found.update({name: definitions(json.loads(text or "{}"), name) for name in ("docker", "http")})
        return all(found.values())

    enter = "ip", "netns", "exec", namespace
    with ExitStack() as stack:
        output("ip", "netns", "add", namespace)
        stack.callback(output, "ip", "netns", "del", namespace)
        output(*enter, "ip", "link", "set", "lo", "up")
        server = stack.enter_context(
            inside(namespace, lambda: ThreadingHTTPServer(("127.0.0.1", 2375), Handler))
        )
        threading.Thread(target=server.serve_forever).start()
        stack.callback(server.shutdown)
        stack.callback(stack.enter_context(subprocess.Popen([*enter, TRAEFIK, *FLAGS])).kill)
        wait_until(has_both, "Traefik has accepted both configurations", timeout_s=60, every_s=0.5)
    for name in sorted({*found["docker"], *found["http"]}):
        assert found["http"].get(name) == found["docker"].get(name), name
    return found["http"]


def test_each_known_label_means_what_it_means_to_the_docker_provider() -> None:
    containers = {}
    for number, (label, kind) in enumerate(all_labels("NAME")):
        rule = {f"traefik.tcp.routers.n{number}.rule": "HostSNI(`*`)"} if ".tcp.routers." in label else {}
        containers[f"c{number}"] = rule | {label.replace("NAME", f"n{number}"): RIGHT[kind][0]}
    assert len(compare(containers)) > len(containers)


@pytest.mark.parametrize("seed", range(3))
def test_random_labels_with_mistakes_replicas_and_conflicts_give_the_same_definitions(seed: int) -> None:
    chance, containers = random.Random(seed), {}
    for number in range(300):
        labels = random_labels(chance, f"n{number}")
        if chance.random() < 0.5:
            labels |= {"com.docker.compose.project": "my.shop", "com.docker.compose.service": f"s_{number}"}
        containers[f"{chance.choice(('c', 'C_.', 'c-', 'bare'))}{number}"] = labels
        if chance.random() < 0.3:
            conflict = {f"traefik.http.routers.n{number}.priority": "7"}
            containers[f"replica{number}"] = labels | chance.choice(({}, conflict))
    assert len(compare(containers)) > 300
