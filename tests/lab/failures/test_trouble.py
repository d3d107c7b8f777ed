"""Rare trouble that must do no harm: agents that sleep, a full disk, two of one name, a restored store."""

import resource
import shutil
import signal
from collections.abc import Iterator

import pytest
from tests.lab.conftest import lab_name
from tests.lab.failures.test_unknown_store import held, plait

from plait.agent.state_cache_journal import replay
from plait.intent import audit
from plait.intent.cluster.silent_hosts import Silent, silent_among
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow

OPTIONS = {"lease_ttl_s": 2, "reach_grace_s": 4, "stopped_ttl_s": 600, "unattended_ttl_s": 2}


@pytest.fixture(scope="module")
def cluster() -> Iterator[Lab]:
    """Four hosts with an etcd and leases that expire soon; the last two are free."""
    with Lab.up(lab_name(), hosts=4, cluster=True) as lab:
        for name in ("h1", "h2"):
            lab.host(name).start_agent(**OPTIONS)
        lab.wait_ready("h1", "h2")
        lab.network("blue", "10.0.0.0/24")
        for name in ("h1", "h2"):
            lab.endpoint(f"on-{name}", network="blue", host=name)
        yield lab


def is_sound(lab: Lab, *more_hosts: str) -> bool:
    audits = [lab.host(name).ask("audit") for name in ("h1", "h2", *more_hosts)]
    agree = not any(audit["differences"] or audit["pending"] for audit in audits)
    return agree and not lab.frontend.run(lambda intent: audit(intent.store))


def test_an_agent_that_slept_for_longer_than_its_lease_is_alive_again_and_its_endpoints_are_back(
    cluster: Lab,
) -> None:
    one, two = cluster.endpoints()["on-h1"], cluster.endpoints()["on-h2"]
    agent = cluster.host("h2").agent
    assert agent is not None
    agent.id.signal(signal.SIGSTOP)
    try:
        wait_until(lambda: not one.reaches(two.v4), "the sleeper's endpoint is withdrawn", timeout_s=30)
        wait_until(
            lambda: silent(cluster).get("h2") is not None, "another host notes since when it is silent"
        )
    finally:
        agent.id.signal(signal.SIGCONT)
    cluster.wait_ready("h1", "h2")
    wait_until(lambda: one.reaches(two.v4), "the endpoint is back")
    wait_until(lambda: is_sound(cluster), "all is as before")
    assert silent(cluster) == {}


def silent(lab: Lab) -> Silent:
    """The hosts without a running agent."""
    return lab.frontend.run(lambda intent: silent_among(intent.store, ["h1", "h2"]))


def test_what_a_full_disk_refused_is_saved_when_there_is_room_without_a_further_change(cluster: Lab) -> None:
    host = cluster.host("h1")
    assert host.agent is not None
    pid, unlimited = host.agent.id.pid, resource.RLIM_INFINITY

    def is_saved(port: str) -> bool:
        view, _ = replay((host.directory / "state/view").read_bytes())
        return any(port in key for key in view)

    resource.prlimit(pid, resource.RLIMIT_FSIZE, (0, unlimited))
    try:
        late = cluster.endpoint("late", network="blue", host="h1")
        wait_until(lambda: is_sound(cluster), "the agents have done all that there is")
        assert host.ask("status")["components"]["disk"] != "ok"
        assert not is_saved(late.record.port or "")
    finally:
        resource.prlimit(pid, resource.RLIMIT_FSIZE, (unlimited, unlimited))
    cluster.wait_ready("h1")
    assert is_saved(late.record.port or "")
    late.delete()


def test_a_host_whose_agent_is_stopped_stays_alive_and_reachable(cluster: Lab) -> None:
    one, two = cluster.endpoints()["on-h1"], cluster.endpoints()["on-h2"]
    pings = Pinger(one.namespace, [two.v4], interval_s=0.002).start()
    cluster.host("h2").kill_agent(signal.SIGTERM)
    # Longer than the lease of an agent that runs.
    assert pings.wait_answered(int(2 * float(OPTIONS["lease_ttl_s"]) / 0.002), timeout_s=30)
    cluster.host("h2").start_agent(**OPTIONS)
    cluster.wait_ready("h1", "h2")
    assert pings.wait_answered(200)
    assert pings.stop(wait_s=10).lost == 0


