"""The announcement of a port by its host, once packets can reach the port."""

from plait.model.dns_names import names_of_port
from plait.model.entities import Endpoint, Port
from plait.model.view.records import ResolvedEndpoint


def endpoint_of(
    port: Port, host: str, multicast: tuple[str, ...], endpoint: ResolvedEndpoint | None = None
) -> Endpoint:
    """Return the host's announcement of its own port, which wants these multicast groups.

    `endpoint`: the port's endpoint, which may have further addresses; None: it has only the port's.
    """
    return Endpoint(
        network=port.network,
        port=port.id,
        mac=port.mac,
        host=host,
        ips=port.ips if endpoint is None else endpoint.ips,
        sequence=port.sequence,
        multicast=multicast,
        groups=port.groups,
        names=names_of_port(port),
        learned=() if endpoint is None else endpoint.learned,
        macs=() if endpoint is None else endpoint.macs,
        direct_number=0 if endpoint is None else endpoint.direct_number,
    )
