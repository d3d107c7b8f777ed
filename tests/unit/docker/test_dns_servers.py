"""On a host without an agent Docker answers first, so some DNS options hide the names of other hosts."""

import json

import msgspec
import pytest
from tests.unit.agent.scene import on_each_state
from tests.unit.docker.test_containers import STOPPED
from tests.unit.frontends.sites import site_of

from plait.agent.engine import Engine
from plait.agent.options.config import Config
from plait.docker.containers.dns_servers import DnsServers, forwards_inside
from plait.docker.driver.networks import DockerNetworks
from plait.model.engines.container_dns import Upstream
from plait.model.entities import Endpoint, OtherNames, Port
from plait.model.view.records import Change
from plait.net.docker import dockerd
from plait.net.docker.containers import Container
from plait.net.host_uplink.docker_dns import upstream_of
from plait.store.memory import MemoryStore


@pytest.mark.parametrize("has_agent", [True, False])
@pytest.mark.parametrize("host", ["h1", "h2"])
@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"Dns": ["127.0.0.1"]}, "it asks 127.0.0.1 first"),
        ({"DnsOptions": ["ndots:2"]}, "its option ndots"),
        ({"DnsOptions": ["ndots:2"], "DnsSearch": ["plait.internal"]}, ""),
    ],
)
async def test_a_container_that_misses_remote_names_is_reported(tmp_path, settings, reason, host, has_agent):
    engine, states = Engine("h1"), []
    on_each_state(engine, states.append)
    config = Config(host="h1", state_dir=tmp_path)
    site = site_of(config, MemoryStore(), engine, has_agent=has_agent)
    other_names = OtherNames.REFUSE if "Dns" in settings else OtherNames.FORWARD
    port = Port(id="p", name="web", network="n", mac="02:00:00:00:00:01", host="h1", other_names=other_names)
    neighbour = Endpoint(network="n", port="r", mac="02:00:00:00:00:02", host=host)
    engine.change([Change(Port, "p", port), Change(Endpoint, "r", neighbour)])
    servers = DnsServers(site, DockerNetworks(site), site.docker_engine())
    await servers.follow(msgspec.convert(STOPPED | {"HostConfig": settings}, Container), [port])
    is_reported = any("'web' finds no names" in state and reason in state for state in states)
    assert is_reported == (bool(reason) and host == "h2" and not has_agent)


@pytest.mark.parametrize(
    ("version", "server", "chosen", "expected"),
    [
        (27, "192.0.2.53", (), True),
        (27, "192.0.2.53", ("192.0.2.53",), True),
        (27, "192.0.2.53", ("192.0.2.54",), False),
        (28, "192.0.2.53", (), False),
        (27, "127.0.0.53", (), False),
        (27, "169.254.0.53", (), False),
    ],
)
def test_docker_before_28_asks_other_machines_from_the_container(version, server, chosen, expected):
    assert forwards_inside(version, [server], chosen) == expected


@pytest.mark.parametrize(("started_s", "upstream"), [(1, Upstream.DAEMON), (-1, Upstream.UNKNOWN)])
def test_servers_in_a_configuration_count_only_if_dockerd_has_read_them(tmp_path, started_s, upstream):
    (file := tmp_path / "daemon.json").write_text(json.dumps({"dns": ["192.0.2.53"]}))
    daemon = dockerd.Dockerd([f"--config-file={file}"], file.stat().st_mtime + started_s)
    assert upstream_of(daemon) is upstream
