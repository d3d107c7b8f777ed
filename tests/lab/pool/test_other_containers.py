"""Containers that are not on Plait keep their DNS server beside a relay without a controller."""

import shlex

from tests.lab.conftest import lab_name
from tests.lab.docker.containers import says
from tests.lab.docker.dns_server import OWN_ANSWER, OWN_NAMES, dns_server

from plait.controller.docker.other_containers import TABLE
from plait.lab import netns
from plait.lab.engine import Engine
from plait.lab.host import plait_command
from plait.lab.image import IMAGE
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until
from plait.model.networks.host_address import LINK_LOCAL_V4


def resolving(engine: Engine, first_server: str) -> set[str]:
    """Return the networks in which Docker's first server answers. Its fallback would hide a fault."""
    lookup = f"--dns={first_server}", IMAGE, "nslookup", "-type=a", OWN_NAMES[0]
    networks = "bridge", "own", "host"
    return {name for name in networks if OWN_ANSWER in says(engine, "run", "--rm", f"--net={name}", *lookup)}


def test_the_first_server_answers_as_before_the_setup_also_after_a_flush() -> None:
    with Lab.up(lab_name(), hosts=1, provider=True) as lab, dns_server(netns.RUN_NETNS / lab.provider.far):
        engine = Engine(host := lab.host("h1"))
        engine.configuration.write_text("{}")
        engine.resolv_conf.write_text(f"nameserver {FAR_V4}\n")
        engine.start()
        engine.docker("network", "create", "own")
        before = resolving(engine, FAR_V4)
        assert len(before) == 3

        # In the engine's box, both commands find the files of a server.
        engine.inside("ln", "-s", "/etc/docker/set-up.json", "/etc/docker/daemon.json")
        relay = shlex.join([plait_command(), "docker", "relay", f"--ovsdb=unix:{host.switch.db_socket}"])
        engine.inside("sh", "-c", f"{relay} >{host.directory}/relay.log 2>&1 &")
        engine.inside(plait_command(), "docker", "setup", "--file=/etc/docker/set-up.json")
        for is_flushed in (False, True):
            if is_flushed:
                host.run("nft", f"delete table {TABLE}")
            wait_until(lambda: TABLE in host.run("nft", "list tables"), "it translates", timeout_s=60)
            assert resolving(engine, LINK_LOCAL_V4) == before
