"""Controllers, switches, hosts and the store fail, and come back."""

import signal
import subprocess
import sys

import pytest
from tests.lab.conftest import wait_known
from tests.lab.pool.conftest import DRIVEN, at_rest, mixed, undisturbed

from plait.diagnose.status import overview
from plait.intent.cluster.acceptance import accept, held_hosts
from plait.lab import netns
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.store import keys
from plait.store.api import Put

pytestmark = pytest.mark.slow


def problems(lab: Lab, host: str) -> str:
    seen = lab.frontend.run(lambda intent: overview(intent.store))
    return "; ".join(each for of in seen.hosts if of.state.host.name == host for each in of.problems)


def roles(lab: Lab, host: str) -> list[str]:
    return sorted(lab.host(host).switch.vsctl("--bare", "--columns=role", "list", "controller").split())


@pytest.mark.parametrize("settings", [{"store": "etcd"}, {"v6_underlay": True}], ids=["etcd", "IPv6"])
def test_nothing_is_disturbed_while_all_controllers_are_killed_and_return(
    settings: dict[str, object],
) -> None:
    with mixed(lease_ttl_s=3, **settings) as lab, undisturbed(lab):
        lab.pool.kill("c1")
        lab.pool.wait_settled(*DRIVEN)
        lab.pool.kill("c2")
        wait_until(lambda: "no controller drives it" in problems(lab, "h1"), "status names the host")
        for name in ("c1", "c2"):
            lab.pool.start_controller(name)
        lab.pool.wait_settled(*DRIVEN)
        assert sorted(lab.pool.records().claims.values()) == ["c1", "c2"]
        at_rest(lab)


def test_a_controller_that_was_paused_does_not_undo_its_successor_s_work() -> None:
    with mixed(lease_ttl_s=3, store="etcd") as lab:
        former = lab.pool.records().claims["h1"]
        paused = lab.pool.process(former).id
        paused.signal(signal.SIGSTOP)
        wait_until(lambda: lab.pool.records().claims.get("h1", former) != former, "another takes over")
        late = lab.endpoint("late", network="blue", host="h1")
        wait_until(
            lambda: all(late.mac in "".join(each.switch.flows()) for each in lab.hosts.values()), "known"
        )
        at_rest(lab)
        with undisturbed(lab):
            paused.signal(signal.SIGCONT)
            wait_until(lambda: former in lab.pool.records().controllers, "the controller is back")
            lab.pool.wait_settled(*DRIVEN)
            at_rest(lab)
        wait_until(lambda: roles(lab, "h1") == ["master", "slave"], "the switch has one master", timeout_s=30)


def test_a_switch_that_restarts_while_the_store_is_away_gets_its_flows() -> None:
    with mixed(controllers=1, store="etcd") as lab:
        one, two = lab.find_endpoint("on-h1"), lab.find_endpoint("on-h2")
        flows = lab.host("h1").switch.flows()
        lab.storage.stop()
        lab.host("h1").restart_vswitchd()
        wait_until(lambda: lab.host("h1").switch.flows() == flows, "the flows are back", timeout_s=40)
        wait_until(lambda: one.reaches(two.v4), "packets flow")
        lab.storage.start()
        lab.wait_ready(*lab.hosts, timeout_s=60)
        lab.host("h1").switch.kill_ovsdb()
        lab.host("h1").switch.start_ovsdb()
        late = lab.endpoint("late", network="blue", host="h1")
        wait_known(late, two)
        assert late.reaches(two.v4)


def test_a_host_that_calls_nobody_is_dead_for_the_others_until_it_calls_again() -> None:
    with mixed(grace_s=3) as lab:
        one, far, switch = lab.find_endpoint("on-h1"), lab.find_endpoint("on-h3"), lab.host("h1").switch
        managers = switch.vsctl("get-manager").split()
        switch.vsctl("del-manager")
        wait_until(
            lambda: "not connected to a controller since" in problems(lab, "h1"), "it is dead", timeout_s=30
        )
        wait_until(lambda: not far.reaches(one.v4), "the others forget it")
        switch.vsctl("set-manager", *managers)
        lab.pool.wait_settled(*DRIVEN)
        wait_until(lambda: far.reaches(one.v4), "it is reached again")


def test_a_host_that_falls_silent_is_dead_for_the_others() -> None:
    with mixed(grace_s=2) as lab:
        netns.ip_batch(["link set h1 nomaster"], namespace=lab.settings.fabric)
        wait_until(
            lambda: "not connected to a controller since" in problems(lab, "h1"), "it is dead", timeout_s=45
        )
        assert problems(lab, "h2") == ""


def test_a_new_controller_does_not_obey_a_store_that_the_host_does_not_know() -> None:
    with mixed(controllers=1) as lab:
        lab.host("h3").kill_agent()
        with undisturbed(lab):
            lab.pool.kill("c1", signal.SIGTERM)
            kept = lab.frontend.run(lambda intent: intent.store.snapshots([keys.AGENTLESS, keys.INVENTORY]))
            lab.close()
            for suffix in ("", "-wal", "-shm"):
                (lab.directory / f"store.db{suffix}").unlink(missing_ok=True)
            puts = [Put(key, item.value) for each in kept for key, item in each.items.items()]
            lab.frontend.run(lambda intent: intent.store.commit([], puts))
            lab.pool.start_controller("c1")
            held = lambda: lab.frontend.run(lambda intent: held_hosts(intent.store))  # noqa: E731
            wait_until(lambda: len(held()) == 2, "both hosts keep their flows", timeout_s=40)
        # This store's revisions are below the generations that the switches have seen.
        lab.frontend.run(lambda intent: accept(intent.store, DRIVEN))
        mac = lab.find_endpoint("on-h1").mac
        wait_until(
            lambda: mac not in "".join(lab.host("h1").switch.flows()), "the host follows", timeout_s=40
        )


def test_another_bridge_that_is_given_the_pool_keeps_its_flows() -> None:
    with mixed(controllers=1) as lab:
        switch = lab.host("h1").switch
        (target,) = switch.vsctl("get-controller", "br-int").split()
        switch.vsctl("del-controller", "br-int")
        wait_until(lambda: "has no OpenFlow connection" in problems(lab, "h1"), "status names the protocol")
        datapath = f"datapath_type={lab.settings.datapath}"
        switch.vsctl("add-br", "br-other", "--", "set", "bridge", "br-other", datapath, "fail_mode=secure")
        switch.vsctl("set-controller", "br-other", target)
        wait_until(lambda: "is not 'br-int'" in problems(lab, "h1"), "status names the bridge", timeout_s=30)
        assert switch.flows("br-other") == []


def test_every_claim_of_the_demo_holds_without_agents() -> None:
    demo = (sys.executable, "-m", "plait.lab.demo", "--controllers", "2")
    done = subprocess.run(demo, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{done.stdout}{done.stderr}"
    assert "A controller is killed" in done.stdout
