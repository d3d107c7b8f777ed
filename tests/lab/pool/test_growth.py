"""A pool that begins with one controller gains and retires others, with no command on any host."""

import signal

import pytest
from tests.lab.conftest import lab_name
from tests.lab.pool.conftest import DRIVEN, at_rest, mixed, undisturbed
from tests.lab.pool.test_nat import in_fabric

from plait.cli.main import run
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until


def targets(lab: Lab, host: str) -> set[str]:
    return set(lab.host(host).switch.vsctl("get-manager", "--", "get-controller", "br-int").split())


def of(lab: Lab, *controllers: str) -> set[str]:
    members = lab.pool.records().present_members()
    return {target for name in controllers for target in members[name].targets}


def retire(lab: Lab, name: str) -> None:
    assert run(["--store", lab.settings.store_url, "controller", "retire", name]) == 0


def test_a_new_controller_takes_over_and_only_a_command_removes_the_first() -> None:
    with mixed(controllers=1, lease_ttl_s=3) as lab, undisturbed(lab):
        lab.pool.start_controller("c2")
        lab.pool.wait_settled(*DRIVEN)
        lab.pool.kill("c1")
        lab.pool.wait_settled(*DRIVEN)
        assert [targets(lab, host) for host in DRIVEN] == [of(lab, "c1", "c2")] * 2
        retire(lab, "c1")
        wait_until(
            lambda: all(targets(lab, host) == of(lab, "c2") for host in DRIVEN),
            "c1 is forgotten",
            timeout_s=60,
        )
        wait_until(lambda: "c1" not in lab.pool.records().members, "its record ends", timeout_s=60)
        at_rest(lab)


@pytest.mark.slow
@pytest.mark.parametrize("v6_underlay", [False, True])
def test_a_host_keeps_the_addresses_of_its_nat_and_learns_only_other_controllers(v6_underlay: bool) -> None:
    """h1 also reaches c1's own address, so two targets for c1 would replace each other's connection."""
    with Lab.up(lab_name(), hosts=2, v6_underlay=v6_underlay) as lab:
        lab.pool.start(grace_s=9)
        lab.network("blue", "10.0.0.0/24", "fd00:10::/64")
        one, two = (lab.endpoint(f"on-{host}", network="blue", host=host) for host in DRIVEN)
        given = []
        for target in lab.pool.records().present_members()["c1"].targets:
            address, _, port = target.rpartition(":")
            rule = f"-t nat -A PREROUTING -p tcp --dport 1{port} -j DNAT --to {target.removeprefix('ssl:')}"
            in_fabric(lab, "ip6tables" if v6_underlay else "iptables", "-w", *rule.split())
            given.append(f"{address}:1{port}")
        switch = lab.host("h1").switch
        switch.vsctl("set-manager", given[0], "--", "set-controller", "br-int", given[1])
        role = "--bare", "--columns=role", "list", "controller"
        wait_until(lambda: "master" in switch.vsctl(*role), "c1 drives h1 by the NAT", timeout_s=60)
        lab.pool.wait_settled(*DRIVEN)
        wait_until(lambda: all(map(one.reaches, two.addresses)), "the endpoints meet")
        at_rest(lab)
        with undisturbed(lab):
            lab.pool.start_controller("c2", grace_s=2)
            lab.pool.wait_settled(*DRIVEN)
            assert targets(lab, "h1") == {*given, *of(lab, "c2")}
            lab.pool.kill("c1", signal.SIGTERM)
            lab.pool.wait_settled(*DRIVEN)
            lab.pool.start_controller("c1")
            lab.pool.wait_settled(*DRIVEN)
            lab.pool.kill("c1", signal.SIGTERM)
            retire(lab, "c1")
            wait_until(lambda: targets(lab, "h2") == of(lab, "c2"), "h2 forgets c1", timeout_s=60)
            assert targets(lab, "h1") == {*given, *of(lab, "c2")}
