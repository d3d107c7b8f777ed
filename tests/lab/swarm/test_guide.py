"""The move of the guide's stack on one node, with its overlays as the judge."""

import re
from pathlib import Path

import pytest
from tests.lab.conftest import lab_name
from tests.lab.docker.containers import says
from tests.lab.swarm.nodes import AGENT

from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.swarm import Swarm
from plait.lab.switch import run

pytestmark = pytest.mark.slow

GUIDE = Path(__file__).parents[3] / "docs/how-to/swarm.md"


def follow(swarm: Swarm, heading: str) -> None:
    """Run a section's commands, and compare their output. The lab has no registry."""
    section = GUIDE.read_text().partition(f"# {heading}\n")[2].partition("\n##")[0]
    blocks = re.findall(r"```sh h1\n(.*?)```(?:\n\n```text\n(.*?)```)?", section, re.DOTALL)
    assert blocks
    for commands, shown in blocks:
        script = commands.replace("stack deploy", "stack deploy --resolve-image=never")
        said = run(("sh", "-ec", f"cd {swarm.lab.directory}\n{script}"), env=swarm.manager.env, timeout_s=120)
        assert not shown or said.split() == shown.split()


def await_only_db_lacks_egress(swarm: Swarm, network: str) -> None:
    def egress() -> dict[str, bool]:
        ping = "ping", "-c1", "-W2", FAR_V4
        tasks = (task for task in swarm.tasks() if task.addresses.get(network, "").startswith("10.20.0."))
        return {task.service: bool(says(swarm.manager, "exec", task.container, *ping)) for task in tasks}

    swarm.wait(lambda: egress() == {"shop_blog": True, "shop_db": False, "shop_web": True}, "db is internal")


def test_a_moved_stack_keeps_its_networks_settings_and_the_swarms_pool() -> None:
    with Lab.up(lab_name(), hosts=1, provider=True, cluster=True) as lab:
        engine = (swarm := Swarm(lab)).manager
        engine.configuration.write_text("{}")
        engine.start()
        lab.start_agents(**AGENT)
        lab.enable_host_uplink()
        swarm.plait("docker", "swarm")
        pool = "--default-addr-pool=10.99.0.0/16", "--default-addr-pool-mask-length=22"
        engine.docker("swarm", "init", f"--advertise-addr={engine.host.address}", *pool)
        for image in ("nginx", "postgres"):
            engine.docker(
                "import", '--change=CMD ["httpd", "-f"]', str(engine.host.directory / "image.tar"), image
            )

        follow(swarm, "Begin on the overlay")
        await_only_db_lacks_egress(swarm, "shop_back")
        follow(swarm, "Move the stack")
        await_only_db_lacks_egress(swarm, "shop_plait_back")
        follow(swarm, "Compare the networks")
        assert engine.ask("GET", "/networks/shop_plait")["IPAM"]["Config"][0]["Subnet"] == "10.99.252.0/22"
