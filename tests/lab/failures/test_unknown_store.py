"""Emptying, restoring, replacing or editing the store removes no flow of a running endpoint."""

import json
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.lab.conftest import lab_name

from plait.agent.api.calls import CallFailed
from plait.lab.host import LabHost, plait_command
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.storage import ETCD_PORT
from plait.lab.waiting import wait_until
from plait.store import keys


@pytest.fixture(scope="module")
def cluster() -> Iterator[Lab]:
    """Two hosts with an etcd, and an endpoint on each."""
    with Lab.up(lab_name(), hosts=2, cluster=True) as lab:
        lab.start_agents()
        lab.network("blue", "10.0.0.0/24")
        lab.endpoint("one", network="blue", host="h1")
        lab.endpoint("two", network="blue", host="h2")
        yield lab


@pytest.fixture
def pings(cluster: Lab) -> Iterator[Pinger]:
    """Pings between the two hosts, of which none may be lost while the test runs."""
    pings = Pinger(cluster.find_endpoint("one").namespace, [cluster.find_endpoint("two").v4], interval_s=0.01)
    pings.start()
    assert pings.wait_answered(10)
    yield pings
    assert pings.wait_answered(10)
    report = pings.stop(wait_s=5)
    assert report.lost == 0, report


def etcdctl(lab: Lab, *arguments: str) -> str:
    """Another tool's hands on the store."""
    endpoint = f"http://{lab.settings.underlay_address(0)}:{ETCD_PORT}"
    command = ["ip", "netns", "exec", lab.settings.fabric, "etcdctl", f"--endpoints={endpoint}", *arguments]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout


def back_up_and_empty(lab: Lab, backup: Path) -> None:
    """The agents are paused, because a write between the two steps would make the backup an older one."""
    agents = [lab.host(name).agent.id for name in ("h1", "h2")]
    for agent in agents:
        agent.signal(signal.SIGSTOP)
    try:
        etcdctl(lab, "snapshot", "save", str(backup))
        emptied = json.loads(etcdctl(lab, "del", "--prefix", "", "-w", "json"))
    finally:
        for agent in agents:
            agent.signal(signal.SIGCONT)
    saved = json.loads(etcdctl(lab, "snapshot", "status", str(backup), "-w", "json"))
    assert emptied["header"]["revision"] == saved["revision"] + 1


def restore(lab: Lab, backup: Path) -> None:
    """Replace etcd's data by a snapshot, as its manual says."""
    lab.storage.stop()
    data, peer = lab.directory / "etcd", "http://127.0.0.1:2380"
    shutil.rmtree(data)
    restoring = ["etcdctl", "snapshot", "restore", str(backup), "--name=lab", f"--data-dir={data}"]
    restoring += [f"--initial-cluster=lab={peer}", f"--initial-advertise-peer-urls={peer}"]
    subprocess.run(restoring, check=True, capture_output=True)
    lab.storage.start()


def restart(host: LabHost, **options: str) -> None:
    """Kill the agent, start it again, and wait until the switch has what it wants."""
    host.kill_agent()
    agent = host.start_agent(**options)
    wait_until(lambda: is_in_step(host), "the agent is in step with its switch", of=[agent])


def is_in_step(host: LabHost) -> bool:
    try:
        audit = host.ask("audit")
    except CallFailed:
        return False
    return audit["flows"] > 0 and not audit["pending"] and not audit["differences"]


def plait(lab: Lab, *arguments: str, codes: tuple[int, ...] = (0,)) -> str:
    """A command on host h1."""
    host = lab.host("h1")
    command = ["ip", "netns", "exec", host.namespace, plait_command(), *arguments]
    done = subprocess.run(command, env=host.env, capture_output=True, text=True, check=False)
    assert done.returncode in codes, done.stdout + done.stderr
    return done.stdout + done.stderr


def held(lab: Lab) -> dict[str, str]:
    """The hosts that do not follow the store, and why, as `plait status` tells it."""
    status = json.loads(plait(lab, "status", "-o", "json", codes=(0, 3)))
    found = {each["host"]: " ".join(each["problems"]) for each in status["hosts"] if each["state"] == "held"}
    assert not (found and status["well"])
    return found


