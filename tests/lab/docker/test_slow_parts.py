"""A container is filtered from its first packet on, however slowly Docker or the store answers."""

import signal
import socket
import threading
import time
from contextlib import contextmanager, suppress
from socketserver import BaseRequestHandler, ThreadingUnixStreamServer

import pytest
from tests.lab.conftest import lab_name
from tests.lab.docker.conftest import create_network
from tests.lab.docker.containers import problems, says, start, taking

from plait.lab.engine import Engine, start_engines
from plait.lab.image import IMAGE
from plait.lab.lab import Lab
from plait.lab.storage import wait_served
from plait.lab.waiting import wait_until
from plait.model.security.policy import Action

LISTING = {"delay_s": 0.0, "fails": False}
"""How the proxy treats a request for the list of containers."""


@contextmanager
def proxy(path, engine):
    class Relay(BaseRequestHandler):
        def handle(self):
            request = self.request.recv(65536)
            if b"/containers/json" in request:
                time.sleep(LISTING["delay_s"])
                if LISTING["fails"]:
                    return
            with suppress(OSError), socket.socket(socket.AF_UNIX) as docker:
                docker.connect(str(engine))
                docker.sendall(request)
                while answer := docker.recv(65536):
                    self.request.sendall(answer)

    with ThreadingUnixStreamServer(str(path), Relay) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


@pytest.fixture(scope="module")
def lab():
    with Lab.up(lab_name(), hosts=2, cluster=True) as lab:
        path = lab.directory / "slow.sock"
        with proxy(path, Engine(lab.host("h1")).socket):
            lab.host("h1").start_agent(docker=True, docker_engine=str(path))
            lab.host("h2").start_agent(docker=True)
            lab.wait_ready("h1", "h2")
            yield lab


@pytest.fixture(scope="module")
def engines(lab):
    return start_engines(lab.hosts.values())


@pytest.fixture
def engine(engines):
    return engines["h1"]


@contextmanager
def frozen_store(lab):
    """Let requests to the store vanish, as those to a server without power do."""
    etcd = lab.storage.members[0].process.id
    etcd.signal(signal.SIGSTOP)
    try:
        yield
    finally:
        etcd.signal(signal.SIGCONT)
        wait_served(lab.settings.store_url)
        lab.wait_ready("h1", "h2")


def new_project(lab, engine, name):
    """Create a network in a project of its own, and return the address of a container there."""
    create_network(name, "--opt", f"plait.project={name}", engine)
    neighbour = start(engine, name, name)
    wait_until(
        lambda: says(engine, "exec", name, "nslookup", name) and is_stored(lab, name, name), "it is inspected"
    )
    return neighbour


def is_stored(lab, project, name):
    return name in {
        port.name for port in lab.frontend.run(lambda intent: intent.within(project).ports.list())
    }


def create_jail(lab, project):
    lab.frontend.run(
        lambda intent: intent.within(project).groups.create("jail", isolated=True, egress=Action.DENY)
    )


def first_ping(engine, network, target, *options):
    ping = f"ping -c 1 -W 2 {target}; true"
    return engine.docker("run", "--rm", "--network", network, *options, IMAGE, "sh", "-c", ping)


@pytest.mark.parametrize(
    ("project", "fault", "label"),
    [
        ("late", ("delay_s", 1.5), "plait.groups=jail"),
        ("failing", ("fails", True), "plait.groups=jail"),
        ("groupless", ("fails", True), "plait.domains=example.com:443"),
    ],
)
def test_a_project_s_first_filter_holds_when_docker_lists_no_containers(
    lab, engine, monkeypatch, project, fault, label
):
    neighbour = new_project(lab, engine, project)
    if "jail" in label:
        create_jail(lab, project)
    assert "1 packets received" in first_ping(engine, project, neighbour)
    monkeypatch.setitem(LISTING, *fault)
    assert "0 packets received" in first_ping(engine, project, neighbour, "--label", label)


@pytest.mark.slow
def test_containers_start_with_their_groups_while_the_store_answers_no_request(lab, engine):
    create_jail(lab, "frozen")
    neighbour = new_project(lab, engine, "frozen")
    with frozen_store(lab):
        start(engine, "frozen", "published", "--publish", "8080:80")
        assert "1 packets received" in first_ping(engine, "frozen", neighbour)
        assert "0 packets received" in first_ping(engine, "frozen", neighbour, "--label", "plait.groups=jail")
    wait_until(lambda: is_stored(lab, "frozen", "published"), "the store has caught up")


def test_the_status_names_a_container_whose_port_was_deleted(lab, engine):
    new_project(lab, engine, "bereft")
    lab.frontend.run(lambda intent: intent.within("bereft").ports.delete("bereft"))
    wait_until(lambda: "'bereft' runs without its port" in problems(lab, "h1"), "the status says so")
    engine.docker("restart", "bereft")
    wait_until(lambda: problems(lab, "h1") == "ok" and is_stored(lab, "bereft", "bereft"), "it has a port")


def test_another_host_follows_backends_and_their_health_without_the_store(lab, engine, engines):
    labels = ("--label", "plait.service=shop:80", "--label", "plait.health=http:/ok")

    def serve(name):
        command = f"echo {name} > /name; echo > /ok; httpd -f -h /"
        start(engine, "web", name, *labels, command=("sh", "-c", command))

    def answers():
        fetch = "for i in $(busybox seq 16); do busybox timeout 2 wget -qO- http://shop/name || exit; done"
        return set(says(engines["h2"], "exec", "client", "sh", "-c", fetch).split())

    for each in engines.values():
        create_network("web", each)
    serve("old")
    start(engines["h2"], "web", "client")
    wait_until(lambda: answers() == {"old"}, "the service answers")
    with frozen_store(lab):
        serve("new")
        wait_until(lambda: answers() == {"old", "new"}, "the new backend has clients")
        engine.docker("exec", "old", "busybox", "rm", "/ok")
        wait_until(lambda: answers() == {"new"}, "the failing backend has none", timeout_s=40)
    wait_until(lambda: taking(lab, "shop") == {"new"}, "the store has caught up", timeout_s=40)
