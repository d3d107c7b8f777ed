"""Docker inside a machine, as docs/how-to/virtual-machines.md has it. An endpoint stands for the machine."""

import copy
import shlex

import pytest
from tests.lab.conftest import lab_name
from tests.lab.failures.test_unknown_store import plait
from tests.support.guide_blocks import blocks_below

from plait.lab.endpoint import Endpoint
from plait.lab.engine import Engine, require_docker
from plait.lab.errors import LabError
from plait.lab.image import IMAGE, PAGE, write_image
from plait.lab.lab import Lab
from plait.lab.switch import run
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow

SITE = "10.0.0.130"


def engine_in(lab: Lab, machine: Endpoint) -> Engine:
    """Start a Docker that knows nothing of Plait, with busybox as the guide's images."""
    guest = copy.copy(lab.host(machine.record.host))
    guest.name, guest.namespace, guest.directory = machine.name, machine.namespace, lab.directory / "guest"
    guest.directory.mkdir()
    engine = Engine(guest)
    engine.configuration.write_text("{}")
    engine.start()
    for name, change in (("nginx", 'CMD ["httpd", "-f"]'), ("alpine", 'ENTRYPOINT ["busybox"]')):
        engine.docker("import", "--change", change, str(write_image(guest.directory)), name)
    return engine


def fetches(client: Endpoint) -> bool:
    curl = ("curl", "--silent", "--noproxy", "*", "--max-time", "2", f"http://{SITE}")
    try:
        return run(("ip", "netns", "exec", client.namespace, *curl)) == PAGE.decode()
    except LabError:
        return False


def test_a_container_in_a_machine_is_on_its_network_and_under_its_groups() -> None:
    try:
        require_docker()
    except LabError as error:
        pytest.skip(str(error))
    on_host, in_machine = blocks_below("virtual-machines.md", "Docker inside a machine")
    with Lab.up(lab_name(), hosts=2, cluster=True) as lab:
        lab.start_agents(timeout_s=120)
        lab.network("web", "10.0.0.0/24")
        machine = lab.endpoint("vm-1", network="web", host="h1")
        near, far = (lab.endpoint(f"on-{host}", network="web", host=host) for host in lab.hosts)
        engine = engine_in(lab, machine)
        wait_until(lambda: machine.reaches(far.v4), "the machine reaches the other host")

        plait(lab, *on_host.split()[1:])
        plait(lab, "status", "--wait", "60")
        for command in in_machine.splitlines():
            engine.docker(*shlex.split(command)[1:])
        wait_until(lambda: fetches(near) and fetches(far), "endpoints of both hosts reach the container")
        engine.docker("exec", "site", "ping", "-c", "1", "-w", "10", far.v4)

        unlisted = ("run", "--rm", "--network", "web", "--ip", "10.0.0.131", IMAGE)
        assert "100% packet loss" in engine.docker(*unlisted, "sh", "-c", f"ping -w 2 {far.v4}; echo")
        assert "address pair" in plait(
            lab, "port", "create", "rival", "--network", "web", "--address", SITE, codes=(1,)
        )

        plait(lab, "group", "create", "closed")
        plait(lab, "group", "member", "add", "closed", "vm-1")
        wait_until(lambda: not fetches(far), "the machine's group blocks the container's clients")
        plait(lab, "status", "--wait", "60")
