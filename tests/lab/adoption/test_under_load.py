"""Traefik, a shared network and three projects are adopted while clients use them. `-s` shows the pauses."""

import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import pairwise

import pytest
from tests.lab.adoption.server import Server
from tests.lab.host_uplink.test_programs import PROGRAMS
from tests.support.traefik import TRAEFIK, needs_traefik

from plait.lab.image import PAGE
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until
from plait.net.devices.namespaces import inside

pytestmark = pytest.mark.slow

PROJECTS = ("blog", "notes", "wiki")


def answers(namespace, address, site="any") -> bool:
    with suppress(OSError), inside(namespace, socket.socket) as client:
        client.settimeout(0.3)
        client.connect((address, 80))
        client.sendall(f"GET / HTTP/1.0\r\nHost: {site}\r\n\r\n".encode())
        return b"".join(iter(partial(client.recv, 4096), b"")).endswith(PAGE)
    return False


@contextmanager
def load(requests):
    """Repeat each request during the block, until it succeeds afterwards. Print its longest pause."""
    times, has_ended = {name: [] for name in requests}, threading.Event()

    def repeat(name):
        while not has_ended.wait(0.05):
            times[name] += [time.monotonic()] if requests[name]() else []

    def wait_for_all():
        now = time.monotonic()
        wait_until(lambda: all(seen[-1:] > [now] for seen in times.values()), "all answer", timeout_s=60)

    with ThreadPoolExecutor(len(requests)) as pool:
        clients = pool.map(repeat, requests)
        try:
            wait_for_all()
            yield
            wait_for_all()
        finally:
            has_ended.set()
        list(clients)
    for name, seen in times.items():
        print(f"{name}: {len(seen)} answers, longest pause {max(b - a for a, b in pairwise(seen)):.1f} s")


@needs_traefik
def test_a_server_with_traefik_is_adopted_under_load(h1: Server, tmp_path):
    h1.network("proxy")
    mounts = f"--volume={TRAEFIK}:/traefik:ro", f"--volume={h1.engine.socket}:/var/run/docker.sock"
    traefik = "/traefik", "--providers.docker.network=proxy", "--global.checknewversion=false"
    h1.run("traefik", "proxy", "-p80:80", *mounts, *PROGRAMS, command=traefik)
    requests = {}
    for name in PROJECTS:
        labels = {
            f"traefik.http.routers.{name}.rule": f"Host(`{name}`)",
            f"traefik.http.services.{name}.loadbalancer.server.port": "80",
        }
        app, db = {"networks": ["default", "proxy"], "labels": labels}, {"labels": ["traefik.enable=false"]}
        h1.project(tmp_path / name, {"app": app, "db": db}, {"proxy": {"external": True}})
        space, address = (
            h1.engine.namespaces()[f"{name}-app-1"],
            h1.address(f"{name}-db-1", f"{name}_default"),
        )
        requests[f"{name} by Traefik"] = partial(answers, h1.lab.provider.far, h1.engine.host.address, name)
        requests[f"{name}'s database"] = partial(answers, space, address)
    settings = h1.settings()
    h1.adopt("--all", "--dry-run")
    for driver, options in (("plait", ()), ("bridge", ("--undo",))):
        with load(requests):
            h1.adopt("--all", *options)
        assert (set(h1.drivers().values()), h1.settings()) == ({driver}, settings)
        if driver == "plait":
            # Traefik reads all containers again, which the new site proves.
            port = "--label=traefik.http.services.new.loadbalancer.server.port=80"
            h1.run("new", "proxy", port)
            wait_until(partial(answers, h1.lab.provider.far, h1.engine.host.address, "new"), "it has a route")
            h1.docker("rm", "--force", "new")


def carries(one: socket.socket, other: socket.socket) -> bool:
    """Whether both ends receive a new byte, after any earlier ones."""
    with suppress(OSError):
        for sender, receiver in ((one, other), (other, one)):
            receiver.settimeout(15)
            sender.sendall(b"!")
            if not any(b"!" in data for data in iter(partial(receiver.recv, 4096), b"")):
                return False
        return True
    return False


def test_open_connections_survive_as_the_guide_says(h1: Server):
    h1.network("web")
    h1.network("other")
    h1.run("app", "web")
    h1.run("db", "web", "-p9000:9000")
    h1.docker("network", "connect", "other", "app")
    spaces, host, far = h1.engine.namespaces(), h1.engine.host, h1.lab.provider.far
    paths = {
        "between containers": (spaces["app"], spaces["db"], h1.address("db", "web")),
        "from the host": (host.namespace, spaces["db"], h1.address("db", "web")),
        "to a published port": (far, spaces["db"], host.address),
        "by loopback": (host.namespace, spaces["db"], "127.0.0.1"),
        "to the outside": (spaces["db"], far, FAR_V4),
    }
    with ExitStack() as stack, ThreadPoolExecutor(10) as pool:
        pairs = {}
        for name, (client, server, address) in paths.items():
            with inside(server, partial(socket.create_server, ("", 9000))) as listener:
                for state in ("idle", "busy"):
                    near = inside(client, partial(socket.create_connection, (address, 9000), 10))
                    pairs[name, state] = stack.enter_context(near), stack.enter_context(listener.accept()[0])
        adopting = pool.submit(h1.adopt, "web")

        def has_ended():
            for end in (end for name in paths for end in pairs[name, "busy"]):
                with suppress(OSError):
                    end.send(b".")
            return adopting.done()

        wait_until(has_ended, "the command ends", timeout_s=90, every_s=0.05)
        adopting.result()
        alive = dict(zip(pairs, pool.map(lambda pair: carries(*pair), pairs.values()), strict=True))
    ended = {key for key, is_alive in alive.items() if not is_alive}
    assert ended <= {("to a published port", "busy"), ("by loopback", "idle"), ("by loopback", "busy")}


def test_a_network_of_twenty_containers_is_adopted_with_few_commits(h1: Server):
    # The addresses are not the lowest ones, as after many deployments.
    h1.network("proxy", "--subnet=172.30.0.0/16", *(f"--aux-address=a{n}=172.30.0.{n}" for n in range(2, 40)))
    names = [f"app{number}" for number in range(20)]
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda name: h1.run(name, "proxy"), names))
    names.sort(key=lambda name: socket.inet_aton(h1.address(name, "proxy")))
    first, last = h1.engine.namespaces()[names[0]], h1.address(names[-1], "proxy")
    settings, commits = h1.settings(), []
    for options in ((), ("--undo",)):
        before = h1.lab.frontend.run(lambda intent: intent.store.get(["none"])).revision
        with load({"from the first container to the last": partial(answers, first, last)}):
            h1.plait("docker", "adopt", "proxy", *options)
        commits.append(h1.lab.frontend.run(lambda intent: intent.store.get(["none"])).revision - before)
        print(f"{commits[-1]} commits")
        assert h1.settings() == settings
    assert commits[0] < 1.5 * len(names)
