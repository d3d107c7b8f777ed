"""Names outside Plait resolve after `plait docker setup` as before, in containers of all networks."""

import json
import signal
from collections.abc import Iterator
from pathlib import Path

import dns.message
import dns.query
import pytest
from tests.lab.conftest import lab_name
from tests.lab.docker.containers import says
from tests.lab.docker.dns_server import OWN_ANSWER, OWN_NAMES, dns_server
from tests.lab.host_uplink.edge import Box, Stage
from tests.lab.host_uplink.servers import is_silent

from plait.lab.engine import Engine
from plait.lab.host import plait_command
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until
from plait.model.networks.host_address import LINK_LOCAL_V4
from plait.net.devices.namespaces import inside

pytestmark = pytest.mark.slow

DEAD = "192.0.2.1", "192.0.2.2"
"""The lab's gateway has these addresses, and no DNS server."""
_WITH_FILES = """#!/bin/sh
exec unshare --mount sh -ec 'mount --bind {0} /etc/docker; mount --bind {0}/resolv.conf /etc/resolv.conf
exec "$@"' sh {1} "$@"
"""


@pytest.fixture
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=1, provider=True, cluster=True) as lab:
        lab.start_agents(docker=True)
        Box(lab.settings.fabric).run(*(f"ip address add {each} dev lo" for each in DEAD))
        Box(lab.settings.fabric).run("sysctl -w net.ipv4.icmp_ratemask=0")
        yield lab


def all_resolve(stage: Stage, *networks: str) -> None:
    for network in networks:
        stage.start(f"in-{network}", network)
        for name in OWN_NAMES:
            lookup = "exec", f"in-{network}", "nslookup", "-type=A", name
            wait_until(
                lambda at=lookup: OWN_ANSWER in says(stage.engine, *at), f"{network} has {name}", timeout_s=30
            )


@pytest.mark.parametrize("server", ["the third", "a stub"])
def test_containers_keep_the_only_server_that_knows_a_name(
    lab: Lab, server: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The agent and dockerd see the host's folder as /etc/docker, and its resolv.conf as theirs."""
    host, is_stub = lab.host("h1"), server == "a stub"
    stage, resolv_conf = Stage(lab, {"h1": (engine := Engine(host))}), host.directory / "resolv.conf"
    resolv_conf.write_text(f"nameserver 127.0.0.1\nnameserver {DEAD[0]}\n")
    engine.configuration.write_text(json.dumps({} if is_stub else {"dns": [*DEAD, FAR_V4]}))
    engine.start()
    engine.inside("mount", "--bind", str(resolv_conf), "/etc/resolv.conf")
    (command := tmp_path / "plait").write_text(_WITH_FILES.format(host.directory, plait_command()))
    command.chmod(0o755)
    monkeypatch.setattr("plait.lab.host.plait_command", lambda: str(command))
    for name, options in (("usual", ()), ("named", ("--opt=com.docker.network.bridge.name=br-mail",))):
        engine.docker("network", "create", *options, name)
    host.run("iptables", "--wait", "-A", "INPUT", "-i", "br+", "-j", "DROP")
    outside = "usual", "named", "host", *["bridge"] * (not is_stub)
    with dns_server(host.namespace if is_stub else stage.far):
        all_resolve(stage, *outside)
        engine.docker("rm", "--force", *(f"in-{each}" for each in outside))

        host.run(str(command), "docker", "setup", "--file", str(engine.configuration))
        host.kill_agent()
        lab.start_agents(docker=True)
        engine.kill_dockerd(signal.SIGTERM)
        engine.start_dockerd()
        stage.network("web")
        all_resolve(stage, "web", *outside)

        def answers(name: str) -> int:
            query, box = dns.message.make_query(name, "A"), stage.box("in-usual", "usual")
            return len(inside(box.namespace, lambda: dns.query.tcp(query, LINK_LOCAL_V4, 10)).answer)

        assert (answers(OWN_NAMES[0]), answers("in-web.web.plait.internal")) == (1, 0)
        Box(neighbour := lab.settings.fabric).run(f"ip route add {LINK_LOCAL_V4} via {host.address}")
        assert is_silent(
            neighbour, LINK_LOCAL_V4, 53, udp=dns.message.make_query(OWN_NAMES[0], "A").to_wire()
        )
