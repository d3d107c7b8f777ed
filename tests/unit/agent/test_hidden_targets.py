"""DOCKER-USER blocks a published service as it blocks `-p`."""

import asyncio
import dataclasses
import random
from unittest.mock import Mock

import pytest
from tests.histories.test_docker_faults import run
from tests.histories.test_label_ends import two_hosts
from tests.histories.test_stores import rush
from tests.unit.docker.adoption.servers import iptables, nft

from plait.agent.engine import Engine
from plait.agent.host_uplink.desired import DesiredUplink, HiddenTarget, HostPort, desired
from plait.agent.host_uplink.hidden_targets import HiddenTargets
from plait.agent.host_uplink.machine import UplinkMachine
from plait.agent.host_uplink.orders import Order, Report
from plait.agent.host_uplink.ports import PID_FILE
from plait.agent.host_uplink.uplink import HostUplink
from plait.intent.external.publishing import PortNumber
from plait.intent.external.snat_addresses import claim_exit
from plait.intent.lookup.physical_networks import find_host_uplink
from plait.model.entities import SAFE_DEFAULTS, LiveHost
from plait.model.routing.host_uplink import Listener
from plait.model.security.policy import Protocol
from plait.model.view.records import Change
from plait.net.firewall import listing
from plait.net.host_uplink import link
from plait.net.host_uplink.relay import Port
from plait.net.host_uplink.ruleset import Ruleset, Target

SWITCH = "198.19.64.2"
PRIVATE = "DOCKER-USER -d 10.0.0.0/8 -m conntrack --ctstate NEW -j DROP"
OF_PORT = "-o plait-host -p tcp -m conntrack --ctorigdstport 8080"
SHOP = HostPort(
    "first",
    Listener(Protocol.TCP, "0.0.0.0", 8080),
    Port("tcp", "0.0.0.0", 8080, SWITCH, 8080, "198.19.64.1", ""),
    Target(SWITCH, 8080, "198.19.64.1"),
    is_translated=True,
    hidden=HiddenTarget("shop", "10.1.0.0/24", 3000),
)


@pytest.fixture
def firewall(monkeypatch):
    """Return a function that sets the operator's rules. Plait has not added its own to Docker's chain yet."""
    monkeypatch.setattr(link, "internet_devices", lambda: {4: "eth0"})

    def have(*rules, others=()):
        of_docker = "FORWARD -j DOCKER-USER", "FORWARD -j DOCKER-FORWARD", "FORWARD -j DROP"
        own = *rules, "DOCKER-USER -j RETURN", "DOCKER-FORWARD -i docker0 -j ACCEPT"
        monkeypatch.setattr(listing, "read", lambda: [iptables("filter", *of_docker, *own), *others])

    return have


def judged(folder, *ports):
    """Return the verdict of an agent that has just started."""
    hidden = HiddenTargets(folder)
    hidden.judge(ports, is_suspect=True)
    return hidden


@pytest.mark.parametrize(
    ("rules", "is_closed"),
    [
        ([PRIVATE], True),
        (["DOCKER-USER -p tcp -m tcp --dport 3000 -j DROP"], True),
        (["DOCKER-USER -s 192.0.2.0/24 -j RETURN", PRIVATE], True),
        ([], False),
        (["DOCKER-USER -d 172.16.0.0/12 -j DROP", "DOCKER-USER -p udp -d 10.0.0.0/8 -j DROP"], False),
        (["DOCKER-USER -s 192.0.2.7/32 -d 10.0.0.0/8 -j DROP"], False),
        (["DOCKER-USER -i eth1 -d 10.0.0.0/8 -j DROP"], False),
        (["DOCKER-USER -p tcp -m tcp --dport 3000 -j ACCEPT", PRIVATE], False),
        ([f"DOCKER-USER {OF_PORT} -j ACCEPT", PRIVATE], False),
        (
            [f"DOCKER-USER -s 192.0.2.0/24 {OF_PORT} -j ACCEPT", f"DOCKER-USER {OF_PORT} -j DROP", PRIVATE],
            False,
        ),
    ],
)
def test_a_port_is_closed_if_only_its_real_target_would_be_refused(firewall, tmp_path, rules, is_closed):
    firewall(*rules)
    hidden = judged(tmp_path, SHOP)
    assert (bool(hidden.closed), len(hidden.faults)) == (is_closed, is_closed)


