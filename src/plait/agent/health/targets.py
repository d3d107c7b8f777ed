"""The backends whose health this host has to check, and the probe for each, derived from the view."""

from collections.abc import Iterator

import msgspec

from plait.agent.health.probing import Probe
from plait.apps.host_services import aliases
from plait.model.host_address import checked_from
from plait.model.services import Backend, HealthCheck, Service
from plait.model.view.lens import Lens
from plait.model.view.records import ResolvedEndpoint


class Checked(msgspec.Struct, frozen=True):
    """A backend of this host that is checked: at one address of each family that its service serves.

    It is healthy only if all these checks pass, because it gets clients of each family. Without `probes` it
    can't be checked now, because its port is not plugged in.
    """

    service: str
    port: str
    check: HealthCheck
    probes: tuple[Probe, ...]

    @property
    def id(self) -> str:
        """The id of the backend."""
        return f"{self.service}/{self.port}"


def checked_at(lens: Lens, port: str) -> tuple[Checked, ...]:
    """Return the checks of a port of this host, one for each service that it is a backend of; sorted."""
    if lens.port(port) is None:
        return ()
    found = (_checked(lens, backend) for backend in lens.backends_at(port))
    return tuple(each for each in found if each is not None)


def _checked(lens: Lens, backend: Backend) -> Checked | None:
    service = lens.service(backend.service)
    if service is None or service.health is None or service.checked_port is None:
        return None
    if backend.declared is not None and backend.declared.is_drained:
        # A check that failed during the container's start would count for an interval after it is healthy.
        return None
    endpoint = lens.endpoint(backend.port)
    if endpoint is None or endpoint.ofport is None or lens.host_services() is None:
        return Checked(service.id, backend.port, service.health, ())
    probes = _probes(lens, endpoint, backend, service, service.health, service.checked_port)
    return Checked(service.id, backend.port, service.health, tuple(probes))


def _probes(
    lens: Lens, endpoint: ResolvedEndpoint, backend: Backend, service: Service, check: HealthCheck, port: int
) -> Iterator[Probe]:
    known = dict(aliases(endpoint))
    network = lens.network(backend.network)
    if network is None:
        return
    families = {":" in address for address in service.ips} or {False, True}
    for is_v6 in sorted(families):
        address = next((each for each in backend.ips if (":" in each) == is_v6), None)
        if address is None or address not in known:
            continue
        yield Probe(
            check=check.check,
            alias=known[address],
            source=checked_from(address, network, lens.subnets(network.id), service),
            address=address,
            port=port,
            path=check.path,
            timeout_s=check.timeout_ms / 1000,
        )
