"""The label `plait.domains` on a real container, which asks Docker's embedded resolver."""

import shutil

import pytest
from tests.lab.docker.conftest import create_network
from tests.lab.docker.containers import says
from tests.lab.domains.conftest import lab_with_internet
from tests.lab.outside.ways import external
from tests.support.internet import upstream_of

from plait.lab.engine import start_engines
from plait.lab.image import IMAGE

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not shutil.which("dockerd"), reason="needs Docker")]


def test_a_labelled_container_reaches_its_domains_and_nothing_else() -> None:
    with lab_with_internet() as (lab, internet):
        lab.start_agents(dns_upstreams=upstream_of(lab), docker=True)
        engine = start_engines(lab.hosts.values())["h1"]
        create_network("web", "--opt", f"plait.external={external(lab).name}", engine)
        targets = "v4-1.example.com v4-2.secret.example 192.0.2.2"
        script = f"for to in {targets}; do ping -c 1 -W 2 $to >/dev/null 2>&1 && echo $to; done; true"
        run = "run", "--rm", "--network", "web", "--label", "plait.domains=*.example.com"
        assert says(engine, *run, IMAGE, "sh", "-c", script).split() == ["v4-1.example.com"]
        assert not [name for name in internet.asked if "secret" in name]
        engine.docker("network", "rm", "web")
        assert [each.name for each in lab.frontend.run(lambda intent: intent.groups.list())] == [
            "plait-closed"
        ]
