"""A switch that restarts while its agent is stopped gets its last flows from its unit."""

import re
import signal
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from tests.lab.conftest import lab_name
from tests.lab.host_uplink.conftest import problems
from tests.lab.policy.conftest import in_force, removed
from tests.lab.policy.probes import connected, tcp

from plait.lab.endpoint import Endpoint
from plait.lab.host import BRIDGE, LabHost, plait_command
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until
from plait.model.security.policy import Direction, Protocol, Rule
from plait.net.ovs.vswitch.saved_flows import file_of, try_lock
from plait.net.ovs.vswitch.types import USERSPACE

DROP_IN = Path(__file__).parents[3] / "packaging/ovs-vswitchd.conf"


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=2, cluster=True) as lab:
        lab.start_agents()
        yield lab


@dataclass(frozen=True)
class Scene:
    """`server` admits port 80 alone. It and `near` are on `host`."""

    lab: Lab
    host: LabHost
    server: Endpoint
    near: Endpoint
    far: Endpoint
    group: str

    @property
    def file(self) -> Path:
        return file_of(self.host.agent_socket, BRIDGE)

    def admit(self, port: int) -> Rule:
        settings = {"protocol": Protocol.TCP, "ports": (port, port)}
        rule = self.lab.frontend.run(
            lambda intent: intent.rules.add(self.group, Direction.INGRESS, **settings)
        )
        in_force(self.lab, rule, self.host.name)
        return rule

    def wait_served(self) -> None:
        for client in (self.near, self.far):
            wait_until(lambda client=client: tcp(client, self.server, 4), "port 80 is served", timeout_s=30)


@pytest.fixture(scope="module")
def made(lab: Lab) -> Scene:
    network = lab.network("web", "10.0.0.0/24").id
    group = lab.frontend.run(lambda intent: intent.groups.create("guarded")).id
    server = lab.endpoint("server", network=network, host="h1", groups=(group,))
    near, far = (lab.endpoint(f"on-{host}", network=network, host=host) for host in ("h1", "h2"))
    (scene := Scene(lab, lab.host("h1"), server, near, far, group)).admit(80)
    return scene


@pytest.fixture
def scene(made: Scene) -> Iterator[Scene]:
    made.wait_served()
    yield made
    made.lab.start_agents()
    wait_until(lambda: made.lab.differences() == {}, "all agents agree with their switches")


def restart_switch(host: LabHost) -> None:
    """Return once the new switch has its bridges, as its unit's ExecStart does."""
    host.restart_vswitchd(signal.SIGTERM)
    host.switch.vsctl("set", "open_vswitch", ".", "external_ids:restarted=yes")


def finish_start(host: LabHost) -> str:
    """Run the unit's ExecStartPost, and return its output."""
    (command,) = re.findall("^ExecStartPost=-(.*)", DROP_IN.read_text(), re.MULTILINE)
    return subprocess.run(
        command.replace("/run/plait", str(host.directory)),
        shell=True,
        env={"PATH": f"{Path(plait_command()).parent}:/usr/bin:/bin"},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    ).stdout


def contents(host: LabHost) -> list[list[str]]:
    """Return the flows, groups and meters, as Open vSwitch prints them."""
    dumps = (host.switch.ofctl(f"dump-{kind}", BRIDGE).splitlines()[1:] for kind in ("groups", "meters"))
    return [host.switch.flows(), *map(sorted, dumps)]


def test_a_switch_serves_by_its_last_rules_without_an_agent_which_then_sends_nothing(scene: Scene) -> None:
    host = scene.host
    rule = scene.admit(81)
    assert tcp(scene.far, scene.server, 4, 81)
    removed(scene.lab, rule, host.name)
    host.kill_agent(signal.SIGTERM)
    before = contents(host)
    assert all(before)
    forbidden = Pinger(scene.near.namespace, [scene.server.v4], interval_s=0.005).start()
    with connected(scene.far, scene.server, 4) as connection:
        restart_switch(host)
        assert host.switch.flows() == []
        assert re.fullmatch(r"br-int: \d+ flows and groups loaded\n", finish_start(host))
        wait_until(connection.carries, "the connection goes on", timeout_s=30)
    assert contents(host) == before
    scene.wait_served()
    assert not tcp(scene.far, scene.server, 4, 81)
    assert forbidden.stop().received == 0
    if scene.lab.settings.datapath == USERSPACE:
        assert "User: " in host.switch.appctl("ovs/route/show"), "tunnels can't leave unencrypted"
    assert finish_start(host) == "br-int: the bridge has its flows\n"

    scene.lab.start_agents()
    assert (host.ask("status")["sent"], contents(host)) == (0, before)


