"""Health checks of backends by address: the host that checks one, and the path of checks to the outside.

An endpoint's own host checks its addresses, for services of its project (`host_services.py`). An address
behind an external network is checked by a host that translates for the service's router: its active gateway
host, or else any host with a SNAT address, of which the first by name prevails.

    HOST            from the check's number, to one fixed alias --> to the address, with SNAT --> LEAVE
    ENTER_BACKEND   to the check's number, by the SNAT connection --> from the alias --> the host's services

The source address tells checks apart, because tenants may use equal addresses with different routers.
"""

from collections.abc import Iterator
from typing import NamedTuple

from plait.apps import address_backends
from plait.apps.egress import outside
from plait.apps.external import is_guarded
from plait.apps.gateway_hosts import is_active_gateway_host
from plait.apps.host_services import meter_of_checks, to_services
from plait.flows.actions import set_address
from plait.flows.address_numbers import packed, prefix_match
from plait.flows.alias import check_source, outside_alias
from plait.flows.flow import Flow, Meter
from plait.flows.matches import version_of
from plait.flows.pipeline import Table
from plait.flows.punt import OUTSIDE_CHECK_METERS
from plait.flows.registers import NETWORK, ROUTER
from plait.flows.tables.admission import HostTable
from plait.flows.tables.dnat import EnterBackendTable
from plait.model.entities import Network
from plait.model.routers import Router
from plait.model.services import Backend, Service
from plait.model.view.lens import Lens
from plait.model.view.view import CHECK
from plait.wire.openflow.actions import apply, ct, goto, instructions, meter, nat, set_field
from plait.wire.openflow.oxm import match

_OF_CHECK = 1 << 20
"""In the mark of an SNAT connection: it is a health check."""


class OutsidePath(NamedTuple):
    """Checks with a `number` leave `external` by `router` with the SNAT address `public`.

    `is_shared`: other hosts have such a path, too.
    """

    number: int
    router: Router
    external: Network
    public: str
    zone: int
    is_shared: bool


def path_to(lens: Lens, service: Service, backend: Backend, address: str) -> OutsidePath | None:
    """Return the path of this host's checks to an address outside; None if it has none."""
    check, port, number = (
        backend.check_in(service),
        backend.checked_port(service),
        lens.number(CHECK, backend.id),
    )
    router = None if number is None else address_backends.router_for(lens, service, address)
    gateway = None if router is None else router.gateway
    external = None if gateway is None else lens.network(gateway.network)
    if check is None or port is None or number is None or gateway is None or external is None:
        return None
    if lens.is_confined():  # Managers would refuse its verdict.
        return None
    router = address_backends.leaves_by(lens, service, address, external)
    if router is None or router.gateway is None or is_guarded(lens, external, check.protocol, address, port):
        return None
    gateway, version = router.gateway, version_of(address)
    if gateway.hosts:
        public = gateway.address(version) if is_active_gateway_host(lens, gateway, external) else None
        zone = lens.shared_zone(f"router/{router.id}")
    else:
        here = outside(lens, external.id) if gateway.snat or version == 6 else None
        public = None if here is None else here.exit.address(version)
        zone = lens.shared_zone(f"exit/{external.id}")
    if public is None or zone is None or _is_of_host(lens, external, address):
        return None
    return OutsidePath(number, router, external, public, zone, not gateway.hosts)


def _is_of_host(lens: Lens, external: Network, address: str) -> bool:
    """Whether the address is this host's on the external network, where the host uplink's guards drop."""
    exit = lens.exit(external.id)
    return exit is not None and any(each.address == address for each in exit.addresses)


def health_check_flows(lens: Lens, id: str) -> Iterator[Flow | Meter]:
    """Yield the flows of this host's checks of the backends at some addresses."""
    backends = [each for each in lens.backends_at(id) if each.port is None]
    services = lens.host_services() if backends else None
    if services is None or not services.ofport:
        return
    for backend in backends:
        service = lens.service(backend.service)
        if service is None or (check := backend.check_in(service)) is None:
            continue
        for address in backend.checked_addresses(service):
            if (path := path_to(lens, service, backend, address)) is None:
                continue
            alias, external = outside_alias(version_of(address)), path.external
            source = check_source(path.number, version_of(address))
            first_port, last_port = lens.snat_ports(external.id)
            snat = nat("src", first=packed(path.public), first_port=first_port, last_port=last_port)
            out = apply(
                set_address("dst", address),
                NETWORK.set(external.vni),
                ROUTER.set(path.router.vni),
                ct(set_field("ct_mark", _OF_CHECK), snat, commit=True, zone=path.zone, table=Table.LEAVE),
            )
            sent = {**prefix_match(source, "src"), **prefix_match(alias, "dst")}
            yield HostTable.EXTERNAL_CHECK.flow(match(**sent), out)
            answer = match(ct_mark=_OF_CHECK, **prefix_match(source, "dst"))
            back = apply(to_services(services, alias))
            yield (own := meter_of_checks(OUTSIDE_CHECK_METERS[path.number], [check]))
            yield EnterBackendTable.EXTERNAL_CHECK_REPLY.flow(
                answer, instructions(meter(own.id), back, goto(Table.DELIVER))
            )
