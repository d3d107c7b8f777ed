"""The script of `plait host add` on a real switch, the demo of controllers, and a lab without tunnels."""

import shutil
import signal
from collections.abc import Iterator

import pytest
from tests.lab.conftest import lab_name
from tests.lab.direct.conftest import wait_direct, watching
from tests.lab.pool.conftest import at_rest
from tests.support.flowwatch import FlowWatch

from plait.cli.main import run
from plait.lab.errors import CommandError
from plait.lab.host import LabHost
from plait.lab.lab import Lab
from plait.model.entities import TransportChoice
from plait.net.ip.netlink import has_kernel_datapath


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=1, direct=True) as lab:
        lab.pool.start_controller("c1")
        yield lab


def script(lab: Lab, old: str = "", new: str = "") -> str:
    """Return a new script for h1, with one value of its options replaced."""
    arguments = [argument.replace(old, new) for argument in lab.pool.add_arguments(lab.host("h1"))]
    assert run(["--store", lab.settings.store_url, "host", "add", "--replace", *arguments]) == 0
    return str(lab.host("h1").pki / "join.sh")


def state(host: LabHost) -> object:
    settings = host.switch.vsctl("show", "--", "get-ssl", "--", "get", "open_vswitch", ".", "external_ids")
    return settings, list(host.switch.rundir.glob("openvswitch/*"))


def refusal(host: LabHost, file: str) -> str:
    before = state(host)
    with pytest.raises(CommandError) as raised:
        host.run("sh", file)
    assert state(host) == before
    return str(raised.value)


def test_a_server_that_is_not_as_described_is_left_unchanged(lab: Lab) -> None:
    host = lab.host("h1")
    assert "this server lacks 172.16.0.9" in refusal(host, script(lab, host.address, "172.16.0.9"))
    assert "there is no bridge br-no" in refusal(host, script(lab, ":br-ex", ":br-no"))
    if not has_kernel_datapath():
        assert "--datapath netdev" in refusal(host, script(lab, "=netdev", "=system"))


def test_the_switch_of_another_program_is_refused_with_a_remedy(lab: Lab) -> None:
    host = lab.host("h1")
    before = state(host)
    bridge = f"add-br br-int -- set bridge br-int datapath_type={lab.settings.datapath}"
    for command in (bridge, "set-manager punix:other.sock"):
        host.switch.vsctl(*command.split())
        host.run("sh", "-c", refusal(host, script(lab)).split("'")[-2])
        assert state(host) == before


def test_a_second_run_changes_no_flow_and_the_undo_leaves_nothing(lab: Lab) -> None:
    host, file = lab.host("h1"), script(lab)
    before = state(host)
    assert "has taken h1" in host.run("sh", file)
    lab.pool.wait_settled("h1")
    lab.network("red", "10.0.0.0/24", transport=TransportChoice.DIRECT)
    lab.endpoint("one", network="red", host="h1")
    at_rest(lab)
    lab.pool.start_controller("c2")
    lab.pool.wait_settled("h1")
    watch, learned = FlowWatch.start(host), host.switch.vsctl("get-manager", "--", "get-controller", "br-int")
    lab.pool.kill("c2", signal.SIGTERM)
    lab.pool.wait_settled("h1")
    undo = host.run("sh", file).split("'")[-2]
    assert host.switch.vsctl("get-manager", "--", "get-controller", "br-int") == learned
    assert len(learned.split()) == 4
    assert watch.stop() == []
    host.switch.vsctl("del-br", "br-int")
    assert "has taken h1" in host.run("sh", file)
    lab.pool.wait_settled("h1")
    former = shutil.copy(file, f"{file}.former")
    assert "has taken h1" in host.run("sh", script(lab))  # With a new key.
    with pytest.raises(CommandError, match="has a newer key"):
        host.run("sh", former)
    host.switch.vsctl("set", "open_vswitch", ".", 'external_ids:"plait/number/mapping/\\"a b\\""=1')
    host.run("sh", "-c", undo)
    assert state(host) == before

    script(lab)
    lab.pool.kill("c1", signal.SIGTERM)
    with pytest.raises(CommandError, match="no controller has taken h1 yet"):
        host.run("env", "PLAIT_WAIT_S=1", "sh", file)
    host.run("sh", "-c", undo)
    lab.pool.start_controller("c1")


@pytest.mark.slow
def test_all_claims_of_the_demo_hold() -> None:
    assert run(["lab", "demo", "controllers", "--name", lab_name()]) == 0


@pytest.mark.slow
@pytest.mark.parametrize("controllers", ["0", "1"])
def test_lab_up_builds_the_direct_transport(controllers: str) -> None:
    name = lab_name()
    assert run(["lab", "up", "--direct", "--hosts", "2", "--controllers", controllers, "--name", name]) == 0
    with Lab.open(name) as lab:
        lab.network("red", "10.0.0.0/24", "fd00::/64", transport=TransportChoice.DIRECT)
        one, two = (lab.endpoint(f"on-{host}", network="red", host=host) for host in lab.hosts)
        wait_direct(one, two)
        with watching(lab, "h1") as seen:
            assert [one.ping(at, count=1, wait_s=10).lost for at in (two.v4, two.v6)] == [0, 0]
        assert seen.tunnelled == []
