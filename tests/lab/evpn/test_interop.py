"""Hosts that exchange endpoints by BGP alone: with each other, and with FRR and the kernel's VXLAN."""

import json
from functools import partial

import pytest
from tests.lab.evpn.fabric import Fabric, assert_talk
from tests.lab.observe.conftest import plait

from plait.agent.api.calls import CallFailed
from plait.flows.pipeline import Table
from plait.intent import Intent
from plait.lab.endpoint import Endpoint
from plait.lab.host import LabHost, plait_command
from plait.lab.pinger import Pinger
from plait.lab.streams import TcpStream
from plait.lab.waiting import wait_until
from plait.store import keys

RACK_MAC = "02:aa:00:00:00:01"


def leads_to(host: LabHost, mac: str, vtep: str) -> bool:
    """Whether the switch of `host` sends what is for `mac` to `vtep`."""
    flows = host.switch.ofctl("dump-flows", "br-int", f"table={Table.L2}").splitlines()
    return any(f"dl_dst={mac}" in flow and vtep in flow for flow in flows)


def wait_leads_to(host: LabHost, mac: str, vtep: str) -> None:
    wait_until(partial(leads_to, host, mac, vtep), f"{host.name} sends to {mac} by {vtep}")


def test_hosts_exchange_endpoints_without_a_record_in_the_store(fabric: Fabric) -> None:
    web, db = fabric.web, fabric.db
    wait_leads_to(web.host, db.mac, db.host.address)
    wait_leads_to(db.host, web.mac, web.host.address)
    for address in db.addresses:
        assert web.ping(address).lost == 0
        stream = TcpStream(web.namespace, db.namespace, address).start()
        assert stream.wait_received(1 << 19)
        assert stream.stop().whole

    async def records(intent: Intent) -> object:
        return (await intent.store.snapshot(keys.REACH)).items

    assert fabric.lab.frontend.run(records) == {}


def test_bgp_neighbours_receive_a_move_and_a_withdrawal(fabric: Fabric) -> None:
    web, db = fabric.web, fabric.db
    late = fabric.lab.endpoint("late", network="blue", host="h1")
    wait_leads_to(db.host, late.mac, web.host.address)
    late.move("h2")
    wait_leads_to(web.host, late.mac, db.host.address)
    assert web.ping(late.v4).lost == 0
    wait_until(lambda: f"{late.mac} remote       {db.host.address}" in fabric.macs(), "the rack follows")
    late.delete()
    wait_until(lambda: late.mac not in str(web.host.switch.flows()), "h1 forgets it")
    wait_until(lambda: late.mac not in fabric.macs(), "the rack forgets it")


def test_a_rack_of_frr_and_hosts_talk_both_ways_until_the_rack_withdraws(fabric: Fabric) -> None:
    web, db = fabric.web, fabric.db
    racked = fabric.racked("racked", RACK_MAC, 100)
    for end in (web, db):
        wait_leads_to(end.host, RACK_MAC, fabric.rack.host.address)
        assert_talk(end, racked)
    assert_explained(web, racked, fabric.rack.host.address)
    racked.delete()
    wait_until(lambda: not leads_to(web.host, RACK_MAC, fabric.rack.host.address), "h1 forgets it")


def test_a_quiet_machine_is_reached_and_the_status_names_the_derived_target(fabric: Fabric) -> None:
    addresses = "10.0.0.120/24", "fd00:10::120/64"
    quiet = fabric.lab.plain_endpoint("quiet", "h3", mac="02:aa:00:00:00:20", addresses=addresses)
    fabric.rack.plug(quiet, fabric.vni)
    assert_talk(fabric.web, quiet)
    wait_leads_to(fabric.web.host, quiet.mac, fabric.rack.host.address)
    quiet.delete()
    wait_until(lambda: quiet.mac not in str(fabric.web.host.switch.flows()), "h1 forgets it")
    assert "racks can join 1 network (blue)" in plait(fabric.lab, "status -o json")[1]


