"""The shop on h1 outlives the other server, which has the store. The tests share one outage."""

import signal
from contextlib import suppress

import pytest
from tests.lab.docker.conftest import create_network
from tests.lab.reference.shop import AGENT_OPTIONS, HOST_NAME, TOGETHER, Shop, rented_servers
from tests.support import power

from plait.intent import audit
from plait.lab import netns
from plait.lab.errors import CommandError
from plait.lab.storage import wait_served
from plait.lab.waiting import wait_until
from plait.model.security.policy import Action, Direction, Protocol

pytestmark = pytest.mark.slow

LABELS = {"api": {"plait.service": "orders:80:8000"}, "worker": {"plait.groups": "workers"}}


def release(servers, number):
    services = {
        name: {"labels": {**LABELS.get(name, {}), "release": str(number)}} for name in ("web", *LABELS)
    }
    return Shop(servers, TOGETHER, override={"services": services})


@pytest.fixture(scope="module")
def servers():
    with rented_servers() as servers:
        yield servers


@pytest.fixture(scope="module", autouse=True)
def lab(servers):
    return servers.lab


@pytest.fixture(scope="module")
def shop(lab, servers):
    servers.plait("group", "create", "workers")
    denied = {"action": Action.DENY, "protocol": Protocol.TCP, "ports": (8000, 8000)}
    lab.frontend.run(lambda intent: intent.rules.add("workers", Direction.EGRESS, **denied))
    shop = release(servers, 1)
    shop.up()
    check(shop)
    servers.wait_until_well()
    power.cut(lab, "h2")
    lab.storage.members[0].process.id.signal(signal.SIGSTOP)
    return shop


def check(shop):
    """Wait until the shop answers, and then try its published port, HTTPS, its service and its rule."""

    def is_up():
        with suppress(OSError, CommandError):
            shop.run("worker", "curl", "-fsS", "-m", "2", "http://web/")
            shop.run("web", "curl", "-fsS", "-m", "2", "http://orders/api/health")
            return shop.request("/api/health").status == 200

    wait_until(is_up, "the shop answers", timeout_s=90, every_s=0.5)
    assert shop.buy("tea")["state"] == "paid"
    assert (
        shop.servers.browser.soon(HOST_NAME, shop.servers.lab.host("h1").address) == "Welcome to the shop.\n"
    )
    with pytest.raises(CommandError, match=r"\(28\)"):
        shop.run("worker", "curl", "-fsS", "-m", "2", "http://api:8000/api/health")


def test_a_killed_container_restarts(shop):
    shop.engine("web").inside("kill", "-KILL", str(shop.inspect("web")["State"]["Pid"]))
    wait_until(lambda: shop.inspect("web")["RestartCount"], "Docker has restarted it")
    check(shop)


def test_a_new_release_is_deployed(shop, servers):
    before = shop.inspect("api")["Id"]
    release(servers, 2).up()
    assert shop.inspect("api")["Id"] != before
    check(shop)


def test_the_project_is_removed_and_created_again(shop):
    shop.compose("h1", "down")
    shop.up()
    check(shop)


def test_a_new_network_is_refused_with_the_reason(shop):
    with pytest.raises(CommandError, match="a new or changed network needs the store"):
        create_network("new", shop.engine("web"))


def test_the_shop_returns_after_a_power_failure(lab, servers, shop):
    host = lab.host("h1")
    servers.proxy.kill()
    power.cut(lab, "h1")
    if netns.exists(servers.proxy.namespace):
        netns.ip_batch([f"netns del {servers.proxy.namespace}"])
    power.restore(lab, "h1")
    host.start_agent(**AGENT_OPTIONS)
    wait_until((host.directory / "plugins/plait.sock").exists, "the agent has its plugin's socket")
    servers.engines["h1"].start()
    servers.proxy.start()
    check(shop)


def test_the_store_catches_up_and_keeps_the_site(lab, servers, shop):
    lab.storage.members[0].process.id.signal(signal.SIGCONT)
    wait_served(lab.settings.store_url)
    route = lab.frontend.run(lambda intent: intent.http_routes.get(HOST_NAME))
    networks = (
        each for name in TOGETHER for each in shop.inspect(name)["NetworkSettings"]["Networks"].values()
    )
    running = sorted(each["MacAddress"] for each in networks)

    def stored():
        return sorted(
            port.mac for port in lab.frontend.run(lambda i: i.ports.list()) if not port.is_auxiliary
        )

    wait_until(lambda: stored() == running, "the store has exactly the running containers", timeout_s=60)
    wait_until(lambda: not lab.frontend.run(lambda intent: audit(intent.store)), "the audit is clean")
    assert lab.frontend.run(lambda intent: intent.http_routes.get(HOST_NAME)).id == route.id
    lab.wait_ready("h1")
    check(shop)
