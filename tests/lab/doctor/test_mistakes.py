"""The doctor finds each prepared mistake and names its remedy, and finds nothing in healthy labs."""

import pytest
from tests.lab.doctor.conftest import assert_well, doctor, healthy
from tests.lab.doctor.mistakes import MISTAKES, drop_between_hosts
from tests.lab.pool.conftest import mixed

from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.net.ip.netlink import has_kernel_datapath

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("name", MISTAKES)
def test_a_mistake_is_found_with_its_remedy(name: str) -> None:
    mistake = MISTAKES[name]
    if name == "the_kernel_lacks_the_chosen_datapath" and has_kernel_datapath():
        pytest.skip("this kernel has the datapath")
    with healthy(mistake.agents, userspace=True, **mistake.lab) as lab:
        mistake.make(lab)
        report = doctor(lab)
        print(
            *report["findings"], *(each for each in report["checks"] if each["state"] == "skipped"), sep="\n"
        )
        (found,) = (
            each
            for each in report["findings"]
            if each["check"] == mistake.check and mistake.problem in each["problem"]
        )
        assert mistake.remedy in found["remedy"]
        assert found["fixable"] == mistake.is_fixed
        if mistake.is_alone:
            assert report["findings"] == [found]
            assert all(each["state"] != "skipped" for each in report["checks"])
        if mistake.is_fixed:
            assert doctor(lab, "--fix")["fixed"] == [found]
            assert_well(lab)


def _reports_a_relay(lab: Lab, host: str) -> bool:
    health = lab.frontend.run(lambda intent: intent.hosts.get(host)).health
    return health is not None and any(each.relay and each.answers for each in health.contacts)


@pytest.mark.parametrize(
    ("options", "agents"),
    [
        ({"hosts": 3, "store": "etcd", "outside": True}, {}),
        ({"v6_underlay": True, "underlay_mtu_bytes": 9000}, {"reach": "watch,gossip"}),
        ({"fast_path": False}, {"transports": "vxlan", "vxlan_port": 4789}),
        ({"hosts": 3, "store": "etcd", "encryption": True}, {"reach": "watch,gossip"}),
        ({"hosts": 3, "hidden": 2, "are_nat_ports_random": True}, {}),
    ],
    ids=[
        "etcd and uplinks",
        "IPv6 and jumbo frames",
        "one transport",
        "as plait cluster",
        "relay between NATs",
    ],
)
def test_a_healthy_lab_has_no_finding(options: dict, agents: dict) -> None:
    with healthy(agents, **options) as lab:
        if options.get("are_nat_ports_random"):
            # The direct path was silent, and hosts report their contacts only every few seconds.
            wait_until(lambda: _reports_a_relay(lab, "h2") and _reports_a_relay(lab, "h3"), "relay reported")
        for host in lab.hosts:
            details = {each["check"]: each["detail"] for each in assert_well(lab, host)["checks"]}
            assert details["tunnels"].startswith(f"{len(lab.hosts) - 1} other host")


def test_hosts_without_an_agent_answer_probes_by_their_controller() -> None:
    with mixed(controllers=1) as lab:
        details = {each["check"]: each["detail"] for each in assert_well(lab, "h3")["checks"]}
    assert details["tunnels"] == "2 other hosts probed in both directions"
    assert details["clocks"] == "compared with 0 other hosts"


def test_tunnels_are_probed_while_the_agent_and_the_store_are_dead() -> None:
    with healthy(store="etcd") as lab:
        lab.storage.stop()
        lab.host("h1").kill_agent()
        drop_between_hosts(lab, "iifname h2 udp dport 7948")
        found = {each["check"]: each["problem"] for each in doctor(lab)["findings"]}
    assert list(found) == ["store", "agent", "tunnels"]
    assert found["tunnels"] == "vxlan tunnels at UDP port 7948 are dropped on the path from h2"


@pytest.mark.parametrize(
    ("rule", "check"),
    [
        ("iptables -A INPUT -s 100.64.0.0/10 ! -i tailscale0 -j DROP", "gossip"),
        (
            "nft 'table inet own { chain come { type filter hook input priority 0; policy drop; }; }'",
            "tunnels",
        ),
    ],
    ids=["Tailscale", "nftables"],
)
def test_the_remedy_for_the_hosts_own_firewall_works_when_pasted(rule: str, check: str) -> None:
    with healthy({"reach": "watch,gossip", "mesh_network": "100.64.0.0/16"}, encryption=True) as lab:
        h1 = lab.host("h1")
        h1.run("sh", "-ec", rule)
        found = next(each for each in doctor(lab)["findings"] if each["check"] == check)
        assert "this host's firewall has" in found["problem"]
        h1.run("sh", "-ec", found["remedy"].rpartition(": ")[2])
        wait_until(lambda: doctor(lab)["well"], "the doctor finds nothing", timeout_s=90)


@pytest.mark.skipif(not has_kernel_datapath(), reason="needs the kernel's datapath: see scripts/kernel")
def test_the_hosts_own_rule_is_quoted_when_it_drops_tunnels_of_the_kernel() -> None:
    with healthy() as lab:
        chain = "chain come { type filter hook input priority 0; udp dport 7948 drop; }"
        lab.host("h1").run("nft", f"table inet mistake {{ {chain}; }}")
        (found,) = doctor(lab)["findings"]
    assert "on the path from h2; this host's firewall has 'udp dport 7948 drop'" in found["problem"]
