"""Open vSwitch takes every flow on either datapath, and prints it back as it was sent.

The switches of all tests have no feature that a Linux kernel's datapath lacks (see `OpenVSwitch.bridge`).
Where there is a kernel that has one, as in `make kernel`, that one is asked here.
"""

from collections.abc import Callable, Iterator

import pytest
from tests.net.conftest import DATAPATH
from tests.trace.scenes import cloud_scene, outside_scene
from tests.trace.scenes.outside_scene import A, B
from tests.trace.scenes.scene import C, D, world
from tests.trace.scenes.service_scene import Kept
from tests.trace.switches.real_switch import OpenVSwitch, RealSwitch

from plait.compile import Compiler, compile_all
from plait.model.routing.external import V6Egress
from plait.model.services import Check
from plait.model.view.records import Change, HostServices

from .test_gateway_hosts import router, watching
from .test_host_services import GATEWAYS, SERVICES, service, subnets
from .test_published_services import PUBLISHED, SHOP, backend
from .test_qos import RATES, with_qos


def outside() -> Compiler:
    """A way out by gateway hosts, floating addresses; endpoints and a service that are published."""
    things = (SHOP, PUBLISHED, backend(A, 0), backend(B, 1))
    published = [Change(type(each), each.id, each) for each in things]
    return compile_all(outside_scene.view_of("h1", router("h1", "h2"), *watching("h1"), *published))


def older_connections() -> Compiler:
    """A gateway host with filtered ports whose floating IPs are beside SNAT, and beside routed IPv6."""
    cloud = cloud_scene.Cloud(cloud_scene.router("web", v6=V6Egress.ROUTED), groups=(cloud_scene.OPEN.id,))
    return cloud.hosts["h1"].compiler


def checks_and_names() -> Compiler:
    view = world()
    checked = (*service("red", Check.TCP, C), *service("blue", Check.UDP, D))
    gateways = (*subnets("red", GATEWAYS), *subnets("blue", GATEWAYS))
    view.apply([*gateways, Change(HostServices, "", SERVICES), *checked])
    return compile_all(view)


WORLDS: dict[str, Callable[[], Compiler]] = {
    "outside": outside,
    "older connections": older_connections,
    "services": lambda: Kept().compiler,
    "checks and names": checks_and_names,
    "limits": lambda: with_qos(network=RATES),
}


@pytest.fixture(scope="module")
def real(ovs: OpenVSwitch) -> Iterator[RealSwitch]:
    switch = RealSwitch(ovs, "dp", datapath=DATAPATH)
    yield switch
    switch.remove()


@pytest.mark.parametrize("name", WORLDS)
async def test_no_flow_is_refused(real: RealSwitch, name: str) -> None:
    compiler = WORLDS[name]()
    await real.load(compiler)
    wanted = {key: (entry.instructions, entry.cookie) for key, entry in compiler.flows.items()}
    assert await real.flows() == wanted
