"""Hosts with the planes of a cluster, whose packets to etcd vanish as if the manager were powered off."""

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from tests.lab.conftest import lab_name
from tests.lab.failures.parting import misled
from tests.lab.gossip.meeting import wait_until_hosts_meet
from tests.support.flowwatch import FlowWatch

from plait.lab import netns
from plait.lab.host import plait_command
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.storage import CLIENT_PORT
from plait.lab.waiting import wait_until
from plait.model.cluster.membership import Admission
from plait.model.codec import encode
from plait.store import keys
from plait.store.api import Put

OPTIONS = {"reach": "watch,gossip", "lease_ttl_s": 3, "host_silence_s": 2, "unattended_ttl_s": None}
PATIENCE_S = 60


def admission(lab: Lab, host: str) -> Admission:
    hashes = dict.fromkeys(("public_key", "permit", "signed_by"), "0" * 64)
    return Admission(
        host=host, address=lab.host(host).address, expires_at=4e9, is_manager=host == "h1", **hashes
    )


@pytest.fixture
def pair() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=2, store="etcd") as lab:
        members = [Put(keys.admitted(name), encode(admission(lab, name))) for name in lab.hosts]
        lab.frontend.run(lambda intent: intent.store.commit([], members))
        lab.start_agents(**OPTIONS)
        lab.network("blue", "10.0.0.0/24")
        for name in lab.hosts:
            lab.endpoint(f"on-{name}", network="blue", host=name)
        wait_until_hosts_meet(lab)
        yield lab


@contextmanager
def cut_off(lab: Lab, host: str) -> Iterator[None]:
    """Drop all packets between a host and the store."""
    chain = f"chain in {{ type filter hook input priority 0; tcp sport {CLIENT_PORT} drop; }}"
    out = f"chain out {{ type filter hook output priority 0; tcp dport {CLIENT_PORT} drop; }}"
    lab.host(host).run("nft", f"table inet cut {{ {chain}; {out}; }}")
    yield
    lab.host(host).run("nft", "delete table inet cut")


def all_know_all(lab: Lab) -> None:
    wait_until(lambda: not misled(lab), "the switches lead to the present endpoints", timeout_s=PATIENCE_S)


@pytest.mark.slow
def test_withdrawn_endpoints_stay_withdrawn_through_an_outage_and_a_restart(pair: Lab) -> None:
    first, second = (pair.endpoint(name, network="blue", host="h2") for name in ("first", "second"))
    h1 = pair.host("h1")
    all_know_all(pair)
    with cut_off(pair, "h2"):
        first.remove()
        all_know_all(pair)
        with cut_off(pair, "h1"):
            h1.kill_agent()
            second.remove()
            h1.start_agent(**OPTIONS)
            all_know_all(pair)
            watch = FlowWatch.start(h1)
        pair.endpoint("late", network="blue", host="h1", timeout_s=PATIENCE_S)
        all_know_all(pair)
    pair.wait_ready(*pair.hosts, timeout_s=PATIENCE_S)
    changes = watch.stop()
    assert [each for each in changes if first.mac in str(each) or second.mac in str(each)] == []


def is_kept(lab: Lab) -> bool:
    return "keeping its endpoints while its switch replies" in lab.host("h1").agent_log.read_text()


@pytest.mark.slow
def test_a_killed_agent_costs_no_packet_while_the_store_is_down(pair: Lab) -> None:
    near, far = pair.endpoints().values()
    wait_until(lambda: near.reaches(far.v4), "h1 reaches h2")
    pings = Pinger(near.namespace, [far.v4], interval_s=0.01).start()
    with cut_off(pair, "h1"):
        pair.host("h2").kill_agent()
        wait_until(lambda: is_kept(pair) or misled(pair), "gossip gives h2 up", timeout_s=PATIENCE_S)
        assert not misled(pair)
        assert pings.wait_answered(50)
        assert pings.stop(wait_s=10).lost == 0
        netns.ip_batch(["link set h2 down"], namespace=pair.settings.fabric)
        wait_until(lambda: misled(pair), "h1 withdraws the silent switch", timeout_s=PATIENCE_S)
        netns.ip_batch(["link set h2 up"], namespace=pair.settings.fabric)
        all_know_all(pair)


def on_h2(lab: Lab, line: str, code: int) -> subprocess.CompletedProcess[str]:
    host = lab.host("h2")
    command = ["ip", "netns", "exec", host.namespace, plait_command(), *line.split()]
    done = subprocess.run(command, env=os.environ | host.env, capture_output=True, text=True, check=False)
    assert done.returncode == code, done
    return done


def json_on_h2(lab: Lab, line: str, code: int):
    return json.loads(on_h2(lab, f"{line} -o json", code).stdout)