def test_a_second_agent_of_one_name_says_so_and_disturbs_nobody_until_the_first_is_gone(cluster: Lab) -> None:
    one, two = cluster.endpoints()["on-h1"], cluster.endpoints()["on-h2"]
    stranger = cluster.host("h3")
    pings = Pinger(one.namespace, [two.v4], interval_s=0.002).start()
    stranger.start_agent(**OPTIONS, host="h2")
    # It opens its socket only after it has joined the mesh.
    wait_until(
        lambda: "another agent runs as 'h2'" in stranger.agent_log.read_text(),
        "the mesh refuses it",
        of=[stranger.agent],
    )
    stranger.kill_agent()
    agent = stranger.start_agent(**OPTIONS, host="h2", encryption="off")

    def trouble() -> str:
        return str(stranger.ask("status")["components"].get("host name", ""))

    wait_until(
        lambda: stranger.agent_socket.exists() and "another agent" in trouble(), "it says so", of=[agent]
    )
    assert cluster.frontend.run(lambda intent: intent.hosts.get("h2")).live.vtep in trouble()
    assert stranger.ask("status")["flows"] == 0
    assert pings.wait_answered(500)
    cluster.wait_ready("h1", "h2")
    stranger.kill_agent()
    assert pings.stop(wait_s=10).lost == 0
    wait_until(lambda: is_sound(cluster), "nothing was disturbed")


def test_a_restored_store_counts_once_it_was_accepted_and_gets_its_missing_records(
    cluster: Lab,
) -> None:
    """Only h4 loses a link, which can cost its tunnels a few packets (docs/design/open-vswitch.md)."""
    cluster.host("h4").start_agent(**OPTIONS)
    cluster.wait_ready("h1", "h2", "h4")
    left, right = (cluster.endpoint(name, network="blue", host="h4") for name in ("left", "right"))
    one, two = cluster.endpoints()["on-h1"], cluster.endpoints()["on-h2"]
    data, backup = cluster.directory / "etcd", cluster.directory / "etcd.backup"
    deleted = cluster.endpoint("deleted", network="blue", host="h4")
    cluster.storage.stop(signal.SIGTERM)
    shutil.copytree(data, backup)
    cluster.storage.start()
    cluster.wait_ready("h1", "h2", "h4")
    deleted.delete()
    late = cluster.endpoint("late", network="blue", host="h4")
    wait_until(lambda: left.reaches(one.v4) and left.reaches(two.v4), "h4 is in the mesh", timeout_s=30)
    assert late.ping(two.v4).lost == 0
    pings = Pinger(one.namespace, [two.v4], interval_s=0.002).start()
    local_pings = Pinger(left.namespace, [right.v4], interval_s=0.002).start()
    cluster.storage.stop()
    shutil.rmtree(data)
    backup.rename(data)
    cluster.storage.start()
    wait_until(lambda: held(cluster).keys() >= {"h1", "h2", "h4"}, "all hosts hold", timeout_s=30)
    assert late.reaches(two.v4)
    plait(cluster, "store", "accept", "--all")
    cluster.wait_ready("h1", "h2", "h4")
    wait_until(lambda: not late.reaches(two.v4), "what the backup does not know is gone", timeout_s=30)

    def ports() -> set[str]:
        return {port.name for port in cluster.frontend.run(lambda intent: intent.ports.list())}

    assert ports() == {"on-h1", "on-h2", "left", "right", "deleted"}
    cluster.frontend.run(lambda intent: intent.ports.delete("deleted"))
    wait_until(
        lambda: is_sound(cluster, "h4"),
        "the store holds what follows from it, and agents agree",
        timeout_s=30,
    )
    assert pings.wait_answered(200)
    assert (pings.stop(wait_s=10).lost_at_s, local_pings.stop(wait_s=10).lost_at_s) == ((), ())
    assert left.ping(two.v4).lost == 0
    late.remove()
