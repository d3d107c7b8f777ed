"""Programs receive multicast from other networks of their router, and the router asks for their groups."""

import socket
from contextlib import suppress
from functools import partial

import pytest
from tests.lab.conftest import lab_name
from tests.lab.routing.conftest import Routed, wait_reaches
from tests.lab.routing.test_trace_and_why import plait
from tests.lab.test_memberships import GROUPS, PORT, buckets, joined
from tests.support.traffic import crafted
from tests.support.traffic.wire import Wire

from plait.flows.pipeline import Table
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.routing.routers import Router
from plait.model.security.policy import Direction, Protocol

pytestmark = pytest.mark.slow


def route_multicast(routed: Routed, router: Router, *, multicast: bool = True) -> None:
    routed.run(lambda intent: intent.routers.set(router.id, multicast=multicast))


def send(sender: Endpoint, group: str, data: bytes, *, hops: int = 8) -> None:
    source = sender.mac, sender.v6 if ":" in group else sender.v4
    datagram = crafted.udp(source, (crafted.multicast_mac(group), group), data, dport=PORT)
    payload = datagram[54 if ":" in group else 34 :][: 8 + len(data)]
    with Wire(sender.namespace) as out:
        out.send(crafted.packet(source, (crafted.multicast_mac(group), group), 17, payload, hops=hops))


def hears(sender: Endpoint, group: str, member: socket.socket) -> bool:
    send(sender, group, b"there?")
    member.settimeout(0.2)
    with suppress(TimeoutError):
        return bool(member.recv(100))
    return False


def received(member: socket.socket) -> list[bytes]:
    """Return all datagrams before the last one of a test, without those of `hears`."""
    member.settimeout(10)
    return [each for each in iter(partial(member.recv, 100), b"last") if each != b"there?"]


@pytest.mark.parametrize("group", GROUPS)
def test_programs_in_other_networks_receive_a_group_once_as_far_as_hops_and_rules_allow(
    lab: Lab, routed: Routed, group: str
) -> None:
    router = routed.router()
    one, two = routed.network(1, router), routed.network(2, router)
    sender, near, far, guarded = (
        routed.endpoint(*each) for each in ((one, "h1"), (two, "h1"), (two, "h2"), (two, "h2"))
    )
    routed.filter(guarded)
    route_multicast(routed, router)
    with joined(guarded, group) as behind_rules, joined(near, group) as here, joined(far, group) as there:
        wait_until(lambda: buckets(lab, "h2", group) == 3, "h2 knows all members")
        for member in (here, there):
            wait_until(partial(hears, sender, group, member), "the group is routed")
        for data, hops in ((b"stays", 1), (b"routed", 2), (b"last", 2)):
            send(sender, group, data, hops=hops)
        assert received(here) == received(there) == [b"routed"]
        code, traced = plait(lab, "h1", "trace", sender.name, group)
        assert (code, traced["delivered"], traced["switch_agrees"]) == (0, True, True)

        routed.run(
            lambda intent: intent.rules.add(
                f"of-{guarded.name}", Direction.INGRESS, protocol=Protocol.UDP, ports=(PORT, PORT)
            )
        )
        wait_until(partial(hears, sender, group, behind_rules), "the rule lets the group in")
        send(sender, group, b"last")
        assert received(behind_rules) == []

        route_multicast(routed, router, multicast=False)
        switch = lab.host("h1").switch
        wait_until(
            lambda: "nw_ttl=1" not in switch.ofctl("dump-flows", "br-int", f"table={Table.GATEWAY}"),
            "the router has stopped",
        )


def test_the_querier_keeps_groups_that_are_reported_and_ends_one_whose_leave_was_lost() -> None:
    with Lab.up(lab_name(), hosts=1) as lab:
        lab.start_agents(multicast_query_s=3)
        routed = Routed(lab)
        router = routed.router()
        network = routed.network(1, router)
        stays, falls_silent = routed.endpoint(network, "h1"), routed.endpoint(network, "h1")
        wait_reaches(stays, falls_silent.v6)
        with (
            joined(stays, GROUPS[0]),
            joined(stays, GROUPS[1]),
            joined(falls_silent, GROUPS[0]),
            joined(falls_silent, GROUPS[1]),
            Wire(stays.namespace) as wire,
        ):
            wait_until(lambda: [buckets(lab, "h1", each) for each in GROUPS] == [2, 2], "both have joined")
            falls_silent.exec("tc", "qdisc", "add", "dev", "eth0", "root", "pfifo", "limit", "0")
            route_multicast(routed, router)
            wire.until(lambda frame: frame[23] == 2 and frame[26:30] == socket.inet_aton("10.1.0.1"))

            def is_one_left() -> bool:
                members = [buckets(lab, "h1", each) for each in GROUPS]
                assert all(members), "a group that is reported has ended"
                return members == [1, 1]

            wait_until(is_one_left, "the silent member is gone", timeout_s=60)