@pytest.mark.slow
def test_bindings_that_another_tool_removed_are_written_again(cluster: Lab, pings: Pinger) -> None:
    host = cluster.host("h1")
    before = etcdctl(cluster, "get", "--prefix", keys.bound.prefix("h1"))
    assert "one" in before
    etcdctl(cluster, "del", "--prefix", keys.bound.prefix("h1"))
    wait_until(lambda: etcdctl(cluster, "get", "--prefix", keys.bound.prefix("h1")) == before, "put back")
    host.kill_agent()
    etcdctl(cluster, "del", "--prefix", keys.bound.prefix("h1"))
    host.start_agent()
    wait_until(lambda: etcdctl(cluster, "get", "--prefix", keys.bound.prefix("h1")) == before, "put back")
    cluster.wait_ready("h1", "h2")
    assert plait(cluster, "audit") == "nothing is leaked, missing or duplicated\n"


@pytest.fixture
def device(cluster: Lab) -> str:
    """A tap of h1. It is made before the pings, because new links cost the userspace datapath packets."""
    plugged = plait(cluster, "port", "plug", "vm", "--network", "blue", "--tap", "-o", "json")
    return json.loads(plugged)["device"]


def test_an_emptied_store_is_not_followed_and_its_newest_backup_is(
    cluster: Lab, device: str, pings: Pinger, tmp_path: Path
) -> None:
    back_up_and_empty(cluster, tmp_path / "newest")
    wait_until(lambda: len(held(cluster)) == 2, "both hosts hold")
    restart(cluster.host("h1"))
    assert "emptied" in held(cluster)["h1"]
    assert "plait store accept h1" in held(cluster)["h1"]
    assert device in cluster.host("h1").run("ip", "link")
    restore(cluster, tmp_path / "newest")
    cluster.wait_ready("h1", "h2")


@pytest.mark.slow
def test_a_host_that_holds_refuses_a_port_and_keeps_the_others(
    cluster: Lab, device: str, tmp_path: Path
) -> None:
    """No pings are counted: the refused port's tap comes and goes."""
    back_up_and_empty(cluster, tmp_path / "newest")
    wait_until(lambda: len(held(cluster)) == 2, "both hosts hold")
    restart(cluster.host("h1"))
    refusal = plait(cluster, "port", "plug", "vm-2", "--network", "blue", "--tap", codes=(1,))
    assert "plait store accept h1" in refusal
    assert device in cluster.host("h1").run("ip", "link")
    restore(cluster, tmp_path / "newest")
    cluster.wait_ready("h1", "h2")
    assert cluster.find_endpoint("one").ping(cluster.find_endpoint("two").v4).received


@pytest.fixture
def older(cluster: Lab, tmp_path: Path) -> Iterator[Path]:
    """A backup from before endpoint three."""
    etcdctl(cluster, "snapshot", "save", str(tmp_path / "older"))
    three = cluster.endpoint("three", network="blue", host="h2")
    one = cluster.find_endpoint("one")
    wait_until(lambda: one.reaches(three.v4), "h1 knows endpoint three before the store goes")
    yield tmp_path / "older"
    three.delete()


@pytest.mark.slow
def test_an_older_backup_is_followed_once_it_was_accepted(cluster: Lab, older: Path, pings: Pinger) -> None:
    one, three = cluster.find_endpoint("one"), cluster.find_endpoint("three")
    restore(cluster, older)
    wait_until(lambda: len(held(cluster)) == 2, "both hosts hold")
    assert one.ping(three.v4).lost == 0
    restart(cluster.host("h2"))
    restart(cluster.host("h1"))
    assert one.ping(three.v4).lost == 0
    assert "lacks 1 port of it" in held(cluster)["h2"]
    assert plait(cluster, "store", "accept", "--all").count("accepts this store") == 2
    cluster.wait_ready("h1", "h2")
    wait_until(lambda: not one.reaches(three.v4), "the port that the store lacks is unplugged")


@pytest.mark.slow
def test_a_slip_in_the_store_s_url_changes_nothing_and_makes_no_store(
    cluster: Lab, pings: Pinger, tmp_path: Path
) -> None:
    host = cluster.host("h1")
    restart(host, store=f"sqlite://{tmp_path}/slip.db")
    assert "there is no store" in host.ask("status")["components"]["store"]
    assert not (tmp_path / "slip.db").exists()
    restart(host)
    cluster.wait_ready("h1", "h2")