@pytest.mark.parametrize(
    ("rules", "is_closed"),
    [
        (["ip saddr 192.0.2.0/24 tcp dport 8080 accept", "tcp dport 8080 drop"], True),
        (["ip saddr != 192.0.2.0/24 tcp dport 8080 drop"], True),
        (["ip saddr 192.0.2.0/24 accept", "drop"], True),
        (["iifname wg0 accept", "tcp dport 8080 drop"], True),
        (["tcp dport 8080 drop"], False),
        (["iifname docker0 accept", "drop"], False),
    ],
)
def test_a_drop_of_the_subnet_holds_for_the_clients_that_another_chain_admits(
    firewall, tmp_path, rules, is_closed
):
    firewall(PRIVATE, others=[nft("forward", *rules)])
    assert bool(judged(tmp_path, SHOP).closed) == is_closed
    firewall(f"DOCKER-USER {OF_PORT} -j ACCEPT", PRIVATE, others=[nft("forward", *rules)])
    assert not judged(tmp_path, SHOP).faults


def test_the_notice_has_the_rule_that_opens_a_port_in_any_forward_chain(firewall, tmp_path):
    firewall("DOCKER-USER -s 192.0.2.7/32 -j DROP", PRIVATE)
    (notice,) = judged(tmp_path, SHOP).faults
    assert notice.kind.is_notice
    assert f"'iptables -I DOCKER-USER 2 {OF_PORT} -j ACCEPT'" in notice.remedy
    firewall(others=[nft("forward", "ip daddr 10.0.0.0/8 drop")])
    (notice,) = judged(tmp_path, SHOP).faults
    assert "ct original proto-dst 8080 accept" in notice.remedy


@pytest.mark.parametrize(
    ("rules", "is_closed"),
    [
        ([], False),
        (["ufw-user-forward -d 10.0.0.0/8 -j DROP"], True),
        (["ufw-user-forward -p tcp -m tcp --dport 3000 -j DROP"], True),
    ],
)
def test_the_rule_that_the_status_prints_for_ufw_opens_a_port(
    firewall, tmp_path, monkeypatch, rules, is_closed
):
    allow = "ufw-user-forward -o plait-host -p tcp -m tcp --dport 8080 -j ACCEPT"
    ufw = iptables("filter", "FORWARD -j ufw-user-forward", "FORWARD -j DROP", *rules, allow)
    monkeypatch.setattr(listing, "read", lambda: [ufw])
    assert bool(judged(tmp_path, SHOP).closed) == is_closed


def test_firewalld_s_default_blocks_no_port(firewall, tmp_path):
    firewall(others=[nft("forward", "ct status dnat accept", "reject with icmpx admin-prohibited")])
    assert not judged(tmp_path, SHOP).faults


def test_a_port_from_before_the_upgrade_stays_open_until_it_changes(firewall, tmp_path):
    firewall(PRIVATE)
    (tmp_path / PID_FILE).touch()
    restarted = dataclasses.replace(SHOP, publication="second")
    changed = dataclasses.replace(SHOP, publication="third", hidden=SHOP.hidden._replace(name="other"))
    for port in (SHOP, restarted):
        hidden = judged(tmp_path, port)
        assert (hidden.closed, [fault.kind.code for fault in hidden.faults]) == (
            set(),
            ["published-evades-rule"],
        )
        assert f"'iptables -I DOCKER-USER 1 {OF_PORT} -j DROP'" in hidden.faults[0].remedy
        judged(tmp_path)
    assert judged(tmp_path, changed).closed == {changed}


