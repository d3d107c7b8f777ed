"""Settings of a container's endpoints that Docker has had since version 28."""

import pytest
from tests.lab.docker.conftest import Engines, create_network
from tests.lab.docker.containers import SERVE, page, problems
from tests.lab.specification.rows import version

from plait.lab.engine import Engine
from plait.lab.image import IMAGE
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.engines.docker import INTERFACE_NAME

pytestmark = pytest.mark.slow


def is_recent(engine: Engine) -> bool:
    return int(engine.ask("GET", "/version")["Version"].partition(".")[0]) >= 28


def test_a_port_answers_by_both_ip_versions_while_each_has_a_gateway_of_its_own(
    lab: Lab, engines: Engines
) -> None:
    """An earlier Docker has one gateway, which passes the same checks."""
    engine = engines["h1"]
    create_network("four", engine)
    create_network("both", "--ipv6", engine)
    first = "name=four,gw-priority=1" if is_recent(engine) else "four"
    options = ("--detach", "--stop-signal=KILL", "--name=web", "--publish=8101:80", "--network", first)
    engine.docker("run", *options, IMAGE, *SERVE, "80")
    steps = ("network connect both web", "restart web", "network disconnect both web")
    for step in steps:
        engine.docker(*step.split())
        for address in (lab.host("h1").address, f"[{lab.settings.public_v6(1)}]"):
            wait_until(lambda at=address: page(lab.provider.far, f"{at}:8101"), f"{address} answers ({step})")
        wait_until(lambda: problems(lab, "h1") == "ok", "the container has no problem")


@pytest.mark.parametrize(("name", "works"), [("wan0", True), ("wan10", True), ("wan", False)])
def test_an_interface_has_the_name_that_was_asked_for_or_the_status_names_it(
    lab: Lab, engines: Engines, name: str, works: bool
) -> None:
    engine = engines["h1"]
    works = works or version(engine.ask("GET", "/version")["Version"]) >= (29, 8)
    create_network("outer", engine)
    network = f"--network=name=outer,driver-opt={INTERFACE_NAME}={name}"
    engine.docker("run", "--detach", "--stop-signal=KILL", "--name=router", network, IMAGE, "sleep", "600")
    assert (f" {name}@" in engine.docker("exec", "router", "ip", "link")) == works
    wait_until(
        lambda: "router" in {p.name for p in lab.frontend.run(lambda i: i.ports.list())}, "it is named"
    )
    wait_until(lambda: ("interface name" in problems(lab, "h1")) != works, "the status is right")