def test_commands_answer_from_the_agent_while_the_store_is_down(pair: Lab) -> None:
    for line in ("group create db", "rule add db --protocol tcp --port 5432", "group member add db on-h2"):
        on_h2(pair, line, 0)
    why = "why on-h1 on-h2 --port 22"
    by_store = json_on_h2(pair, why, 1)
    pair.storage.stop()
    assert json_on_h2(pair, why, 5) == by_store
    listed = on_h2(pair, "port list -q", 5)
    assert listed.stdout.split() == ["on-h1", "on-h2"]
    assert "from the agent of h2" in listed.stderr
    status = json_on_h2(pair, "status", 1)
    assert (status["store"]["reachable"], status["agent_view"]["host"]) == (False, "h2")
    assert [each["kind"] for each in status["problems"]] == ["store"]
    assert status["hosts"][1]["health"]["view"] == "ok"
    for line in ("export", "network create red"):
        refused = on_h2(pair, line, 1)
        assert (refused.stdout, "needs the store" in refused.stderr) == ("", True)


@pytest.mark.slow
def test_answers_name_their_gaps_and_keep_their_times_through_a_restart(pair: Lab) -> None:
    h2 = pair.host("h2")
    for line in ("group create web", "group member add web on-h1", "network create elsewhere"):
        on_h2(pair, line, 0)
    with pytest.raises(Exception, match="reaches the store"):
        h2.ask("without_store", store=h2.env["PLAIT_STORE"], probe=True)
    with cut_off(pair, "h2"):
        assert "lacks the rules of 1 security group" in on_h2(pair, "why on-h2 on-h1", 1).stderr
        who = on_h2(pair, "who on-h2", 5)
        assert ("on-h1" in who.stdout, "may deny some of this" in who.stderr) == (True, True)
        assert "may exist elsewhere" in on_h2(pair, "network show elsewhere", 1).stderr
        assert "agent" not in on_h2(pair, "port list --store etcd://127.0.0.1:2379", 1).stderr
        netns.ip_batch(["link set h1 down"], namespace=pair.settings.fabric)
        wait_until(lambda: "h1 is silent since" in on_h2(pair, "host list", 5).stderr, "h2 misses h1")
        before = json_on_h2(pair, "status", 1)
        h2.kill_agent()
        h2.start_agent(**OPTIONS)
        wait_until(lambda: on_h2(pair, "status", 1).stdout, "the agent answers", timeout_s=PATIENCE_S)
        after = json_on_h2(pair, "status", 1)
        assert (after["agent_view"], after["hosts"][0]) == (before["agent_view"], before["hosts"][0])
        members = [(each["role"], each["state"]) for each in json_on_h2(pair, "cluster status", 5)]
        assert members == [("manager", "dead"), ("host", "alive")]


@pytest.mark.slow
def test_the_start_of_an_outage_is_exact_only_if_the_agent_saw_it(pair: Lab) -> None:
    h2 = pair.host("h2")

    def headline() -> str:
        return on_h2(pair, "status", 1).stdout.partition("\n")[0]

    h2.kill_agent()
    with cut_off(pair, "h2"):
        h2.start_agent(**OPTIONS)
        wait_until(headline, "the agent answers", timeout_s=PATIENCE_S)
        assert headline().endswith("UTC or earlier")
    wait_until(lambda: h2.ask("status")["components"]["store"] == "ok", "h2 reads", timeout_s=PATIENCE_S)
    with cut_off(pair, "h2"):
        wait_until(lambda: headline().endswith("UTC"), "h2 notices the outage", timeout_s=PATIENCE_S)


@pytest.mark.slow
def test_an_agent_that_starts_without_the_store_withdraws_a_host_that_died_meanwhile(pair: Lab) -> None:
    h2 = pair.host("h2")
    all_know_all(pair)
    backend = pair.find_endpoint("on-h1")
    for line in ("service create shop --network blue --port 80", "backend add shop on-h1"):
        on_h2(pair, line, 0)
    wait_until(
        lambda: f"nat(dst={backend.v4}" in h2.switch.ofctl("dump-flows", "br-int"), "h2 has the backend"
    )
    with cut_off(pair, "h2"):
        h2.kill_agent()
        netns.ip_batch(["link set h1 down"], namespace=pair.settings.fabric)
        h2.start_agent(**OPTIONS)
        wait_until(lambda: "h2 leads" in str(misled(pair)), "h2 withdraws h1", timeout_s=PATIENCE_S)
        assert "dead" in on_h2(pair, "service show shop", 5).stdout
        netns.ip_batch(["link set h1 up"], namespace=pair.settings.fabric)
        all_know_all(pair)