def test_a_port_stays_closed_while_the_firewall_can_not_be_listed(firewall, tmp_path, monkeypatch):
    firewall(PRIVATE)
    hidden = judged(tmp_path, SHOP)
    unreadable = listing.Table("iptables", "filter", (4,), error="timed out")
    monkeypatch.setattr(listing, "read", lambda: [unreadable])
    hidden.judge([SHOP], is_suspect=True)
    assert hidden.closed == {SHOP}
    firewall()
    hidden.judge([SHOP], is_suspect=True)
    assert not hidden.closed


def test_a_new_host_exempts_no_port_at_a_later_start(firewall, tmp_path):
    firewall(PRIVATE)
    judged(tmp_path)
    (tmp_path / PID_FILE).touch()
    assert judged(tmp_path, SHOP).closed == {SHOP}


@pytest.mark.parametrize("abilities", [(), (SAFE_DEFAULTS,)])
def test_an_open_port_is_a_problem_only_once_all_hosts_are_upgraded(firewall, tmp_path, abilities):
    firewall(PRIVATE)
    (tmp_path / PID_FILE).touch()
    engine, machine = (
        Engine("h1"),
        Mock(report=Report(versions=(4,), warnings=(*judged(tmp_path, SHOP).faults,))),
    )
    engine.change([Change(LiveHost, "h2", LiveHost(name="h2", vtep="192.0.2.2", abilities=abilities))])
    HostUplink(engine, machine, replica=Mock(), on_addresses=lambda: None)
    machine.on_report()
    assert len(engine.faults.reported) == len(abilities)


async def test_the_first_rules_of_a_port_close_it_and_follow_the_firewall(firewall, tmp_path, monkeypatch):
    monkeypatch.setattr("plait.net.host_uplink.forwarding.settings", dict)
    kernel, ports = Mock(), Mock(state_dir=tmp_path, held=[SHOP], refused={})
    machine = UplinkMachine(ports, kernel, Mock(has_legacy_changed=lambda: False))
    wanted = DesiredUplink(exits={4: SWITCH}, forwarded=(4,), mtu_bytes=1450, tunnel_ports=(), ports=(SHOP,))
    for rules in ([PRIVATE], []):
        firewall(*rules)
        await machine._apply(Order(desired=wanted), wanted, {"firewalls"})
        machine._applied = wanted
    assert [call.kwargs["closed"] for call in kernel.ensure_rules.call_args_list] == [{SHOP}, set()]


def test_the_host_drops_the_forwarded_clients_of_a_closed_port_before_it_accepts_translated_ones():
    ruleset = Ruleset(
        exits={4: SWITCH}, published={SHOP.listener: SHOP.target}, closed=frozenset({SHOP.listener})
    )
    forward = ruleset.chains()[-1]
    drop = forward.index(f"ip daddr {SWITCH} tcp dport {{ 8080 }} drop")
    assert forward.index("established,related accept") < drop < forward.index("ct status dnat accept")


@pytest.mark.ci
@pytest.mark.parametrize("is_routed", [True, False])
def test_each_host_knows_the_real_target_of_a_service_and_of_another_hosts_container(is_routed):
    async def play():
        async with two_hosts(random.Random(0)) as (h1, h2):
            await h1.intent.networks.set("front", is_host_routed=is_routed)
            labels = {"plait.service": "shop:80:3000", "plait.publish": "8080:80"}
            await run(h1.docker, "web", labels, ("front",))
            await run(h2.docker, "other", {}, ("back",))
            await asyncio.sleep(5)
            await h1.intent.published.publish(PortNumber(8081, 81), network="plait/host", port="web")
            uplink = await find_host_uplink(h1.intent.store)
            for host in (h1, h2):
                own = (await claim_exit(h1.intent.store, host.name, uplink.id)).exit
                host.agent.engine.change([Change(type(own), own.id, own)])
            await asyncio.sleep(5)
            for host, expected in ((h1, {8080: 3000}), (h2, {8080: 3000, 8081: 81})):
                ports = desired(host.agent.engine.view, (4,)).ports
                hidden = {port.listener.number: port.hidden[1:] for port in ports if port.hidden}
                assert len(ports) == 2
                assert hidden == {at: ("10.2.0.0/24", to) for at, to in expected.items() if is_routed}

    rush(play())
