"""Health checks of backends by address, and what they may reach. The world is `outside_scene`'s."""

import pytest
from msgspec.structs import replace
from tests.trace.scenes.outside_scene import EXITS, NETWORKS, UPLINK, A, Hosts, view_of
from tests.trace.scenes.scene import known

from plait.agent.health.probing import HealthProbe, checked_at
from plait.flows.alias import FIRST_CHECK_PORT
from plait.flows.trace import Delivered
from plait.model.entities import DEFAULT_PROJECT, Port
from plait.model.routing.host_uplink import PHYSICAL
from plait.model.security.policy import Direction, Group, Protocol, Rule
from plait.model.services import Backend, BackendCheck, Check, HealthCheck
from plait.model.view.lens import Lens
from plait.model.view.records import Change, HostServices, Uplinks

from .test_backends import SHOP, at, both, changes
from .test_host_services import SERVICES
from .test_outside import tcp
from .test_published_services import backend

OPEN, CLOSED = 8080, 22


def world(*things, project: str = DEFAULT_PROJECT) -> tuple[Change, ...]:
    """Return a host whose endpoint `A` belongs to `project`, and admits only the port `OPEN`."""
    port = known(A)[0].value
    assert isinstance(port, Port)
    group = Group(id="g", name="g", project=project)
    rule = Rule(
        id="r", name="r", group="g", direction=Direction.INGRESS, protocol=Protocol.TCP, ports=(OPEN, OPEN)
    )
    filtered = replace(port, project=project, groups=("g",))
    return Change(HostServices, "", SERVICES), *changes(group, rule, filtered, *things)


def checked(port: int, *ips: str, check: Check = Check.TCP) -> Backend:
    return replace(at(*ips, slot=1), health=BackendCheck(check, port=port))


def probes(there: tuple[Change, ...], of_backend: Backend) -> list[HealthProbe]:
    found = checked_at(Lens(view_of("h1", *there)), of_backend.at)
    return [probe for each in found for probe in each.probes]


def arrives(there: tuple[Change, ...], of_backend: Backend, version: int) -> bool:
    probe = probes(there, of_backend)[version == 6]
    sent = tcp(probe.source, FIRST_CHECK_PORT, probe.alias, probe.port)
    return isinstance(Hosts({"h1": there}).sent("h1", SERVICES.ofport, sent)[1], Delivered)


@both
@pytest.mark.parametrize("port", [OPEN, CLOSED])
def test_an_address_is_checked_through_its_security_groups(version: int, port: int) -> None:
    address = checked(port, A.ip, A.ip6)
    assert arrives(world(address), address, version) is (port == OPEN)


@both
def test_the_check_of_a_port_opens_no_other_port_to_the_check_of_its_address(version: int) -> None:
    address, port = checked(CLOSED, A.ip, A.ip6), backend(A, 0)
    there = world(replace(SHOP, health=HealthCheck(Check.TCP, port=81)), port, address)
    assert (arrives(there, port, version), arrives(there, address, version)) == (True, False)


@both
def test_the_check_of_an_address_does_not_close_the_check_of_its_port(version: int) -> None:
    port = backend(A, 0)
    service = replace(SHOP, health=HealthCheck(Check.TCP, port=CLOSED))
    assert arrives(world(service, port, checked(CLOSED, A.ip, A.ip6)), port, version)


def test_the_address_of_another_projects_endpoint_is_not_checked() -> None:
    address = checked(OPEN, A.ip, A.ip6)
    assert probes(world(address, project="blue"), address) == []


@pytest.mark.parametrize(
    ("target", "port", "is_checked"),
    [
        ("192.0.2.7", 53, True),
        ("192.0.2.7", 4789, False),
        ("198.19.64.9", 53, False),
        (EXITS["h1"][0], 53, False),
    ],
)
def test_the_guards_of_the_host_uplink_hold_for_checks(target: str, port: int, is_checked: bool) -> None:
    address = checked(port, target, check=Check.UDP)
    uplink = Change(Uplinks, "", Uplinks(((PHYSICAL, UPLINK),)))
    there = (*world(address, replace(NETWORKS[0], physical=PHYSICAL)), uplink)
    assert bool(probes(there, address)) is is_checked
