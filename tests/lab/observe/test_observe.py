"""`plait observe` shows and counts real packets on all hosts."""

import json
import signal

import pytest
from tests.lab.observe.conftest import Ends, Observe, do, flush, plait, send
from tests.lab.policy.conftest import in_force, removed
from tests.lab.policy.probes import connected, udp
from tests.support.traffic import crafted
from tests.support.traffic.wire import Wire

from plait.flows.pipeline import Table
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.streams import TcpStream
from plait.lab.waiting import wait_until
from plait.model.security.policy import Action, Direction, Protocol
from plait.store import keys


def is_unobserved(lab: Lab) -> bool:
    """Whether switches and store have nothing of an observation."""
    stored = lab.frontend.run(lambda intent: intent.store.snapshots([keys.OBSERVATIONS, keys.OBSERVED]))
    flows = (host.switch.ofctl("dump-flows", "br-int") for host in lab.hosts.values())
    traces = [f",{Table.OBSERVE})", *(f"table={each}," for each in range(Table.OBSERVE, Table.SAMPLE + 1))]
    has_flows = any(trace in each for each in flows for trace in traces)
    return not any(each.items for each in stored) and not has_flows


@pytest.mark.slow
def test_every_drop_is_counted_though_few_are_shown(lab: Lab, ends: Ends, observe: Observe) -> None:
    web, free, db = ends["web-1"], ends["free-1"], ends["db-1"]
    send(web, db.v4, 69, 50)
    flush(web, db.v4)
    observer = observe("--from web --to db --verdict drop")
    for address in db.addresses * 15:
        send(web, address, 69, 100)
        send(web, address, 514, 7)
        send(free, address, 69, 5)
        flush(web, address)
    send(web, db.v4, 7)
    flush(web, db.v4)
    assert lab.differences() == {}
    assert observer.stop().drops == {"no-tftp": 3000, "no-syslog": 210, "default": 1}
    assert 0 < observer.rows("drops")[-1]["shown"] < 3211
    assert set(observer.flows) == {
        "h2 drop web-1 db-1 69: ingress rule 'no-tftp' of group 'db'",
        "h1 drop web-1 db-1 514: egress rule 'no-syslog' of group 'web'",
        "h2 drop web-1 db-1 7: ingress default of group 'db'",
    }


def test_each_connection_is_shown_once_with_and_without_groups(ends: Ends, observe: Observe) -> None:
    web, db, one, two = (ends[name] for name in ("web-1", "db-1", "free-1", "free-2"))

    def connect() -> None:
        for family in (4, 6) * 3:
            for client, server in ((web, db), (one, two)):
                with connected(client, server, family, 5432) as connection:
                    wait_until(connection.carries, "the connection carries")

    # With the fast path, all but the first between two ends of one network would open past the switch.
    observer = observe("--endpoint front --endpoint back --port 53-5432")
    connect()
    wait_until(lambda: udp(two, one, 4), "the datagram is answered")
    send(web, FAR_V4, 123, 3)
    observer.sees(
        "h1 allow free-2 free-1 53: the receiver is in no security group",
        f"h1 allow web-1 {FAR_V4} 123: egress default of group 'web'",
    )
    assert observer.stop().drops == {}
    assert sorted(each for each in observer.flows if " 53:" not in each) == [
        f"h1 allow web-1 {FAR_V4} 123: egress default of group 'web'",
        *["h2 allow free-1 free-2 5432: the receiver is in no security group"] * 6,
        *["h2 allow web-1 db-1 5432: ingress rule 'sql' of group 'db'"] * 6,
    ]


def test_a_stream_goes_on_and_is_shown_when_observing_begins(lab: Lab, ends: Ends, observe: Observe) -> None:
    web, db = ends["web-1"], ends["db-1"]
    stream = TcpStream(web.namespace, db.namespace, db.v4, port=5432).start()
    assert stream.wait_received(1)
    observer = observe("--endpoint db-1 --protocol tcp")
    observer.sees("h2 allow web-1 db-1 5432: ingress rule 'sql' of group 'db'")
    assert any(each["packets"] for each in lab.host("h2").ask("rule_counters")["rules"].values())
    _, out = plait(lab, f"trace web-1 db-1 --tcp 5432 --socket {lab.host('h1').agent_socket} -o json")
    assert json.loads(out)["switch_agrees"]
    assert (observer.stop().drops, len(observer.flows)) == ({}, 1)
    wait_until(lambda: is_unobserved(lab), "the observation has ended")
    assert stream.stop().whole


@pytest.mark.slow
def test_drops_have_other_reasons_than_rules(ends: Ends, observe: Observe) -> None:
    one, two, web = ends["free-1"], ends["free-2"], ends["web-1"]
    observer, of_victim = observe("--from free-1 --verdict drop"), observe("--from web-1 --protocol icmp")
    honest = crafted.echo_request((one.mac, one.v4), ("02:00:00:00:00:99", "10.1.0.99"), b"")
    with Wire(one.namespace) as wire:
        wire.send(*[crafted.echo_request((one.mac, web.v4), (two.mac, two.v4), b"")] * 9)
        wire.send(crafted.echo_request((one.mac, one.v4), (one.mac, "10.1.0.99"), b""))
        wire.send(honest, honest[:12] + b"\x81\x00\x00\x05" + honest[12:])
    for address in ("10.1.0.77", "fd00:1::77", "10.2.0.77", "fd00:9::1", "10.1.0.1"):
        send(one, address, 9)
    observer.sees(
        "h1 drop free-1 free-2 icmp: port security",
        "h1 drop free-1 10.1.0.99 icmp: unknown MAC, broadcast, or multicast without subscribers",
        "h1 drop free-1 10.1.0.77 arp: no endpoint has the address",
        "h1 drop free-1 fd00:1::77 nd: no endpoint has the address",
        "h1 drop free-1 10.2.0.77 9: no endpoint has the address",
        "h1 drop free-1 fd00:9::1 9: no route",
        "h1 drop free-1 10.1.0.1 9: the router or service serves nothing at this port",
    )
    drops = observer.stop().drops
    assert (drops["port_security"], drops["not_admitted"], drops["loop"]) == (9, 1, 1)
    assert of_victim.stop().drops == {}


