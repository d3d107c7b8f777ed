"""The OpenFlow application of docs/how-to/service-chains.md, with the guide's commands."""

import os
import subprocess
from pathlib import Path

import pytest
from tests.lab.conftest import lab_name
from tests.lab.failures.test_unknown_store import plait
from tests.support.guide_blocks import blocks_below

from plait.lab.lab import Lab
from plait.lab.processes import spawn
from plait.lab.waiting import wait_until

GUIDE, OS_KEN = "service-chains.md", os.environ.get("FAUCET_ROOT", "")
pytestmark = [pytest.mark.slow, pytest.mark.skipif(not OS_KEN, reason="needs os-ken: make chains")]


def test_the_application_admits_only_the_client_that_has_knocked(tmp_path: Path) -> None:
    (commands,) = blocks_below(GUIDE, "OpenFlow applications")
    application, start, knock = blocks_below(GUIDE, "React to packets")
    with Lab.up(lab_name(), hosts=2, cluster=True) as lab:
        lab.start_agents(timeout_s=120)
        lab.network("web", "10.0.0.0/24")
        server = lab.endpoint("db-1", network="web", host="h1", addresses=("10.0.0.12",))
        clients = [lab.endpoint(name, network="web", host="h2") for name in ("web-1", "web-2")]
        for group, members in (("web", clients), ("db", [server])):
            plait(lab, "group", "create", group, "--ingress", "allow")
            plait(lab, "group", "member", "add", group, *(member.name for member in members))
        wait_until(lambda: all(client.reaches(server.v4) for client in clients), "both clients pass")

        for command in commands.splitlines():
            plait(lab, *command.split()[1:])
        (tmp_path / "knock.py").write_text(application)
        spawn(
            ["env", f"--chdir={tmp_path}", f"PATH={OS_KEN}/bin", *start.split()],
            name="knock",
            journal=lab.journal.path,
            log=tmp_path / "log",
            namespace=lab.host("h1").namespace,
        )
        switch = lab.host("h1").switch

        def has_flows() -> bool:
            bridges = switch.vsctl("list-br").split()
            return any("tp_dst=7000" in switch.ofctl("dump-flows", bridge) for bridge in bridges)

        wait_until(has_flows, "the application has connected", timeout_s=120)
        plait(lab, "status", "--wait", "60")
        wait_until(lambda: not any(client.reaches(server.v4) for client in clients), "both are blocked")

        subprocess.run(["ip", "netns", "exec", clients[0].namespace, "sh", "-ec", knock], check=True)
        assert not clients[1].reaches(server.v4)
        plait(lab, "status")
