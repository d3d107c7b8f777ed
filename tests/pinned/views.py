"""Views of hosts that together make every app produce flows, and have every record of the state cache."""

from collections.abc import Iterator
from functools import partial

from msgspec.structs import replace
from tests.histories.worlds import ME, full_world
from tests.pinned.world import HOSTS, World
from tests.trace import test_backends, test_border, test_confined, test_floating_relay
from tests.trace.random_worlds.worlds import random_world
from tests.trace.scenes import direct_scene, outside_scene
from tests.trace.test_gateway_hosts import router, watching
from tests.trace.test_gateway_routes import routing

from plait.apps.taps import DROP_CAUSES
from plait.features.domains.view import DomainAddress
from plait.features.forward.view import ForwardedPort
from plait.features.metadata.model import Metadata
from plait.features.plugins.view import Plugin, Plugins
from plait.flows.alias import SERVICES_MAC, SERVICES_OFPORT
from plait.intent.lookup.reading import read_of_host
from plait.model.cluster.grants import Confinement
from plait.model.entities import DEVICE_LINK_PREFIX, OtherNames, Port, Subnet
from plait.model.health.observation import Observation
from plait.model.networks.lookups import LookupKind, OnDemandNetwork, Question
from plait.model.networks.segments import DirectLink, DirectRange
from plait.model.security.policy import Direction, Rule
from plait.model.services import Check, HealthCheck
from plait.model.underlay.direct import ConnectionEnds, DirectConnection
from plait.model.view.numbering import renumber
from plait.model.view.records import (
    Arrival,
    Change,
    EarlierAddresses,
    HostServices,
    LearnedAddresses,
    Neighbour,
    Observed,
    OwnMeter,
    RemotePrefix,
    RemoteRouter,
    SparedPorts,
    Throttle,
    TunnelSenders,
    WithheldAddress,
)
from plait.model.view.view import View

SEEDS = (1, 2, 3)


def views(world: World) -> Iterator[tuple[str, View]]:
    """Yield each view with its name."""
    stored = {host: world.in_store(partial(read_of_host, host=host)) for host in HOSTS}
    for host in HOSTS:
        yield f"the world's {host}", stored[host].view(host)
    view = stored["h1"].view("h1")
    yield "the world's h1, with what its agent has learned", _changed(view, _learned(view))
    view = stored["h1"].view("h1")
    opened = (replace(each, has_unknown_addresses=True, security=False) for each in view.all(Port))
    yield "unknown addresses", _changed(view, [Change(Port, each.id, each) for each in opened])
    view = stored["h1"].view("h1")
    wired = next(each for each in view.all(Port) if each.name == "wired")
    yield (
        "bare metal",
        _changed(view, [Change(Port, wired.id, replace(wired, is_bare_metal=True, device=None))]),
    )
    expected = [Change(Port, wired.id, None), Change(Arrival, wired.id, Arrival(wired))]
    yield "a machine arrives", _changed(stored["h1"].view("h1"), expected)
    yield "everything collides", _changed(View(ME), full_world())
    yield "outside", outside_scene.view_of("h1")
    yield "a confined host", outside_scene.view_of("h1", Change(Confinement, "h2", test_confined.H2))
    yield "outside, without SNAT", outside_scene.view_of("h1", routing("h1"))
    cloud = router("h2"), test_floating_relay.host("h1", "silent"), test_floating_relay.host("h2", "works")
    yield "a network node", outside_scene.view_of("h2", *cloud, *watching("h2"))
    view = outside_scene.view_of("h1", *cloud, *watching("h1"))
    guest = [
        Change(Port, "a", replace(view.get(Port, "a"), tenant="t")),
        Change(Subnet, "web4", replace(view.get(Subnet, "web4"), dns=outside_scene.CLIENT)),
        Change(HostServices, "", HostServices(SERVICES_OFPORT, SERVICES_MAC)),
    ]
    yield "a compute host", _changed(view, guest)
    checked = (
        replace(test_backends.SHOP, health=HealthCheck(Check.TCP)),
        test_backends.at(*test_backends.MACHINE),
    )
    there = (
        *test_backends.changes(*checked),
        Change(HostServices, "", HostServices(SERVICES_OFPORT, SERVICES_MAC)),
    )
    yield "outside, with a checked address", outside_scene.view_of("h1", *there)
    numbered = DirectConnection("h3", 50001, ConnectionEnds(4, "udp", "blue1", 53, "red3", 7), 7)
    single = DirectLink(
        direct_scene.PHYSICAL, "02:dd:00:00:00:03", (DirectRange("172.17.0.3/32", "172.17.0.254"),)
    )
    direct = direct_scene.with_host("h3", direct=single).view("h1")
    yield "direct", _changed(direct, [Change(DirectConnection, numbered.id, numbered)])
    yield "the border", test_border.view_with(*test_border.ALL)
    closed = *test_border.ALL, *test_border.PHYSICAL, *test_border.OTHER_FABRIC
    yield "the border beside another fabric's host", test_border.view_with(*closed)
    for seed in SEEDS:
        drawn = random_world(seed)
        yield f"random world {seed}", drawn.stored().view(min(drawn.hosts))


def _learned(view: View) -> list[Change]:
    ports = {port.name: port for port in view.all(Port) if port.project == "default"}
    web, outside = ports["web-1"], ports["wired"].network
    router = min(view.members("interfaces of network", web.network)).partition("/")[0]
    with_ids = (
        Neighbour(outside, "203.0.113.1", "02:00:00:00:00:fe"),
        WithheldAddress(outside, "203.0.113.191", "02:00:00:00:00:99"),
        RemotePrefix(router, "10.77.0.0/16", (RemoteRouter("192.0.2.77", "02:50:00:00:00:77"),)),
        Question(web.network, LookupKind.ADDRESS, "10.1.0.200"),
        Rule(id="by-name", name="api", group=web.groups[0], direction=Direction.EGRESS, domain="a.example"),
        DomainAddress(web.groups[0], "a.example", "198.51.100.7", 1),
    )
    return [
        *(Change(type(each), each.id, each) for each in with_ids),
        Change(Port, web.id, replace(web, other_names=OtherNames.REFUSE, device=f"{DEVICE_LINK_PREFIX}0a")),
        Change(Metadata, web.id, Metadata(port=web.id, user_data=b"#cloud-config")),
        Change(ForwardedPort, f"{web.id}/5432", ForwardedPort(web.id, 5432)),
        Change(TunnelSenders, "", TunnelSenders(4)),
        Change(EarlierAddresses, "", EarlierAddresses()),
        Change(SparedPorts, "", SparedPorts()),
        Change(Plugins, "", Plugins((Plugin("missing", None),))),
        Change(OnDemandNetwork, web.network, OnDemandNetwork(web.network)),
        Change(LearnedAddresses, web.id, LearnedAddresses(web.id, (("fd00:1::77", web.mac),))),
        Change(Throttle, web.id, Throttle(web.id, True, (OwnMeter(1, 5000, 10, 20),))),
        Change(Observed, "o", Observed(Observation(id="o", number=1, project="default"), DROP_CAUSES)),
    ]


def _changed(view: View, changes: list[Change]) -> View:
    view.apply(renumber(view, view.apply(changes)))
    return view
