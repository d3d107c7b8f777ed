"""Health checks of backends given by address: which host probes them, and by which flows.

If an endpoint in the service's project has the address, that endpoint's host checks it (`host_services.py`).
An address behind an external network is checked by a host that does SNAT for the service's router: the active
gateway host (OVN's gateway chassis), or, without gateway hosts, any host with a SNAT address. If several
hosts check a backend, the result from the first host by name counts.

The checker is one of the *host services*, which share a port on the switch. It sends all probes for external
backends to one placeholder address, the *alias*. Each check has a source address of its own:

    HOST            from the check's source to the alias --> the backend's address, with SNAT --> LEAVE
    ENTER_BACKEND   a reply to the check's source, after reverse SNAT --> from the alias --> the host services

The source address tells checks apart, because tenants may use equal backend addresses with different routers.
"""

from collections.abc import Iterator
from typing import NamedTuple

from plait.apps import address_backends
from plait.apps.egress import local_uplink
from plait.apps.external import is_forbidden
from plait.apps.gateway_hosts import is_active_gateway_host
from plait.apps.host_services import health_check_meter, to_services_actions
from plait.flows.actions import set_address
from plait.flows.address_numbers import packed, prefix_match
from plait.flows.alias import check_source, external_check_alias
from plait.flows.flow import Flow, Meter
from plait.flows.matches import version_of
from plait.flows.pipeline import Table
from plait.flows.punt import OUTSIDE_CHECK_METERS
from plait.flows.registers import NETWORK, ROUTER
from plait.flows.tables.admission import HostTable
from plait.flows.tables.dnat import EnterBackendTable
from plait.model.entities import Network
from plait.model.routing.routers import Router
from plait.model.services import Backend, Service
from plait.model.view.lens import Lens
from plait.model.view.view import CHECK
from plait.wire.openflow.actions import apply, ct, goto, instructions, meter, nat, set_field
from plait.wire.openflow.oxm import match

_HEALTH_CHECK_MARK = 1 << 20
"""The `ct_mark` of an SNAT connection that belongs to a health check."""


class ExternalCheckPath(NamedTuple):
    """The route and SNAT by which this host's health probes reach an external backend.

    The probes pass `router` to the network `external`, with SNAT to the address `public` in the conntrack
    `zone`. `number` is the check's id on this host, and determines the source address before SNAT.
    `is_shared` is true if other hosts can probe the backend, too, because the router's SNAT is distributed.
    """

    number: int
    router: Router
    external: Network
    public: str
    zone: int
    is_shared: bool


def external_check_path(
    lens: Lens, service: Service, backend: Backend, address: str
) -> ExternalCheckPath | None:
    """Return the route and SNAT by which this host health-checks the `address` of an external backend.

    Return None if the backend has no check, if no router on the service's network sends the address to an
    external network, or if this host does no SNAT for that router. Also return None on a confined host, whose
    results are refused, and for a forbidden target, such as the host's own SNAT address or tunnel port.
    """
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
    if lens.is_confined():  # Managers would refuse a confined host's check results.
        return None
    router = address_backends.egress_router(lens, service, address, external)
    if (
        router is None
        or router.gateway is None
        or is_forbidden(lens, external, check.protocol, address, port)
    ):
        return None
    gateway, version = router.gateway, version_of(address)
    if gateway.hosts:
        public = gateway.address(version) if is_active_gateway_host(lens, gateway, external) else None
        zone = lens.shared_zone(f"router/{router.id}")
    else:
        egress = local_uplink(lens, external.id) if gateway.snat or version == 6 else None
        public = None if egress is None else egress.exit.address(version)
        zone = lens.shared_zone(f"exit/{external.id}")
    if public is None or zone is None or _is_host_address(lens, external, address):
        return None
    return ExternalCheckPath(number, router, external, public, zone, not gateway.hosts)


def _is_host_address(lens: Lens, external: Network, address: str) -> bool:
    """Return whether `address` is this host's own SNAT address on `external`, which must not be probed."""
    exit = lens.exit(external.id)
    return exit is not None and any(assigned.address == address for assigned in exit.addresses)


def health_check_flows(lens: Lens, id: str) -> Iterator[Flow | Meter]:
    """Yield the flows and meters that carry this host's health probes to an external backend, and back.

    `id` is the backend's comma-separated IP addresses. Each service with this backend has its own check. In
    HOST, the flows match a check's source address and the alias, replace the alias with the backend's
    address, apply SNAT, and go to LEAVE. Replies are rate-limited, and return to the checker.
    """
    backends = [backend for backend in lens.backends_at(id) if backend.port is None]
    services = lens.host_services() if backends else None
    if services is None or not services.ofport:
        return
    for backend in backends:
        service = lens.service(backend.service)
        if service is None or (check := backend.check_in(service)) is None:
            continue
        for address in backend.checked_addresses(service):
            if (path := external_check_path(lens, service, backend, address)) is None:
                continue
            alias, external = external_check_alias(version_of(address)), path.external
            source = check_source(path.number, version_of(address))
            first_port, last_port = lens.snat_ports(external.id)
            snat = nat("src", first=packed(path.public), first_port=first_port, last_port=last_port)
            snat_actions = apply(
                set_address("dst", address),
                NETWORK.set(external.vni),
                ROUTER.set(path.router.vni),
                ct(
                    set_field("ct_mark", _HEALTH_CHECK_MARK),
                    snat,
                    commit=True,
                    zone=path.zone,
                    table=Table.LEAVE,
                ),
            )
            probe = {**prefix_match(source, "src"), **prefix_match(alias, "dst")}
            yield HostTable.EXTERNAL_CHECK.flow(match(**probe), snat_actions)
            reply = match(ct_mark=_HEALTH_CHECK_MARK, **prefix_match(source, "dst"))
            to_checker = apply(to_services_actions(services, alias))
            yield (reply_meter := health_check_meter(OUTSIDE_CHECK_METERS[path.number], [check]))
            yield EnterBackendTable.EXTERNAL_CHECK_REPLY.flow(
                reply, instructions(meter(reply_meter.id), to_checker, goto(Table.DELIVER))
            )
