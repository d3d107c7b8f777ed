"""A container's default route depends on its own networks alone, and its ports are published there."""

from collections.abc import Iterator

import pytest
from tests.lab.docker.conftest import Engines, MakeNetwork, create_network
from tests.lab.docker.containers import SERVE, address, page, problems, says, start, taking
from tests.lab.outside.ways import exit_of, lead_network_out

from plait.lab.engine import Engine
from plait.lab.errors import CommandError
from plait.lab.host import plait_command
from plait.lab.image import IMAGE, PAGE
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.entities import Network

pytestmark = pytest.mark.slow


@pytest.fixture
def inner(lab: Lab, engines: Engines) -> Iterator[str]:
    """A Docker network of h1 that has no router, and is not internal."""
    h1 = engines["h1"]
    lab.network("inner", "10.21.0.0/24")
    create_network("inner", h1)
    yield "inner"
    h1.docker("rm", "--force", *h1.docker("ps", "--all", "--quiet").split())
    h1.docker("network", "rm", "inner")
    lab.frontend.run(lambda intent: intent.networks.delete("inner", cascade=True))


def version(engine: Engine) -> int:
    return int(engine.ask("GET", "/version")["Version"].partition(".")[0])


def test_a_container_that_is_not_started_changes_no_route_of_another(
    engines: Engines, network: MakeNetwork, internet: Network, inner: str
) -> None:
    h1, out = engines["h1"], network("--opt", f"plait.external={internet.name}", hosts=("h1",))
    h1.docker("create", "--network", out, IMAGE)
    h1.docker("create", "--name", "in-both", "--network", out, IMAGE)
    h1.docker("network", "connect", inner, "in-both")
    start(h1, inner, "alone")
    assert "default via 10.21.0.1" in h1.docker("exec", "alone", "ip", "route")
    with pytest.raises(CommandError, match="no port can be published"):
        h1.docker("run", "--rm", "--network", inner, "--publish", "8080:80", IMAGE)


def test_status_names_a_container_without_a_default_route_once_its_network_leads_out(
    lab: Lab, engines: Engines, network: MakeNetwork, internet: Network, inner: str
) -> None:
    h1, out = engines["h1"], network("--opt", f"plait.external={internet.name}", hosts=("h1",))
    start(h1, out, "mover")
    h1.docker("network", "connect", inner, "mover")
    h1.docker("network", "disconnect", out, "mover")
    wait_until(lambda: "mover" in lab.host("h1").run(plait_command(), "port", "list"), "it is inspected")
    assert problems(lab, "h1") == "ok"
    router = lead_network_out(lab, lab.frontend.run(lambda intent: intent.networks.get(inner)), internet)
    wait_until(lambda: "'mover' has no default route" in problems(lab, "h1"), "the status says so")
    lab.frontend.run(lambda intent: intent.gateways.unset(router.id))
    lab.frontend.run(lambda intent: intent.routers.delete(router.id, cascade=True))


def test_a_container_leaves_by_the_gateway_of_its_physical_network(
    lab: Lab, engines: Engines, internet: Network, inner: str
) -> None:
    h1 = engines["h1"]
    drivers = ("--driver", "plait", "--ipam-driver", "plait")
    h1.docker("network", "create", *drivers, "--opt", f"plait.network={internet.name}", "lan")
    h1.docker("create", "--name", "server", "--stop-signal=KILL", "--network", inner, IMAGE, *SERVE, "80")
    h1.docker("network", "connect", "lan", "server")
    h1.docker("start", "server")
    at = address(h1, "server", "lan")
    wait_until(lambda: page(lab.outside.far, at), "a client beyond the gateway is answered")
    assert problems(lab, "h1") == "ok"


def test_a_service_is_in_all_networks_of_its_container_and_is_published_by_its_default_route(
    lab: Lab, engines: Engines, internet: Network
) -> None:
    h1 = engines["h1"]
    for name in ("blue", "green"):
        create_network(name, "--opt", f"plait.external={internet.name}", h1)
    # Before Docker 28 the first name has the default route.
    priority = ("--gw-priority", "10") if version(h1) >= 28 else ()
    labels = ("--label=plait.service=shop:80", "--label=plait.publish=8080:80", "--stop-signal=KILL")
    h1.docker("create", "--name", "server", "--network", "blue", *labels, IMAGE, *SERVE, "80")
    h1.docker("network", "connect", *priority, "green", "server")
    h1.docker("start", "server")
    host = wait_until(lambda: exit_of(lab, "h1", internet), "h1 is outside").address(4)
    wait_until(lambda: page(lab.outside.far, f"{host}:8080"), "the published port answers")
    assert taking(lab, "shop")
    for name in ("blue", "green"):
        start(h1, name, f"in-{name}")
        ask = ("exec", f"in-{name}", "wget", "-qO-", "http://shop/")
        wait_until(lambda ask=ask: says(h1, *ask) == PAGE.decode(), f"the service is found in {name}")
    assert problems(lab, "h1") == "ok"


def test_internal_networks_give_no_default_route_and_each_reaches_the_resolver(
    lab: Lab, engines: Engines, network: MakeNetwork
) -> None:
    h1, (one, two) = engines["h1"], (network("--internal", hosts=("h1", "h2")) for _ in range(2))
    start(engines["h2"], two, "far")
    start(h1, one, "inside", "--link-local-ip=169.254.8.8")
    outwards = ("exec", "inside", "sh", "-c", "ping -c 1 -W 1 198.51.100.10 2>&1; true")
    assert "Network is unreachable" in h1.docker(*outwards)
    wait_until(lambda: "'inside' is not reached at 169.254.8.8" in problems(lab, "h1"), "it is reported")
    h1.docker("network", "connect", two, "inside")
    h1.docker("network", "disconnect", one, "inside")
    assert "Network is unreachable" in h1.docker(*outwards)
    wait_until(lambda: says(h1, "exec", "inside", "ping", "-c", "1", "far"), "another host's name is found")
