"""Every kind of client meets every kind of external target, and connections stay open across changes."""

import time
from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import ExitStack, closing
from itertools import product
from pathlib import Path

import pytest

from tests.judge.changes import ASSOCIATED, CHANGES, layouts_around
from tests.judge.connections import Connections, Wanted
from tests.judge.judge import PATIENCE_S, Judge, PeerFailed
from tests.judge.layout import FAR, Layout, Probe
from tests.judge.paired_cloud import (
    FLOATING,
    FORWARDING,
    INSIDE,
    MEMBERS,
    OTHER_FLOATING,
    OTHER_SNAT,
    PROVIDER,
    SNAT,
    balancer,
    floating,
    own,
    paired_cloud,
    pairs,
    to,
)
from tests.judge.side import Side

RECEIVERS = dict(pairs())
_TIMEOUT_S = 30
"""How long a packet may take that has to pass. Only a failing test waits that long."""


@pytest.fixture(scope="module")
def paired(judge: Judge) -> Iterator[Judge]:
    judge.on_both(lambda side: side.change_to(paired_cloud()))
    with ExitStack() as stack:
        judge.on_both(lambda side: stack.enter_context(side.backend.balancing(balancer(side.ids))))
        judge.on_both(lambda side: side.settle())
        yield judge


def is_control(probe: Probe, receiver: str) -> bool:
    """Whether one end is outside. Between inside ends, OVN exceeds the lab's limit of recirculations."""
    return FAR in (probe.sender, receiver)


def listed(things: Collection[object]) -> str:
    return "\n".join(sorted(map(str, things)))


def test_every_client_reaches_every_external_target(paired: Judge) -> None:
    paired.on_both(lambda side: side.request(paired_cloud()))
    controls = [probe for probe, receiver in RECEIVERS.items() if is_control(probe, receiver)]
    verdict, deadline = paired.send(RECEIVERS), time.monotonic() + _TIMEOUT_S
    while True:
        failed = [probe for probe in controls if verdict.ovn[probe][:2] != (True, RECEIVERS[probe])]
        lost = [probe for probe in RECEIVERS if verdict.plait[probe][:2] != (True, RECEIVERS[probe])]
        if not (failed or lost) or time.monotonic() > deadline:
            break
        again = paired.send([*failed, *lost])
        verdict.ovn.update({probe: again.ovn[probe] for probe in failed})
        verdict.plait.update({probe: again.plait[probe] for probe in lost})
    if failed:
        raise PeerFailed(listed([f"{probe}: {verdict.ovn[probe]}" for probe in failed]))
    for probe in set(verdict.unexplained) - {*lost, *controls}:
        if {probe.sender, RECEIVERS[probe]} <= set(INSIDE):
            verdict.explained[probe] = "A floating IP from inside"
    print(f"{len(RECEIVERS)} pairs; differences: {dict(Counter(verdict.explained.values()))}")
    assert not lost, listed([f"{probe}: {verdict.plait[probe]}" for probe in lost])
    assert not verdict.unexplained, str(verdict)


def wanted_in(layout: Layout) -> list[Wanted]:
    """Return the connections with the outside, and some of the others: from each host to each kind."""
    probes = {
        probe: receiver
        for probe, receiver in RECEIVERS.items()
        if is_control(probe, receiver)
        or (probe.sender in (*SNAT, FLOATING[2]) and receiver in (PROVIDER[1], OTHER_FLOATING[2], MEMBERS[2]))
        if "forwarding-8002" in layout.things or probe.port != 8002 or probe.destination != FORWARDING
        if probe.protocol != "icmp"
    }
    for protocol in ("tcp", "udp"):
        probes |= {to(SNAT[2], own(member), protocol): member for member in MEMBERS}
        for name in ASSOCIATED:
            if port := layout.body(f"of-{name}.port_id").get("port_id"):
                probes[to(FAR, floating(name), protocol)] = port[1:]
    return [
        Wanted(probe, receiver, is_idle)
        for (probe, receiver), is_idle in product(probes.items(), (False, True))
        if probe.protocol == "tcp" or not is_idle
    ]


@pytest.mark.parametrize("name", CHANGES)
def test_a_change_cuts_no_connection_that_ovn_keeps(paired: Judge, name: str) -> None:
    change, (before, after) = CHANGES[name], layouts_around(name)
    paired.on_both(lambda side: side.request(before))
    wanted = wanted_in(before)
    if change.removes_host is not None:
        # The host has another rank at r2, and not the same on both sides.
        wanted = [each for each in wanted if not (each.is_idle and each.probe.sender in OTHER_SNAT)]
    inside = {each for each in wanted if each.probe.destination in map(own, MEMBERS)}
    controls = {each for each in wanted if is_control(each.probe, each.receiver)} | inside

    with ExitStack() as stack:
        of = {side: stack.enter_context(closing(Connections(side.namespaces, wanted))) for side in paired}

        def passing(
            on_ovn: Collection[Wanted], on_plait: Collection[Wanted], patience_s: float
        ) -> list[set[Wanted]]:
            awaited = {paired.ovn: on_ovn, paired.plait: on_plait}
            return paired.on_both(lambda side: of[side].passing(awaited[side], patience_s))

        def apply(side: Side) -> None:
            side.request(after)
            if change.removes_host is None and not change.adds_host:
                return
            hosts = side.backend.gateway_hosts(side.ids["r1"])
            if change.removes_host is not None:
                side.backend.set_gateway_host(hosts[change.removes_host], is_used=False)
            for host in {"h1", "h2"}.difference(hosts) if change.adds_host else ():
                side.backend.set_gateway_host(host, is_used=True)
            side.settle()

        open_on_ovn, open_on_plait = passing(controls, wanted, _TIMEOUT_S)
        with of[paired.ovn].busy(), of[paired.plait].busy():
            paired.on_both(apply)
        on_ovn = open_on_ovn & passing(open_on_ovn, open_on_plait, PATIENCE_S)[0]
        to_keep = {each for each in on_ovn if not change.closes(each) and not change.differs(each)}
        on_plait = of[paired.plait].passing(to_keep, _TIMEOUT_S)
    print(f"{name}: of {len(wanted)} connections, OVN keeps {len(on_ovn)} and Plait {len(on_plait)}")
    if failed := controls - open_on_ovn:
        raise PeerFailed(f"these don't open:\n{listed(failed)}")
    if failed := {each for each in inside - on_ovn if not change.closes(each)}:
        raise PeerFailed(f"it cuts connections inside one network:\n{listed(failed)}")
    assert not (unopened := set(wanted) - open_on_plait), f"these don't open:\n{listed(unopened)}"
    assert not (cut := to_keep - on_plait), f"Plait cuts:\n{listed(cut)}"
    assert not (still_open := set(filter(change.closes, on_plait))), f"Plait keeps:\n{listed(still_open)}"


def test_the_documentation_names_each_difference_of_a_change() -> None:
    page = (Path(__file__).parents[2] / "README.md").read_text()
    names = (change.difference for change in CHANGES.values() if change.difference)
    assert [each for each in names if f"\n| {each} |" not in page] == []


def test_a_step_that_fails_on_ovn_is_blamed_on_the_peer() -> None:
    sides = Judge("ovn", "plait")

    def fail_on(broken: str, side: str) -> None:
        assert side != broken

    with pytest.raises(PeerFailed, match="the peer failed"):
        sides.on_both(lambda side: fail_on("ovn", side))
    with pytest.raises(AssertionError) as raised:
        sides.on_both(lambda side: fail_on("plait", side))
    assert raised.type is AssertionError
