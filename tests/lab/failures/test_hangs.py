"""The helpers of one host hang, all at once. `names`, `https` and `mesh` have further kinds."""

import signal
from collections.abc import Iterator
from functools import partial

import pytest
from tests.lab.conftest import lab_name
from tests.lab.devices.laptop import Laptop, plait
from tests.lab.host_uplink.servers import ask, serving
from tests.lab.mesh.devices import way_of
from tests.support.hangs import asleep, assert_replaced, crowded, stopped

from plait.lab.lab import Lab
from plait.lab.rack import MACHINE, start_rack
from plait.lab.waiting import wait_until
from plait.net.devices import wireguard
from plait.net.processes.process_id import ProcessId
from plait.net.processes.watchdog import ASKS_EVERY_S
from plait.runtime.hangs import HANGS_AFTER_S

pytestmark = pytest.mark.slow


class Scene:
    """h1 has a resolver, a published port, a border, a mesh and a device. `traffic` needs each of them."""

    def __init__(self, lab: Lab) -> None:
        self.lab, self.host = lab, lab.host("h1")
        for name in ("h1", "h2"):
            lab.host(name).start_agent()
        rack = start_rack(lab)
        lab.wait_ready("h1", "h2")
        plait(lab, f"bgp add {rack.host.address} --as 65000")
        plait(lab, "network create web --vni 100 --subnet 10.1.0.0/24")
        plait(lab, "network share web --target 65000:100")
        lab.network("back", "10.0.0.0/24")
        shared = lab.endpoint("shared", network="web", host="h1")
        self.www, db = (
            lab.endpoint(name, network="back", host=at) for name, at in (("www", "h1"), ("db", "h2"))
        )
        self.www.exec("ip", "route", "replace", "default", "via", "10.0.0.1")
        for line in ("create edge", "interface add edge --network back", "set-gateway edge host"):
            plait(lab, f"router {line}")
        plait(lab, "publish www 8080:80 --host h1")
        laptop = Laptop(lab).up(plait(lab, "device add ana --network back --host h1").stdout)
        query = "dig @10.0.0.1 +short +tries=1 +time=1 www || true"
        self.traffic = (
            lambda: self.www.v4 in self.www.exec("sh", "-c", query),
            partial(ask, self.host.namespace, "::1", 8080, patience_s=1),
            partial(shared.reaches, lab.find_endpoint(MACHINE).v4),
            partial(self.www.reaches, db.v4),
            partial(ask, laptop.namespace, self.www.v4, 80, patience_s=1),
        )

    def helpers(self) -> dict[str, ProcessId]:
        """Return the helpers by their names, once all work."""
        for number, passes in enumerate(self.traffic):
            wait_until(passes, f"traffic {number} passes", timeout_s=90)
        journal, digest = self.lab.journal, way_of(self.lab, self.host).digest
        (resolver,), (relay,), (gobgp,) = (
            journal.resolvers("h1"),
            journal.relays("h1"),
            journal.speakers("h1"),
        )
        tunnels = {each.name: each.find() for each in wireguard.helpers(f"wg-{digest}", f"wgd-{digest}")}
        assert len(tunnels) == (0 if wireguard.is_kernels() else 2)
        return {"the resolver": resolver, "the relay of published ports": relay, "GoBGP": gobgp, **tunnels}


@pytest.fixture(scope="module")
def scene() -> Iterator[Scene]:
    with Lab.up(lab_name(), hosts=4, provider=True, cluster=True, rack=True) as lab:
        scene = Scene(lab)
        with serving(scene.www.namespace, "www", 80):
            yield scene


def test_helpers_in_a_deadlock_are_replaced(scene: Scene) -> None:
    with asleep((helpers := scene.helpers()).values()):
        assert_replaced(scene.lab, scene.host, helpers, *scene.traffic)


def test_an_agent_replaces_the_stopped_helpers_of_its_predecessor(scene: Scene) -> None:
    with stopped((helpers := scene.helpers()).values()):
        scene.host.kill_agent(signal.SIGKILL)
        scene.host.start_agent()
        assert_replaced(scene.lab, scene.host, helpers, *scene.traffic)


def assert_all_outlive(helpers: dict[str, ProcessId], time_s: float) -> None:
    assert not helpers["the resolver"].wait_gone(time_s)
    assert [name for name, each in helpers.items() if not each.alive] == []


def test_no_helper_is_replaced_under_a_load_of_20(scene: Scene) -> None:
    with crowded((helpers := scene.helpers()).values()):
        assert_all_outlive(helpers, 2 * (ASKS_EVERY_S + HANGS_AFTER_S))
    assert scene.helpers() == helpers


def test_no_helper_is_replaced_after_a_pause_of_the_machine(scene: Scene) -> None:
    """The agent pauses while it waits for answers, and continues first."""
    with stopped((helpers := scene.helpers()).values()):
        assert_all_outlive(helpers, ASKS_EVERY_S + 2)
        with stopped([scene.host.agent.id]):
            assert_all_outlive(helpers, 1.5 * HANGS_AFTER_S)
        assert_all_outlive(helpers, 2)
    assert scene.helpers() == helpers
