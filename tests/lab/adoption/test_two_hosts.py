"""A second host joins adopted networks."""

import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.lab.adoption.server import Server
from tests.lab.docker.containers import says
from tests.lab.reference.folders import Folder

from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow

_LOOPBACK = "com.docker.network.bridge.host_binding_ipv4"
_PROVIDE = """
from plait.docker.adoption import adopting
from plait.cli.session import Session
from plait.model.engines.docker import NetworkDefinition

session = Session()
network = NetworkDefinition(name="shop_default", labels={"com.docker.compose.project": "shop"})
plan = session.run(lambda to: adopting.plan_project(session.agent_socket, to.store, "shop", [network]))
session.wait(adopting.carry_out(session.agent_socket, plan, say=print))
"""


def assert_reaches(server: Server, container: str, address: str) -> None:
    wait_until(lambda: server.reaches(container, address), f"{container} reaches {address}", timeout_s=30)


@pytest.mark.parametrize("driver", ["bridge", "plait"])
def test_a_join_offers_to_renumber_the_network_that_has_its_subnet(h1: Server, h2: Server, driver):
    h1.network("proxy", "--subnet=172.18.0.0/16", f"--opt={_LOOPBACK}=127.0.0.1")
    h1.run("traefik", "proxy")
    h1.adopt("proxy")
    h2.network("wiki", "--subnet=172.18.0.0/16")
    h2.run("db", "wiki", "-p8081:80")
    if driver == "plait":
        h2.adopt("wiki")
    process = h2.settings()["db"]
    assert "add --renumber to give 'wiki' a new subnet" in h2.adopt("--from=h1", "proxy", status=1)
    h2.adopt("--from=h1", "proxy", "--renumber")
    assert (h2.drivers(), h2.settings()["db"]) == ({"wiki": driver, "proxy": "plait"}, process)
    h2.run("app", "proxy", "-p8080:80")
    traffic = h2.traffic()
    assert [traffic[f"far reaches port {port}"] for port in (8080, 8081)] == [False, True]
    assert traffic["loopback reaches port 8080"]
    h2.docker("network", "connect", "wiki", "app")
    assert_reaches(h2, "app", h2.address("db", "wiki"))
    assert_reaches(h1, "traefik", h2.address("app", "proxy"))


def test_networks_with_equal_names_become_one_only_by_consent(h1: Server, h2: Server):
    for server in (h1, h2):
        server.network("backend", "--subnet=172.18.0.0/16")
    h1.run("app", "backend")
    h1.run("db", "backend", *(f"--network-alias=site{number}.test" for number in range(200)))
    h2.run("other", "backend", "--network-alias=db")
    h1.adopt("--all")
    assert "separate from 'backend' of h1" in h2.adopt("--all")
    assert h1.in_plait().keys() == {"backend", "backend-h2"}
    assert not h2.reaches("other", h1.address("db", "backend"))
    assert "will both answer to 'db'" in h2.adopt("--from=h1", "--all")
    assert h1.in_plait().keys() == {"backend"}
    assert_reaches(h2, "other", h1.address("db", "backend"))
    lookup = "exec", "other", "nslookup", "-type=A", "site199.test"
    wait_until(lambda: h1.address("db", "backend") in says(h2.engine, *lookup), "db's last alias resolves")
    assert "will no longer reach those of other hosts" in h1.adopt("--undo", "--all")
    assert h1.in_plait().keys() == {"backend"}


def test_two_hosts_create_the_network_of_a_new_project_at_once(h1: Server, h2: Server):
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda server: server.engine.host.run(sys.executable, "-c", _PROVIDE), (h1, h2)))
    assert h1.in_plait().keys() == {"shop_default"}
    assert h1.subnets("shop_default") == h2.subnets("shop_default")
    h1.run("db", "shop_default")
    h2.run("app", "shop_default")
    assert_reaches(h2, "app", h1.address("db", "shop_default"))


def test_a_move_keeps_the_networks_of_two_projects_apart_and_warns(h1: Server, h2: Server, tmp_path):
    folders = Folder(h1.engine, tmp_path / "h1/a"), Folder(h2.engine, tmp_path / "h2/b")
    for server, folder in zip((h1, h2), folders, strict=True):
        server.project(folder.path, {f"of-{folder.path.name}": {}}, {"default": {"name": "backend"}})
    assert ["separate from 'backend' of h1" in folder.move() for folder in folders] == [False, True]
    assert h1.in_plait().keys() == {"backend", "backend-h2"}
    for folder in folders:
        folder.move("--undo")