def assert_explained(sender: Endpoint, racked: Endpoint, vtep: str) -> None:
    """Assert that `plait why` and `plait trace` explain an endpoint that the store does not know."""
    for question, address in (("why", racked.v4), ("trace", racked.v6)):
        output = sender.host.run(plait_command(), question, sender.name, address)
        assert f"{address} is behind VTEP {vtep}" in output
    assert "the switch agrees" in output


@pytest.mark.slow
def test_a_mac_that_moves_between_a_rack_and_a_host_is_where_it_was_announced_last(fabric: Fabric) -> None:
    assert_mac_moves(fabric, "02:aa:00:00:00:02", 101)


def assert_mac_moves(fabric: Fabric, mac: str, number: int) -> None:
    """As when a machine migrates. The former owner withdraws nothing."""
    web = fabric.web
    racked = fabric.racked("before", mac, number)
    wait_leads_to(web.host, mac, fabric.rack.host.address)
    # It is there still, but says nothing: its queue has no room.
    racked.exec("tc", "qdisc", "add", "dev", "eth0", "root", "pfifo", "limit", "0")
    moved = fabric.lab.endpoint(
        "after", network="blue", host="h2", mac=mac, addresses=(f"10.0.0.{number}", f"fd00:10::{number:x}")
    )
    wait_leads_to(web.host, mac, moved.host.address)
    wait_until(lambda: f"{mac} remote       {moved.host.address}" in fabric.macs(), "the rack lets go of it")
    assert web.ping(moved.v4).lost == 0
    # It speaks again: there it is now.
    racked.exec("tc", "qdisc", "del", "dev", "eth0", "root")
    racked.ping(web.v4)
    wait_leads_to(web.host, mac, fabric.rack.host.address)
    assert web.ping(racked.v4).lost == 0
    wait_until(lambda: f"{mac} local" in fabric.macs(), "the rack has it")
    racked.delete()
    wait_leads_to(web.host, mac, moved.host.address)
    moved.delete()
    # A daemon that restarts before that keeps the route for a while.
    wait_until(lambda: not leads_to(web.host, mac, moved.host.address), "h1 forgets it")


@pytest.mark.slow
def test_a_daemon_that_restarts_is_missed_by_no_packet(fabric: Fabric) -> None:
    web, db, daemon = fabric.web, fabric.db, fabric.daemons["h1"]
    pings = Pinger(db.namespace, [web.v4, web.v6], interval_s=0.002).start()
    daemon.kill()
    wait_until(lambda: state(fabric, "h1") != "ok", "the agent notices")
    # Nor does an agent that starts now wait for the daemon.
    web.host.kill_agent()
    web.host.start_agent(reach="evpn")
    wait_until(lambda: is_in_step(web.host), "the new agent has compared everything")
    assert pings.wait_answered(200)
    assert (report := pings.stop(wait_s=10)).lost == 0, report
    # Not under pings: tunnels lose packets when links come and go (docs/design/open-vswitch.md).
    beside = fabric.lab.endpoint("beside", network="blue", host="h1")
    assert web.ping(beside.v4).lost == 0
    assert leads_to(web.host, db.mac, db.host.address)
    pings = Pinger(db.namespace, [web.v4, web.v6], interval_s=0.002).start()
    daemon.start()
    # Its kept routes count until the new daemon has sent all that it knows.
    wait_leads_to(db.host, beside.mac, web.host.address)
    wait_until(lambda: state(fabric, "h1") == "ok", "the agent has it back")
    assert pings.wait_answered(200)
    assert (report := pings.stop(wait_s=10)).lost == 0, report
    beside.delete()
    wait_until(lambda: not leads_to(db.host, beside.mac, web.host.address), "h2 forgets what is withdrawn")
    assert web.host.ask("audit")["differences"] == []


def test_an_agent_that_restarts_loses_no_packet_and_sends_nothing_to_the_switch(fabric: Fabric) -> None:
    web, db = fabric.web, fabric.db
    pings = Pinger(web.namespace, [db.v4, db.v6], interval_s=0.002).start()
    web.host.kill_agent()
    assert pings.wait_answered(100)
    web.host.start_agent(reach="evpn")
    fabric.lab.wait_ready("h1")
    assert pings.wait_answered(100)
    report = pings.stop(wait_s=10)
    assert report.lost == 0, report
    assert web.host.ask("status")["sent"] == 0


