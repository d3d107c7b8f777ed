"""Hosts whose kernel has no IPv6: run this file by `BOOT=ipv6.disable=1 scripts/kernel`."""

import pytest
from tests.lab.conftest import lab_name
from tests.lab.specification.connections import publishing
from tests.lab.specification.rows import version
from tests.lab.specification.sides import Side, soon

from plait.lab.engine import start_engines
from plait.lab.image import PAGE
from plait.lab.lab import Lab
from plait.net.host_uplink import link


@pytest.mark.skipif(6 in link.versions(), reason="this kernel has IPv6")
def test_a_host_without_ipv6_has_the_networks_of_ipv4() -> None:
    """Docker's bridge on the same hosts is the judge."""
    with Lab.up(lab_name(), hosts=2, cluster=True) as lab:
        lab.start_agents(docker=True)
        one, two = start_engines(lab.hosts.values()).values()
        docker = version(one.ask("GET", "/info")["ServerVersion"])
        for number, side in enumerate((Side(lab, (one, one), docker), Side(lab, (one, two), docker))):
            name = side.network(f"front-{number}")
            web = side.run(name, name, Cmd=["httpd", "-f"], **publishing(("", 8080 + number, 80)))
            url = f"http://{one.host.address}:{8080 + number}"
            fetch = f"timeout 5 busybox wget -qO- {url} || true"
            assert soon(lambda fetch=fetch: two.host.run("sh", "-c", fetch) == PAGE.decode())
            assert side.run(f"peer-{number}", name, host=1).reaches(web.name)

            answer = side.call("POST", "/networks/create", side.network_body("dual", "fd00:61::/64"))
            assert answer.status >= 400
            assert "dual" not in side.cli("network", "ls").ok()
        assert "IPv6" in answer.message

        if docker >= (28,):  # It gives no address of IPv6 to a container that can't have one.
            lab.frontend.run(lambda intent: intent.networks.create("dual"))
            lab.frontend.run(lambda intent: intent.subnets.create("dual", "fd00:61::/64"))
            side.run("db", side.network("dual", "10.61.0.0/24", "fd00:61::/64"))
            assert side.run("app", "dual", host=1).reaches("db")
        assert side.reports("all is well")
