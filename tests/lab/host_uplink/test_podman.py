"""podman's containers get out and are published without an option, as on podman's own bridge."""

import os
from pathlib import Path

import pytest
from tests.lab.docker.containers import page
from tests.lab.docker.outage import Outage
from tests.lab.frontends.runtimes import Podman
from tests.lab.frontends.test_plugging import nothing_is_left
from tests.lab.frontends.test_runtimes import folder, root
from tests.lab.host_uplink.conftest import Servers
from tests.lab.host_uplink.servers import is_free, serving
from tests.lab.podman.conftest import Podmans, podmans
from tests.lab.podman.machine import ROOT
from tests.lab.podman.test_podman import remove

from plait.lab.image import PAGE
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until

__all__ = ["folder", "podmans", "root"]


def test_podman_4_binds_the_port_after_cni_has_published_it(
    servers: Servers, root: Path, folder: Path
) -> None:
    h1 = servers.h1
    plugin = {"type": "plait-cni", "network": servers.network, "capabilities": {"portMappings": True}}
    (root / "index.html").write_bytes(PAGE)
    with Podman(h1, folder / "h1", root, {"web": [plugin]}) as podman:
        options = ("--detach", "--network=web", "--publish=8080:80")
        with serving(h1.namespace, "host", 8080):
            assert f"(pid {os.getpid()}) has it" in podman.run(*options, command="sleep 600").stderr
        started = podman.run(*options, command="httpd -f -h / -p 80")
        assert not started.returncode, started.stderr
        wait_until(lambda: page(servers.far, f"{h1.address}:8080"), "the port leads to the server")
    wait_until(lambda: is_free(h1.namespace, 8080), "the port is free again")


@pytest.mark.slow
def test_containers_start_by_cni_without_the_store(
    lab: Lab, servers: Servers, root: Path, folder: Path
) -> None:
    plugin = {"type": "plait-cni", "network": servers.network, "capabilities": {"portMappings": True}}
    (root / "index.html").write_bytes(PAGE)
    outage = Outage(lab)
    with Podman(servers.h1, folder / "h1", root, {"web": [plugin]}) as podman:
        options = ("--detach", "--replace", "--name=web", "--stop-signal=KILL", "--network=web", "-p8080:80")
        try:
            for _ in range(3):
                started = podman.run(*options, command="httpd -f -h / -p 80")
                assert not started.returncode, started.stderr
                wait_until(lambda: page(servers.far, f"{servers.h1.address}:8080"), "it is published")
                assert not podman("exec", "web", "ping", "-c", "1", "-W", "5", servers.two.v4).returncode
                outage.begin()
        finally:
            outage.end()
        assert len(lab.frontend.run(lambda intent: intent.ports.list(network=servers.network))) == 3


@pytest.mark.skipif(ROOT not in os.environ, reason="needs netavark's plugins: 'make engines' fetches them")
@pytest.mark.parametrize("networks", [("front",), ("front", "back", "side")], ids=len)
def test_a_container_gets_out_and_is_published(lab: Lab, podmans: Podmans, networks: tuple[str, ...]) -> None:
    podman, h1, far = podmans["h1"], lab.host("h1"), lab.provider.far
    for name in networks:
        podman.create(name)
    options = [f"--network={each}" for each in networks]
    options += ["--publish=8080:80", "--publish=127.0.0.1:8081:80"]
    with serving(h1.namespace, "host", 8080):
        assert "8080" in podman.refused(*podman.run("--rm", *options, command="sleep 600"))
    podman.ok(*podman.run("--detach", "--name", "web", *options, command="httpd -f -h / -p 80"))
    wait_until(lambda: page(far, f"{h1.address}:8080"), "the port leads to the server")
    assert page(h1.namespace, "127.0.0.1:8081")
    assert not page(far, f"{h1.address}:8081")
    assert " 0% packet loss" in podman.ok("exec", "web", "ping", "-c", "1", FAR_V4)
    assert podman.ok("exec", "web", "ip", "route").count("default") == 1, "answers leave by one network"
    podman.ok("rm", "--force", "--time", "0", "web")
    wait_until(lambda: is_free(h1.namespace, 8080), "the port is free again")
    for name in networks:
        wait_until(lambda name=name: nothing_is_left(lab, name), "nothing is left")
        remove(lab, podmans, name)
