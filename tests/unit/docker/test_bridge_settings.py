"""Settings that Docker's bridges follow, and Plait's networks don't."""

import json
from pathlib import Path

import pytest
from tests.unit.docker.server import Server, on_server

from plait.docker.containers.bridge_settings import notices
from plait.model.engines.docker import DockerNetwork, NetworkDefinition
from plait.net.docker.dockerd import Dockerd
from plait.net.docker.networks import ListedNetwork
from plait.net.docker.settings import DaemonSettings, settings_of

DOCKERS = "com.docker.network."
BRIDGE = f"{DOCKERS}bridge."
TRUSTED, BINDING, MTU = (
    f"{BRIDGE}trusted_host_interfaces",
    f"{BRIDGE}host_binding_ipv4",
    f"{DOCKERS}driver.mtu",
)
DIRECT = DaemonSettings(direct_routing=("allow-direct-routing",))
ADOPTED = {"bridge": NetworkDefinition(name="web")}
UNCONFIGURED = DaemonSettings()


def reported(options: dict[str, str], daemon: DaemonSettings = UNCONFIGURED, **fields) -> list[str]:
    docker = DockerNetwork(host="h1", id="a" * 64, network="web", **fields)
    listed = ListedNetwork(id=docker.id, name="web", options=options, internal=docker.is_internal)
    return [fault.text for fault in notices(listed, docker, daemon, mtu_bytes=1370)]


@pytest.mark.parametrize(
    "name", [TRUSTED, f"{BRIDGE}name", f"{BRIDGE}default_bridge", f"{BRIDGE}of_tomorrow"]
)
def test_an_option_without_effect_is_reported(name: str) -> None:
    (text,) = reported({name: "true"})
    assert text.startswith(f"option {name} of Docker network 'web' has no effect: ")


def test_options_that_are_in_force_are_not_reported() -> None:
    given = {TRUSTED: "", BINDING: "127.0.0.1", MTU: "1300", "plait.network": "web"}
    given |= {f"{BRIDGE}enable_icc": "true", f"{BRIDGE}default_bridge": "false"}
    given |= {f"{DOCKERS}enable_ipv6": "true", f"{DOCKERS}advertise_addr_nmsgs": "2"}
    assert reported(given) == []


def test_an_adopted_network_reports_only_the_access_that_it_has_lost() -> None:
    daemon = DaemonSettings(defaults={BINDING: "127.0.0.1"})
    (text,) = reported({f"{BRIDGE}name": "br-web", TRUSTED: "eth1"}, daemon, **ADOPTED)
    assert TRUSTED in text


def test_direct_routing_is_reported_where_plait_publishes_ports() -> None:
    (text,) = reported({}, DIRECT)
    assert text.startswith("dockerd's allow-direct-routing holds for bridges, but not for network 'web': ")
    assert reported({}, DIRECT, is_internal=True) == reported({}, DIRECT, has_docker_gateway=True) == []


@pytest.mark.parametrize(
    ("name", "value", "remedy"),
    [
        (BINDING, "127.0.0.1", f"'-o {BINDING}=127.0.0.1'"),
        (MTU, "1300", f"'-o {MTU}=1300'"),
        (f"{BRIDGE}enable_icc", "false", "plait.groups"),
        (f"{DOCKERS}enable_ipv6", "true", "--ipv6"),
        (f"{DOCKERS}enable_ipv4", "false", "--ipv4=false"),
        (TRUSTED, "eth1", "published ports"),
    ],
)
def test_a_default_of_bridges_is_reported(name: str, value: str, remedy: str) -> None:
    (text,) = reported({}, DaemonSettings(defaults={name: value}))
    assert f"default-network-opts {name}={value} holds for bridges" in text
    assert remedy in text


def test_a_default_that_changes_nothing_is_not_reported() -> None:
    plain = {MTU: "1450", BINDING: "0.0.0.0", f"{BRIDGE}enable_icc": "true", "unknown": "x"}
    assert reported({}, DaemonSettings(defaults=plain | {f"{DOCKERS}enable_ipv6": "false"})) == []
    closed = DaemonSettings(defaults={BINDING: "127.0.0.1"})
    assert reported({BINDING: "0.0.0.0"}, closed) == reported({"plait.listen": "10.0.0.1"}, closed) == []
    assert reported({}, closed, is_internal=True) == reported({}, closed, has_docker_gateway=True) == []


def daemon_with(file: Path, configuration: object, *arguments: str) -> DaemonSettings:
    file.write_text(json.dumps(configuration))
    return settings_of(Dockerd(["dockerd", f"--config-file={file}", *arguments], 0))


def test_the_settings_come_from_the_file_and_the_arguments(tmp_path: Path) -> None:
    file = tmp_path / "daemon.json"
    defaults = {"bridge": {MTU: "1300"}, "overlay": {MTU: "1200"}}
    in_file = daemon_with(file, {"allow-direct-routing": True, "default-network-opts": defaults})
    flags = ("--allow-direct-routing", "--default-network-opt", f"bridge={MTU}=1300")
    in_flags = daemon_with(file, {}, *flags, f"--default-network-opt=overlay={MTU}=1200")
    assert in_file == in_flags == DaemonSettings(("allow-direct-routing",), {MTU: "1300"})
    assert daemon_with(file, [], "--bridge-accept-fwmark", "1").direct_routing == ("bridge-accept-fwmark",)
    assert daemon_with(file, {"allow-direct-routing": False}, "--allow-direct-routing=false") == UNCONFIGURED


@on_server
async def test_the_notice_lasts_as_long_as_its_network(server: Server) -> None:
    await server.docker.add_network("old", "10.1.0.0/24", "bridge", {TRUSTED: "eth1"})
    await server.docker.add_network("web", "10.0.0.0/24", "plait", {TRUSTED: "eth1"})
    for step in (lambda: None, server.restart_agent):
        step()
        await server.settle()
        (notice,) = server.agent.engine.faults.reported
        assert (notice.code, notice.is_notice) == ("docker-option-ignored", True)
    await server.docker.remove_network("web")
    await server.settle()
    assert server.status() == "ok"