@pytest.mark.slow
def test_drops_of_a_rule_that_comes_and_goes_are_counted(lab: Lab, ends: Ends, observe: Observe) -> None:
    web, db = ends["web-1"], ends["db-1"]
    observer = observe(f"--to {db.v4} --protocol udp")
    how = {"name": "brief", "action": Action.DENY, "protocol": Protocol.UDP}
    rule = lab.frontend.run(lambda intent: intent.rules.add("db", Direction.INGRESS, **how))
    in_force(lab, rule, "h2")
    send(web, db.v4, 7, 40)
    flush(web, db.v4)
    removed(lab, rule, "h2")
    send(web, db.v4, 7, 2)
    flush(web, db.v4)
    assert observer.stop().drops == {"brief": 40, "default": 2}


def test_packets_above_a_rate_limit_are_counted(lab: Lab, ends: Ends, observe: Observe) -> None:
    one, two = ends["free-1"], ends["free-2"]
    do(lab, "qos set port free-1 --egress 100kbit")
    try:
        wait_until(lambda: bool(lab.host("h1").ask("limit_counters")["limits"]), "the limit holds")
        observer = observe("--from free-1 --verdict drop")
        send(one, two.v4, 9, 60, size_bytes=1000)
        flush(one, two.v4)
        (limit,) = lab.host("h1").ask("limit_counters")["limits"].values()
        assert observer.stop().drops["rate_limit"] == limit["dropped"] > 0
    finally:
        do(lab, "qos unset port free-1")


def test_a_project_sees_nothing_of_another_with_equal_addresses(ends: Ends, observe: Observe) -> None:
    web, twin = ends["web-1"], ends["twin-1"]
    assert web.v4 == twin.v4
    ours, theirs = (observe(f"-p {each} --from 10.1.0.0/24 --protocol udp") for each in ("default", "other"))
    send(twin, ends["twin-2"].v4, 514, 3)
    send(web, ends["twin-2"].v4, 514, 3)
    denied = "h1 drop web-1 free-1 514: egress rule 'no-syslog' of group 'web'"
    allowed = "h2 allow twin-1 twin-2 514: the receiver is in no security group"
    ours.sees(denied)
    theirs.sees(allowed)
    assert (ours.stop().drops, set(ours.flows)) == ({"no-syslog": 3}, {denied})
    assert (theirs.stop().drops, theirs.flows) == ({}, [allowed])


@pytest.mark.slow
def test_a_host_is_named_while_its_agent_is_away(lab: Lab, ends: Ends, observe: Observe) -> None:
    web, db, host = ends["web-1"], ends["db-1"], lab.host("h2")
    observer = observe("--to db-1 --port 69")
    send(web, db.v4, 69, 5)
    wait_until(lambda: observer.drops == {"no-tftp": 5}, "the drops are counted")
    host.kill_agent(signal.SIGTERM)
    try:
        assert plait(lab, "observe --for 0 --port 1") == (
            0,
            "observing on 1 host\nno answer from 1 host (h2): its agent is not running\n"
            "\n0 packets dropped\n1 host (h2) did not observe all the time\n",
        )
        wait_until(lambda: observer.rows("hosts")[-1]["answering"] == ["h1"], "h2 is missed", timeout_s=30)
    finally:
        lab.start_agents()
    wait_until(lambda: not observer.rows("hosts")[-1]["silent"], "h2 observes again")
    send(web, db.v4, 69, 6)
    flush(web, db.v4)
    assert observer.stop().drops == {"no-tftp": 11}
    assert observer.rows("drops")[-1]["incomplete"] == ["h2"]


@pytest.mark.slow
def test_counting_goes_on_after_a_restart_of_the_switch(lab: Lab, ends: Ends, observe: Observe) -> None:
    web, free = ends["web-1"], ends["free-1"]
    observer = observe("--from web-1 --port 514")
    send(web, free.v4, 514, 5)
    wait_until(lambda: observer.drops == {"no-syslog": 5}, "the drops are counted")
    lab.host("h1").switch.kill_vswitchd()
    try:
        # The reason depends on the store: a host reaches etcd through its switch.
        wait_until(lambda: observer.rows("hosts")[-1]["answering"] == ["h2"], "h1 is missed", timeout_s=30)
    finally:
        lab.host("h1").start_vswitchd()
    wait_until(lambda: not observer.rows("hosts")[-1]["silent"], "h1 observes again", timeout_s=60)
    flush(web, ends["db-1"].v4)
    send(web, free.v4, 514, 6)
    flush(web, free.v4)
    assert observer.stop().drops == {"no-syslog": 11}


@pytest.mark.slow
def test_nothing_is_left_when_the_observer_is_killed(lab: Lab, observe: Observe) -> None:
    observer = observe("")
    assert not is_unobserved(lab)
    observer.process.kill()
    wait_until(lambda: is_unobserved(lab), "the observation has ended", timeout_s=60, every_s=0.5)
    wait_until(lambda: not lab.differences(), "the switches have the flows and meters of a fresh compile")
