"""podman's containers get out and are published without an option, as on podman's own bridge."""

import os
from collections.abc import Callable, Iterator
from pathlib import Path
from subprocess import CompletedProcess

import dns.message
import dns.query
import pytest
from tests.lab.docker.containers import page
from tests.lab.docker.dns_server import OWN_NAMES, dns_server
from tests.lab.docker.outage import Outage
from tests.lab.frontends.runtimes import Podman
from tests.lab.frontends.test_plugging import nothing_is_left
from tests.lab.frontends.test_runtimes import folder, root
from tests.lab.host_uplink.conftest import Servers, plait, problems
from tests.lab.host_uplink.edge import Box
from tests.lab.host_uplink.servers import is_free, serving
from tests.lab.podman.conftest import Podmans, podmans
from tests.lab.podman.machine import ROOT
from tests.lab.podman.test_podman import remove

from plait.lab.image import PAGE
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until
from plait.net.devices.namespaces import inside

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
    podman.ok("network", "reload", "web")
    wait_until(lambda: page(far, f"{h1.address}:8080"), "the port leads to the server after a reload")
    podman.ok("rm", "--force", "--time", "0", "web")
    wait_until(lambda: is_free(h1.namespace, 8080), "the port is free again")
    for name in networks:
        wait_until(lambda name=name: nothing_is_left(lab, name), "nothing is left")
        remove(lab, podmans, name)


def is_mixed_until_it_leaves_the_bridge(lab: Lab, podman: Callable[..., CompletedProcess[str]]) -> None:
    """The container `mixed` has a security group, and is on the bridge `br` and in an internal network."""
    h1, said = lab.host("h1"), "container 'mixed' is also on 'eth"
    box = Box(Path(podman("inspect", "--format={{.NetworkSettings.SandboxKey}}", "mixed").stdout.strip()))

    def resolves() -> bool:
        query = dns.message.make_query(OWN_NAMES[0], "A")
        return bool(inside(box.namespace, lambda: dns.query.udp(query, "10.66.0.1", 10)).answer)

    wait_until(lambda: said in problems(h1), "status warns", timeout_s=60, every_s=1)
    assert said in plait(h1, "who", "mixed")
    assert "via 10.67.0.1" in box.run(f"ip route get {FAR_V4}")
    with dns_server(lab.provider.far):
        assert resolves()
        assert not podman("network", "disconnect", "br", "mixed").returncode
        wait_until(lambda: not resolves(), "it is internal again", timeout_s=60, every_s=1)
    wait_until(lambda: said not in problems(h1), "the warning ends", timeout_s=60, every_s=1)


MIXED = "--detach", "--name=mixed", "--network=inner", "--network=br", "--label=plait.groups=inner"


@pytest.fixture
def inner(lab: Lab) -> Iterator[None]:
    h1 = lab.host("h1")
    plait(h1, "network", "create", "inner", "--subnet=10.66.0.0/24", "--internal")
    plait(h1, "group", "create", "inner")
    yield
    wait_until(lambda: nothing_is_left(lab, "inner"), "nothing is left")
    plait(h1, "network", "delete", "inner", "--force")
    plait(h1, "group", "delete", "inner")


@pytest.mark.slow
@pytest.mark.usefixtures("inner")
def test_a_bridge_of_cni_is_noticed_and_keeps_the_default_route(lab: Lab, root: Path, folder: Path) -> None:
    ipam = {"type": "static", "addresses": [{"address": "10.67.0.2/24", "gateway": "10.67.0.1"}]}
    bridge = {"type": "bridge", "bridge": "cni-podman9", "ipam": ipam | {"routes": [{"dst": "0.0.0.0/0"}]}}
    plugins = {"inner": [{"type": "plait-cni", "network": "inner"}], "br": [bridge]}
    with Podman(lab.host("h1"), folder / "h1", root, plugins) as podman:
        started = podman.run(*MIXED, command="sleep 600")
        assert not started.returncode, started.stderr
        is_mixed_until_it_leaves_the_bridge(lab, podman)


@pytest.mark.skipif(ROOT not in os.environ, reason="needs netavark's plugins: 'make engines' fetches them")
@pytest.mark.usefixtures("inner")
def test_a_bridge_of_netavark_is_noticed_and_keeps_the_default_route(
    lab: Lab, podmans: Podmans, monkeypatch: pytest.MonkeyPatch
) -> None:
    podman = podmans["h1"]
    monkeypatch.setenv("NETAVARK_FW", "none")
    podman.create("inner", "--internal")
    podman.ok("network", "create", "--disable-dns", "--subnet=10.67.0.0/24", "br")
    podman.ok(*podman.run(*MIXED, command="sleep 600"))
    is_mixed_until_it_leaves_the_bridge(lab, podman)
    podman.ok("rm", "--force", "--time", "0", "mixed")
