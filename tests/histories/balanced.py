"""Services, backends and their health in small worlds: strategies, and one of everything.

Two services may have the same address, port, backend and slot: more than is allowed, so that it collides.
"""

from hypothesis import strategies as st

from plait.model.entities import FixedAddress
from plait.model.security.policy import Protocol
from plait.model.services import Affinity, Backend, BackendHealth, Check, HealthCheck, Service, ServicePort
from plait.model.view.records import Change, Number, ViewRecord
from plait.model.view.view import SERVICE

SERVICES = ("v1", "v2")
NETWORKS = ("n1", "n2")
BACKENDS = ("p1", "p2", "p3", "p4")
ADDRESSES = (("10.0.0.200",), ("fd00::c8",), ("10.0.0.200", "fd00::c8"))
BY_ADDRESS = (("10.0.0.1",), ("10.0.1.1", "fd00::1"), ("192.0.2.7", "2001:db8:7::7"))
PORTS = (
    ServicePort(Protocol.TCP, 80, 8080),
    ServicePort(Protocol.UDP, 53, 53),
    ServicePort(Protocol.UDP, 54, 5353),
    ServicePort(Protocol.SCTP, 99, 99),
)

_services = st.sampled_from(SERVICES)
_ips = st.lists(st.sampled_from(["10.0.0.1", "10.0.0.2", "fd00::1"]), max_size=2, unique=True).map(tuple)


@st.composite
def service(draw: st.DrawFn) -> tuple[str, Service]:
    id = draw(_services)
    return id, Service(
        id=id,
        name=id,
        network=draw(st.sampled_from(NETWORKS)),
        mac=draw(st.sampled_from(["02:77:00:00:00:01", "02:77:00:00:00:02"])),
        addresses=tuple(FixedAddress("s", each) for each in draw(st.sampled_from(ADDRESSES))),
        ports=tuple(draw(st.lists(st.sampled_from(PORTS), max_size=3, unique=True))),
        affinity=draw(st.sampled_from(tuple(Affinity))),
        is_local=draw(st.booleans()),
        prefers_local=draw(st.booleans()),
        health=draw(st.sampled_from([None, HealthCheck(Check.TCP)])),
    )


@st.composite
def backend(draw: st.DrawFn) -> tuple[str, Backend]:
    slots = draw(st.lists(st.integers(0, 3), min_size=1, max_size=2, unique=True))
    port = draw(st.sampled_from((*BACKENDS, None)))
    backend = Backend(
        service=draw(_services),
        port=port,
        network=None if port is None else draw(st.sampled_from(NETWORKS)),
        ips=draw(st.sampled_from(BY_ADDRESS) if port is None else _ips),
        ports=draw(st.sampled_from((None, None, (), (ServicePort(Protocol.UDP, 53, 5300), PORTS[0])))),
        slots=tuple(slots),
        is_draining=draw(st.booleans()),
    )
    return backend.id, backend


@st.composite
def health(draw: st.DrawFn) -> tuple[str, BackendHealth]:
    health = BackendHealth(
        service=draw(_services),
        port=draw(st.sampled_from((*BACKENDS, *map(",".join, BY_ADDRESS)))),
        host="h2",
        is_alive=draw(st.booleans()),
    )
    return health.id, health


@st.composite
def number(draw: st.DrawFn) -> tuple[str, Number]:
    port = draw(st.sampled_from(PORTS))
    number = Number(SERVICE, f"{draw(_services)}/{port.protocol}/{port.number}", draw(st.integers(1, 4)))
    return number.id, number


def everything() -> list[Change]:
    """A service with two backends, one of which is dead."""
    made: list[tuple[str, ViewRecord]] = [
        (
            "v1",
            Service(
                id="v1",
                name="v1",
                network="n1",
                mac="02:77:00:00:00:01",
                addresses=(FixedAddress("s1", "10.0.0.200"), FixedAddress("s3", "fd00::c8")),
                ports=PORTS[:2],
                health=HealthCheck(Check.TCP),
            ),
        )
    ]
    backends = [
        Backend(service="v1", port="p1", network="n1", ips=("10.0.0.1", "fd00::1"), slots=(0,)),
        Backend(service="v1", port="p3", network="n1", ips=("10.0.0.3",), slots=(1, 3)),
    ]
    made += [(each.id, each) for each in backends]
    made.append(("v1/p3", BackendHealth(service="v1", port="p3", host="h2", is_alive=False)))
    for given, port in enumerate(PORTS[:2], 1):
        owner = f"v1/{port.protocol}/{port.number}"
        made.append((f"{SERVICE}/{owner}", Number(SERVICE, owner, given)))
    return [Change(type(value), id, value) for id, value in made]
