"""Previews with new names pass through a network that stays. $PLAIT_PREVIEWS sets their number."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.lab.docker.conftest import Engines, MakeNetwork
from tests.lab.docker.containers import SERVE, problems, says, start
from tests.lab.docker.outage import needs_store

from plait.lab.image import PAGE
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.services import Service


def services(lab: Lab) -> dict[str, Service]:
    return {service.name: service for service in lab.frontend.run(lambda intent: intent.services.list())}


def await_page(engines: Engines, name: str) -> None:
    command = "exec", "client", "busybox", "timeout", "5", "wget", "-qO-", f"http://{name}/"
    wait_until(lambda: says(engines["h3"], *command) == PAGE.decode(), f"{name} answers")


@needs_store("a new service")
def test_a_service_ends_after_its_last_container_and_its_successor_has_the_address(
    lab: Lab, engines: Engines, network: MakeNetwork
) -> None:
    web, h1, h2 = network(), engines["h1"], engines["h2"]
    start(engines["h3"], web, "client")
    for engine, name in ((h1, "shop"), (h2, "stopped")):
        start(engine, web, name, f"--label=plait.service={name}:80", command=(*SERVE, "80"))
        await_page(engines, name)
    before = services(lab)
    h2.docker("kill", "stopped")
    h1.docker("rm", "--force", "shop")
    wait_until(lambda: services(lab).keys() == {"stopped"}, "only the removed container's service ends")
    start(h2, web, "successor", "--label=plait.service=shop:80", command=(*SERVE, "80"))
    await_page(engines, "shop")
    assert services(lab) == before


@pytest.mark.slow
@needs_store("a new service")
def test_previews_pass_through_one_subnet(lab: Lab, engines: Engines, network: MakeNetwork) -> None:
    web = network("--subnet", "10.77.0.0/24")
    start(engines["h3"], web, "client", command=("sleep", "7200"))

    def preview(number: int) -> None:
        engine, name = engines[f"h{1 + number % 2}"], f"pr-{number}"
        labels = f"--label=plait.service={name}:80", f"--label=plait.domains={name}.example.com:443"
        start(engine, web, f"app-{number}", *labels, command=(*SERVE, "80"))
        await_page(engines, name)
        engine.docker("rm", "--force", f"app-{number}")

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(preview, range(int(os.environ.get("PLAIT_PREVIEWS", 500)))))
    wait_until(lambda: not services(lab), "all services have ended")
    assert [problems(lab, host) for host in engines] == ["ok"] * 3
