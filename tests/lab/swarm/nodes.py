"""A swarm of rented servers, and checks of the stack `s` on it."""

from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress

import pytest
from tests.lab.conftest import lab_name
from tests.lab.swarm.judge import answering_hosts, resolve

from plait.diagnose.status import overview
from plait.lab.errors import LabError, require
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.storage import wait_served
from plait.lab.swarm import Swarm, of_service
from plait.lab.waiting import WaitedInVain

AGENT = {"docker": True, "dns_upstreams": FAR_V4}


@contextmanager
def rented_swarm(*, hosts: int, managers: int) -> Iterator[Swarm]:
    """Yield a swarm whose hosts have no agent yet."""
    try:
        require("dockerd", "docker")
    except LabError as error:
        pytest.skip(str(error))
    with Lab.up(lab_name(), hosts=hosts, provider=True, cluster=True) as lab:
        swarm = Swarm(lab)
        swarm.form(managers=managers)
        for engine in swarm.engines.values():
            engine.docker("import", str(engine.host.directory / "image.tar"), "bare")
        yield swarm


def install_plait(swarm: Swarm) -> None:
    swarm.lab.start_agents(**AGENT)
    swarm.lab.enable_host_uplink()
    swarm.prepare()


def start_store(lab: Lab) -> None:
    lab.storage.start()
    wait_served(lab.settings.store_url)


def problems(swarm: Swarm) -> list[str]:
    return [problem.text for problem in swarm.lab.frontend.run(lambda intent: overview(intent.store)).verdict]


def assert_well(swarm: Swarm) -> None:
    with suppress(WaitedInVain):
        swarm.wait(lambda: not problems(swarm), "all is well")
        return
    pytest.fail(f"problems remain: {problems(swarm)}")


def assert_serves(swarm: Swarm, without: Collection[str] = ()) -> None:
    """Wait until every task reaches all tasks of `api`, by its name and on a port that is not exposed."""

    def is_served() -> bool:
        tasks = swarm.tasks(without)
        wanted = {task.hostname for task in of_service(tasks, "s_api")}
        with suppress(LabError):  # A task has ended meanwhile.
            return all(
                [
                    answering_hosts(task.namespace, at, 9100, len(wanted))
                    for at in resolve(task.namespace, "api")
                ]
                == [wanted]
                for task in tasks
            )
        return False

    swarm.wait(is_served, "all tasks reach all tasks of api")


def kill_task(swarm: Swarm, service: str, without: Collection[str] = ()) -> None:
    task = of_service(swarm.tasks(without), service)[0]
    swarm.engines[task.host].docker("kill", task.container)