def is_in_step(host: LabHost) -> bool:
    """Whether the agent has compared everything with the switch, and has nothing to change."""
    try:
        audit = host.ask("audit")
    except CallFailed:
        return False
    return audit["flows"] > 0 and not audit["pending"] and not audit["differences"]


def state(fabric: Fabric, host: str) -> str:
    """Return the agent's state of the plane."""
    component: str = fabric.lab.host(host).ask("status")["components"]["reach by evpn"]
    return component


@pytest.mark.slow
def test_people_see_neighbours_and_routes(fabric: Fabric) -> None:
    web, rack = fabric.web, fabric.rack.host.address

    def ask(*question: str) -> list[dict[str, object]]:
        rows: list[dict[str, object]] = json.loads(
            web.host.run(plait_command(), "bgp", *question, "-o", "json")
        )
        return rows

    (reflector,) = ask("neighbors")
    assert (reflector["neighbor"], reflector["state"]) == (fabric.lab.host("h4").address, "established")
    assert reflector["advertised"] >= 1 + len(web.addresses)
    assert rack in {row["vtep"] for row in ask("routes")}, "that it takes part in the network"
    known = {(row["mac"], row["address"]): row for row in ask("routes", "--network", "blue")}
    assert {address for mac, address in known if mac == web.mac} == {None, *web.addresses}
    assert known[fabric.db.mac, None]["host"] == "h2"
    traced = web.host.run(plait_command(), "trace", "web", "db")
    assert traced.startswith("delivered: web to db")
    assert "in network 'blue', on host h2" in traced


@pytest.mark.slow
def test_beside_the_watch_hosts_miss_nothing_while_a_daemon_is_away(fabric: Fabric) -> None:
    """After the others: it changes how the hosts hear of each other, without losing a packet."""
    web, db = fabric.web, fabric.db
    racked = fabric.racked("lasting", "02:aa:00:00:00:04", 104)
    wait_leads_to(db.host, racked.mac, fabric.rack.host.address)
    wait_leads_to(web.host, db.mac, db.host.address)
    wait_leads_to(db.host, web.mac, web.host.address)
    pings = Pinger(web.namespace, [db.v4, db.v6], interval_s=0.002).start()
    # So long that on a busy machine, too, an agent is back before its host is taken for dead.
    options: dict[str, str | int] = {"reach": "watch,evpn", "lease_ttl_s": 120}
    for host in (web.host, db.host):
        host.kill_agent()
        host.start_agent(**options)
        fabric.lab.wait_ready(host.name)
    key = keys.reach(db.record.network or "", db.record.port or "", "h2")
    wait_until(
        lambda: fabric.lab.frontend.run(lambda intent: intent.store.get([key])).items, "db is in the store"
    )
    for daemon in (fabric.daemons["h2"], fabric.reflector):
        daemon.kill()
    wait_until(lambda: state(fabric, "h2") != "ok", "the agent notices")
    wait_until(lambda: db.mac not in fabric.macs(), "the rack takes the host for dead")
    # An agent that starts now knows of the rack by its last view alone, and keeps that.
    db.host.kill_agent()
    db.host.start_agent(**options)
    wait_until(partial(is_in_step, db.host), "the agent goes on with its last view")
    assert pings.wait_answered(200)
    report = pings.stop(wait_s=10)
    assert report.lost == 0, report
    assert leads_to(db.host, racked.mac, fabric.rack.host.address)


@pytest.mark.slow
def test_beside_the_watch_a_mac_is_where_it_was_announced_last_as_well(fabric: Fabric) -> None:
    """The watch goes on saying that the host has it, which the host lost."""
    for daemon in (fabric.reflector, *fabric.daemons.values()):
        if daemon.process is None:
            daemon.start()
    fabric.reflector.wait_established(4)
    for name in fabric.daemons:
        fabric.lab.host(name).kill_agent()
        fabric.lab.host(name).start_agent(reach="watch,evpn")
    fabric.lab.wait_ready(*fabric.daemons)
    assert_mac_moves(fabric, "02:aa:00:00:00:09", 109)
