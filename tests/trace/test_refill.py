"""While an empty switch is filled, a packet takes its final way or is reported as missing a flow."""

import random
from collections import Counter

import pytest
from tests.support.tiers import sized
from tests.trace.declared import check
from tests.trace.random_worlds.oracle import Oracle
from tests.trace.random_worlds.tries import Flows, random_tries
from tests.trace.random_worlds.worlds import random_world

from plait.diagnose.path import SimulatedHost
from plait.flows import packet as packets
from plait.flows.flow import Flow
from plait.flows.punt import Punt
from plait.flows.trace import Punted, Switch
from plait.model.entities import Transport
from plait.model.view.records import Attachment, Tunnels
from plait.reconcile.refill import REFILL_FLOWS, can_wait


def half_filled(site: SimulatedHost, chance: random.Random) -> Switch:
    """Return the site's switch with the scaffold, and without some of the postponed flows."""
    is_postponed = can_wait(site.view)
    flows = [
        Flow(key, entry.instructions)
        for key, entry in sorted(site.compiler.flows.items())
        if not is_postponed(key, entry) or chance.random() < 0.5
    ]
    tunnels = site.view.get(Tunnels, "") or Tunnels()
    groups = (entry.group for entry in site.compiler.groups.values())
    return Switch(
        [*flows, *REFILL_FLOWS], groups, (port for each in Transport for port in tunnels.all_of(each))
    )


@pytest.mark.ci
def test_a_half_filled_switch_sends_no_packet_another_way_and_answers_none_wrongly() -> None:
    seen = Counter[str]()
    for seed in range(sized(40)):
        world, chance = random_world(seed), random.Random(seed)
        oracle = Oracle(world)
        flows = Flows(world, oracle)
        switches = {host: half_filled(flows.site(host), chance) for host in world.hosts}
        for attempt in random_tries(world, oracle, chance, 16):
            sender = flows.sender(attempt)
            site = flows.site(sender.host)
            if (attachment := site.view.get(Attachment, sender.id)) is None:
                continue
            for packet in (
                flows.packet(attempt),
                packets.request(sender.mac, attempt.source, attempt.target),
            ):
                ends = switches[sender.host].trace(packet, attachment.ofport).ends
                is_missed = [isinstance(end, Punted) and end.userdata[0] for end in ends] == [Punt.MISSED]
                seen["missed" if is_missed else "final"] += 1
                assert is_missed or ends == site.from_port(sender.id, packet).ends, f"world {seed}: {attempt}"
    assert min(seen["missed"], seen["final"]) > 100


def test_the_scaffold_fits_the_declared_pipeline() -> None:
    for flow in REFILL_FLOWS:
        check(flow)
