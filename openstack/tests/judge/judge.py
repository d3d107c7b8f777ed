"""Both clouds, and the comparison of their packets."""

import os
import time
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from typing import NamedTuple, TypeVar
from unittest.mock import patch

from plait.lab.host import OUTSIDE_BRIDGE
from plait.lab.outside import BRIDGE
from plait.lab.waiting import wait_until
from tests.cloud import checker
from tests.cloud import cloud as clouds
from tests.cloud.api_server import WORKERS
from tests.cloud.cloud import Cloud
from tests.judge.backends import Backend, OvnBackend, PlaitBackend
from tests.judge.differences import explanation
from tests.judge.layout import VLANS, WIRE, Layout, Probe, address, with_length
from tests.judge.probes import Outcome, Prober
from tests.judge.side import Side
from tests.support.outside import outside_router

T = TypeVar("T")

PATIENCE_S = 6
"""How long a difference must last. Only a failing test waits that long."""


class PeerFailed(AssertionError):
    """OVN has failed a step or a control, so the test shows nothing about Plait."""

    def __init__(self, what: object) -> None:
        super().__init__(f"the peer failed, so Plait is not judged: OVN: {what}")


class Verdict(NamedTuple):
    """The outcomes of all probes on both sides, and the documented reason of each difference that has one."""

    ovn: dict[Probe, Outcome]
    plait: dict[Probe, Outcome]
    explained: dict[Probe, str]

    @property
    def unexplained(self) -> list[Probe]:
        return [
            each for each in self.ovn if self.ovn[each] != self.plait[each] and each not in self.explained
        ]

    def __str__(self) -> str:
        return "\n".join(
            f"{each}: OVN {self.ovn[each]}; Plait {self.plait[each]}" for each in self.unexplained
        )


class Judge(NamedTuple):
    ovn: Side
    plait: Side

    def on_both(self, work: Callable[[Side], T]) -> list[T]:
        """Return the results of `work` on OVN and on Plait. Raises PeerFailed if it fails on OVN."""
        with ThreadPoolExecutor() as pool:
            on_ovn, on_plait = (pool.submit(work, side) for side in self)
        if (error := on_ovn.exception()) is not None:
            raise PeerFailed(repr(error)) from error
        return [on_ovn.result(), on_plait.result()]

    def send(self, probes: Collection[Probe]) -> Verdict:
        """Send probes on both sides."""

        def send(side: Side) -> dict[Probe, Outcome]:
            with side.prober() as prober:
                return _send(side, prober, probes)

        return Verdict(*self.on_both(send), {})

    def compare(self, layout: Layout) -> Verdict:
        """Bring both clouds to a layout, and send its probes."""
        self.on_both(lambda side: side.change_to(layout))
        with self.ovn.prober() as on_ovn, self.plait.prober() as on_plait:
            probers = {self.ovn: on_ovn, self.plait: on_plait}

            def send(probes: Collection[Probe]) -> list[dict[Probe, Outcome]]:
                return self.on_both(lambda side: _send(side, probers[side], probes))

            verdict = Verdict(*send(layout.probes), {})
            deadline = time.monotonic() + PATIENCE_S
            while True:
                verdict.explained.clear()
                for probe in verdict.unexplained:
                    if reason := explanation(layout, probe, verdict.ovn[probe], verdict.plait[probe]):
                        verdict.explained[probe] = reason
                if not verdict.unexplained or time.monotonic() > deadline:
                    return verdict
                ovn, plait = send(verdict.unexplained)
                verdict.ovn.update(ovn)
                verdict.plait.update(plait)


def _send(side: Side, prober: Prober, probes: Collection[Probe]) -> dict[Probe, Outcome]:
    """Repeat the unanswered probes while that helps: a router may drop a packet while it resolves a MAC."""
    side.announce()
    outcomes = prober.send(probes)
    while failed := [probe for probe, outcome in outcomes.items() if not outcome.is_answered]:
        again = prober.send(failed)
        outcomes |= {probe: max(outcome, outcomes[probe]) for probe, outcome in again.items()}
        if not any(each.is_answered for each in again.values()):
            break
    return outcomes


@contextmanager
def running() -> Iterator[Judge]:
    """Yield both clouds, empty."""
    with patch.dict(os.environ, {WORKERS: "1"}), ExitStack() as of_ovn, ExitStack() as of_plait:
        with ThreadPoolExecutor() as pool:
            starting = pool.submit(_on_ovn, of_ovn), pool.submit(_on_plait, of_plait)
        yield Judge(*(each.result() for each in starting))


def _on_ovn(stack: ExitStack) -> Side:
    cloud, ovn = stack.enter_context(clouds.running_on_ovn(f"ovn{os.getpid()}", hosts=3))
    # OVN routes a VLAN at the gateway host alone. It gets switches that flood, so that no packet is lost
    # because a switch has learned the router's MAC at another host.
    cloud.lab.outside.run("ip", "link", "set", BRIDGE, "type", "bridge", "ageing_time", "0")
    for host in cloud.lab.hosts.values():
        host.switch.vsctl("set", "bridge", OUTSIDE_BRIDGE, f"flood_vlans={[*VLANS.values()]}")

    def settle() -> None:
        ovn.nbctl("--wait=hv", "--timeout=60", "sync")

    return _side(stack, cloud, OvnBackend(cloud, ovn), settle)


def _on_plait(stack: ExitStack) -> Side:
    cloud = stack.enter_context(clouds.running(f"plait{os.getpid()}", hosts=3))
    check = stack.enter_context(checker.running(cloud.neutron.config))

    def settle() -> None:
        found: list[object] = []

        def is_settled() -> bool:
            found[:] = check.differences() or cloud.lab.differences().items()
            return not found

        try:
            wait_until(is_settled, "`sync --check` is empty, and the hosts have all flows", timeout_s=30)
        finally:
            print(*found, sep="", end="")

    return _side(stack, cloud, PlaitBackend(cloud), settle)


def _side(stack: ExitStack, cloud: Cloud, backend: Backend, settle: Callable[[], None]) -> Side:
    places = {
        tag: [with_length(address(number, 254, each)) for each in (4, 6)] for number, tag in VLANS.items()
    }
    return Side(cloud, backend, settle, stack.enter_context(outside_router(cloud.lab.outside, WIRE, places)))
