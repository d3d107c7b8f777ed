"""A service as one host sees it, in the world of `routed_scene`: what service traces are made in.

shop    10.1.0.200 and fd00:1::c8 in web; 80/tcp leads to 8080, 53/udp to 5353, 443/tcp to 8443
        backends a2 (web, on h2), b2 (db, on h2), b (db, here), one slot each
clients a (web), f (far, which is joined with web and db), and b, which is a backend itself
"""

from collections.abc import Iterable

import msgspec

from plait.compile import Compiler
from plait.model.entities import FixedAddress, LiveHost, Port, Subnet
from plait.model.security.policy import Protocol
from plait.model.services import Backend, BackendHealth, Check, HealthCheck, Service, ServicePort
from plait.model.view.numbering import renumber
from plait.model.view.records import Change
from plait.model.view.view import View

from .routed_scene import A2, B2, B, Routed, interfaces, world

ADDRESS = {4: "10.1.0.200", 6: "fd00:1::c8"}
MAC = "02:77:00:00:00:01"
SHOP = Service(
    id="shop",
    name="shop",
    network="web",
    mac=MAC,
    addresses=(FixedAddress("web4", ADDRESS[4]), FixedAddress("web6", ADDRESS[6])),
    ports=(
        ServicePort(Protocol.TCP, 80, 8080),
        ServicePort(Protocol.UDP, 53, 5353),
        ServicePort(Protocol.TCP, 443, 8443),
    ),
    health=HealthCheck(Check.TCP),
)


def backend(endpoint: Routed, *slots: int, service: str = "shop") -> Backend:
    return Backend(
        service=service,
        port=endpoint.name,
        network=endpoint.network,
        ips=(endpoint.ip, endpoint.ip6),
        slots=slots,
    )


BACKENDS = (backend(A2, 0), backend(B2, 1), backend(B, 2))


def draining(of: Backend) -> Backend:
    return msgspec.structs.replace(of, is_draining=True)


def put(*things: Service | Backend | BackendHealth) -> list[Change]:
    return [Change(type(each), each.id, each) for each in things]


def health(of: Backend, *, is_alive: bool) -> BackendHealth:
    return BackendHealth(service=of.service, port=of.port, host="h2", is_alive=is_alive)


def subnets() -> list[Change]:
    """Those that routers are on."""
    made = [
        Subnet(id=each.subnet, name=each.subnet, network=each.network, prefix=each.prefix)
        for each in interfaces()
    ]
    return [Change(Subnet, each.id, each) for each in made]


def in_kernel(view: View) -> list[Change]:
    """Return the changes that give a host the kernel's datapath, and make its ports those of containers."""
    here = msgspec.structs.replace(view.get(LiveHost, view.host), datapath="system")
    ports = (msgspec.structs.replace(port, device=port.name) for port in view.all(Port))
    return [Change(LiveHost, here.name, here), *(Change(Port, port.id, port) for port in ports)]


class Kept:
    """A view and a compiler that hear of changes as an agent's do."""

    def __init__(self, *more: Change, backends: Iterable[Backend] = BACKENDS) -> None:
        self.view: View = world()
        self.compiler = Compiler(self.view)
        self.compiler.update_all()
        self.hear(*subnets(), *put(SHOP, *backends), *more)

    def hear(self, *changes: Change) -> set[bytes]:
        """The keys of the flows that changed."""
        dirty = self.view.apply(changes)
        dirty |= self.view.apply(renumber(self.view, dirty))
        return self.compiler.update(dirty).flows
