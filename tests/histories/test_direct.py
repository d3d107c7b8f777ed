"""The transport `direct` in seeded histories: hosts, networks and endpoints come, change and go."""

import random

import pytest
from msgspec.structs import replace
from tests.trace.scenes.direct_scene import CLUSTER, HOSTS, NETWORKS, PORTS, link_of

from plait.compile import Compiler, compile_all
from plait.model.entities import Endpoint, LiveHost, Network, Port
from plait.model.routing.routers import Router
from plait.model.underlay.direct import ConnectionEnds, DirectConnection
from plait.model.view.numbering import renumber
from plait.model.view.records import Change, DirectHere, Uplinks
from plait.model.view.view import DIRECT, View

STEPS = 40


def choices(view: View) -> list[Change]:
    """Return changes that remove, restore or alter a record of the view."""
    here = view.get(DirectHere, "")
    assert here is not None
    changes = [
        Change(DirectHere, "", here),
        Change(DirectHere, "", DirectHere(here.link)),
        Change(Uplinks, "", view.get(Uplinks, "")),
        Change(Router, "r", CLUSTER.routers["r"]),
        *(Change(Port, id, port) for id, port in PORTS.items() if port.host == view.host),
        *(
            Change(Endpoint, each.port, replace(each, direct_number=n))
            for each in CLUSTER.claims
            for n in (2, 99)
        ),
    ]
    for id, far in (("h2/50000", "red2"), ("h2/50002", "green2")):
        ends = ConnectionEnds(4, "tcp", "red1", 1000, far, 80)
        changes += [Change(DirectConnection, id, DirectConnection("h2", int(id[3:]), ends, 9))] * 5
    for id, network in NETWORKS.items():
        variants = (network, replace(network, is_direct=False), replace(network, mtu_bytes=1500))
        changes += [Change(Network, id, each) for each in variants]
    for name, host in HOSTS.items():
        records = (host, replace(host, direct=link_of(2)), replace(host, underlay_mtu_bytes=1400))
        changes += [Change(LiveHost, name, each) for each in records]
    return changes


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.ci
def test_incremental_equals_full(seed: int) -> None:
    chance, view = random.Random(seed), CLUSTER.view("h1")
    compiler, possible = Compiler(view), choices(view)
    compiler.update_all()
    for _ in range(STEPS):
        change = chance.choice(possible)
        dirty = view.apply([replace(change, value=None) if chance.random() < 0.1 else change])
        compiler.update(dirty | view.apply(renumber(view, dirty)))

        assert compiler.flows == compile_all(view).flows, change
        assert not compiler.failures
        numbered = {each.owner for each in view.numbers(DIRECT)}
        direct = {each.id for each in view.all(Network) if each.is_direct}
        wanted = {each.id for each in view.all(Port) if each.network in direct}
        assert numbered == (wanted if view.get(DirectHere, "") and view.get(Uplinks, "") else set())
