"""In random worlds, an observation changes no packet's fate, and counts each lost packet once."""

import os
import random

import pytest
from tests.support.tiers import sized
from tests.trace.random_worlds.oracle import Oracle
from tests.trace.random_worlds.tries import Flows, random_tries
from tests.trace.random_worlds.worlds import random_world

from plait.diagnose.path import SimulatedHost
from plait.features.observe.packets import EndpointIndex
from plait.features.observe.watch import HostObservation
from plait.flows.connection import FIRST
from plait.flows.pipeline import Table
from plait.model.health.observation import Filter, Observation, Selector
from plait.model.view.records import Change, Observed
from plait.wire.openflow.oxm import decode_match

WORLDS = int(os.environ.get("PLAIT_OBSERVED_WORLDS", sized(30)))


class ObservedFlows(Flows):
    """Observation 0 selects everything; observation 1 the packets from every other port."""

    @property
    def named(self) -> tuple[str, ...]:
        return tuple(sorted(self.world.ports))[::2]

    def _site(self, host: str) -> SimulatedHost:
        view = self.stored.view(host)
        for number, filter in enumerate((Filter(), Filter(source=Selector(ports=self.named)))):
            asked = Observation(id=f"o{number}", number=number, project="default", filter=filter)
            view.apply(
                [Change(Observed, asked.id, HostObservation(asked, view, EndpointIndex(view)).record())]
            )
        return SimulatedHost(view)


@pytest.mark.ci
def test_each_lost_packet_meets_one_counter_of_its_cause_and_no_fate_changes() -> None:
    for seed in range(WORLDS):
        world = random_world(seed)
        oracle = Oracle(world)
        plain, observed = Flows(world, oracle), ObservedFlows(world, oracle)
        for attempt in random_tries(world, oracle, random.Random(seed), 16):
            sender, where = plain.sender(attempt), f"world {seed}: {attempt}"
            before, path = (each.path(sender, plain.packet(attempt), FIRST, 0) for each in (plain, observed))
            assert (path.arrivals, path.received) == (before.arrivals, before.received), where
            flows = [step.flow for leg in path.legs for step in leg.steps if step.table == Table.SAMPLE]
            matches = [decode_match(flow.match) for flow in flows if flow is not None]
            counted = [each["reg11"] for each in matches if "reg6" in each]
            assert counted.count(0) == (not path.arrivals), where
            # Another host knows the sender by its address alone.
            holders = [each for each in world.ports.values() if attempt.source in each.ips]
            if len(path.legs) == 1 or holders == [sender]:
                assert counted.count(1) == (not path.arrivals and sender.id in observed.named), where