@pytest.mark.slow
def test_a_rule_that_is_removed_while_the_switch_is_down_does_not_return(scene: Scene) -> None:
    host, rule = scene.host, scene.admit(81)
    flows = host.ask("status")["flows"]
    host.switch.kill_vswitchd()
    scene.lab.frontend.run(lambda intent: intent.rules.remove(rule.group, rule.id))
    wait_until(lambda: host.ask("status")["flows"] < flows, "the agent has compiled the removal")
    host.kill_agent()
    host.start_vswitchd()
    restart_switch(host)
    finish_start(host)
    wait_until(lambda: tcp(scene.near, scene.server, 4), "port 80 is served")
    assert not tcp(scene.near, scene.server, 4, 81)


@pytest.mark.slow
def test_the_flows_of_a_port_are_left_out_when_another_device_has_its_number(scene: Scene) -> None:
    host = scene.host
    gone = scene.lab.endpoint("gone", network="web", host=host.name)
    number = host.switch.vsctl("get", "interface", device := gone.at_switch, "ofport").strip()
    host.kill_agent(signal.SIGTERM)
    assert any(f"in_port={number}," in flow for flow in host.switch.flows())
    host.switch.vsctl("del-port", device)
    other = f"add-port {BRIDGE} other -- set interface other type=internal ofport_request={number}"
    host.switch.vsctl(*other.split())
    restart_switch(host)
    assert host.switch.vsctl("get", "interface", "other", "ofport").strip() == number
    finish_start(host)
    assert [flow for flow in host.switch.flows() if f"in_port={number}," in flow or gone.mac in flow] == []
    scene.wait_served()
    host.switch.vsctl("del-port", "other")
    scene.lab.start_agents()
    gone.delete()


@pytest.mark.slow
def test_flows_are_loaded_while_a_reload_of_the_switch_waits_for_them(scene: Scene) -> None:
    """`ovs-ctl restart` and `systemctl reload openvswitch-switch` set this option (ovs-lib)."""
    host = scene.host
    host.kill_agent(signal.SIGTERM)
    host.switch.kill_vswitchd(signal.SIGTERM)
    host.switch.vsctl("--no-wait", "set", "open_vswitch", ".", "other_config:flow-restore-wait=true")
    host.start_vswitchd()
    host.switch.vsctl("set", "open_vswitch", ".", "external_ids:restarted=again")
    assert "loaded" in finish_start(host)
    host.switch.vsctl("remove", "open_vswitch", ".", "other_config", "flow-restore-wait")
    scene.wait_served()


@pytest.mark.slow
def test_the_agent_and_the_unit_never_fill_the_switch_together(scene: Scene) -> None:
    host = scene.host
    with try_lock(scene.file):
        restart_switch(host)
        assert finish_start(host) == "br-int: the agent sends the flows\n"
        assert host.switch.flows() == []
    scene.wait_served()


@pytest.mark.slow
def test_an_agent_at_rest_leaves_the_file_alone(scene: Scene) -> None:
    before = scene.file.stat().st_mtime_ns
    assert scene.near.ping(scene.far.v4, count=20, interval_s=0.1).received
    assert scene.file.stat().st_mtime_ns == before


@pytest.mark.slow
def test_a_file_that_misses_a_change_is_removed_and_reported_until_it_is_written(scene: Scene) -> None:
    host, rule = scene.host, scene.admit(81)
    limit = ["prlimit", f"--pid={host.agent.id.pid}"]
    subprocess.run([*limit, "--fsize=1000:"], check=True)
    removed(scene.lab, rule, host.name)
    assert not scene.file.exists()
    wait_until(lambda: "its flows can't be saved (File too large)" in problems(host), "the report")
    subprocess.run([*limit, "--fsize=unlimited:"], check=True)
    wait_until(scene.file.exists, "the file is written again", timeout_s=30)
    wait_until(lambda: "can't be saved" not in problems(host), "the fault ends", timeout_s=30)
