"""A swarm's manager and its worker, whose Docker does not name the data port."""

import json
import signal

import pytest
from tests.lab.border.conftest import eventually, wait_prints
from tests.lab.conftest import lab_name
from tests.lab.observe.conftest import do, plait

from plait.lab.engine import start_engines
from plait.lab.host import LabHost
from plait.lab.lab import Lab
from plait.lab.switch import run

pytestmark = pytest.mark.slow


def has_port(host: LabHost) -> bool:
    return "plait-border" in host.switch.vsctl("show")


def wait_yields(lab: Lab, host: LabHost) -> None:
    def is_reported() -> bool:
        problems = json.loads(plait(lab, "status -o json")[1])["problems"]
        return any(
            host.name in problem.values() and "--data-path-port" in str(problem) for problem in problems
        )

    eventually(is_reported, f"{host.name} reports the swarm")
    assert not has_port(host)


def test_the_border_has_its_port_only_beside_a_swarm_with_another_one() -> None:
    # No cluster, because no packet is sent.
    with Lab.up(lab_name(), hosts=3, provider=True, rack=True) as lab:
        lab.start_agents()
        manager, worker = start_engines(lab.members.values()).values()

        def form(*options: str, has_ingress: bool = True) -> None:
            """Form a new swarm while the agents are stopped, because a starting agent asks Docker at once."""
            for engine in (worker, manager):
                engine.host.kill_agent(signal.SIGTERM)
                if engine.docker("info", "--format={{.Swarm.LocalNodeState}}") != "inactive":
                    engine.docker("swarm", "leave", "--force")
            manager.docker("swarm", "init", "--advertise-addr", manager.host.address, *options)
            if not has_ingress:
                run(("sh", "-c", "echo y | docker network rm ingress"), env=manager.env)
            token = manager.docker("swarm", "join-token", "--quiet", "worker")
            worker.docker("swarm", "join", "--token", token, manager.host.address)
            lab.start_agents()

        def wait_both_have_it() -> None:
            eventually(lambda: all(map(has_port, lab.members.values())), "both hosts have the border's port")

        form()
        do(lab, f"bgp add {lab.host('h3').address} --as 65000")
        for host in lab.members.values():
            wait_yields(lab, host)
        worker.kill_dockerd(signal.SIGTERM, timeout_s=90)
        worker.host.kill_agent(signal.SIGTERM)
        lab.start_agents()
        wait_yields(lab, worker.host)

        worker.start_dockerd()
        form("--data-path-port", "7777")
        wait_both_have_it()

        for engine in (worker, manager):
            engine.docker("swarm", "leave", "--force")
        do(lab, f"bgp remove {lab.host('h3').address}")
        eventually(lambda: not any(map(has_port, lab.members.values())), "the border is closed")
        do(lab, f"bgp add {lab.host('h3').address} --as 65000")
        wait_both_have_it()
        form("--data-path-port", "7777", has_ingress=False)
        wait_prints(lab, "status", "notice: h2: the border keeps UDP port 4789")
        assert has_port(worker.host)
