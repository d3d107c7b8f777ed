"""The TCP connections that unfiltered containers have open when a recording begins.

Their packets are no reliable source: an idle connection has none, and busy ones use up the sampling rate.
"""

from collections.abc import Iterator
from functools import partial

from plait.features.observe.packets import EndpointIndex
from plait.model.entities import Network, Port
from plait.model.health.observation import Cause, End, Reason, Sample, Verdict
from plait.model.security.policy import Direction
from plait.model.services import Service
from plait.model.view.records import Attachment
from plait.model.view.view import View
from plait.net.containers.listeners import SocketEnd, client_connections, server_connections
from plait.net.devices.namespaces import inside
from plait.runtime.threads import to_its_end
from plait.wire.internet import TCP_SYN


async def open_connections(view: View, endpoints: EndpointIndex, project: str) -> tuple[list[Sample], int]:
    """Return a sample like that of a SYN for each client's address and its server.

    The number is that of the containers whose sockets could not be read.
    """
    unread = 0
    samples: dict[tuple[str, End], Sample] = {}
    services = {address for service in view.all(Service) for address in service.ips}
    for port in [port for port in view.all(Port) if port.project == project and not port.groups]:
        if port.namespace is None or (network := view.get(Network, port.network)) is None:
            continue
        try:
            sockets = await to_its_end(partial(inside, port.namespace, lambda: [*_read()]))
        except OSError:
            unread += view.get(Attachment, port.id) is not None  # Otherwise the container has ended.
            continue
        for direction, own, peer in sockets:
            here, there = End(*own, port.id), End(*peer, endpoints.holder(network.vni, peer.address))
            is_server = direction is Direction.INGRESS
            # A server that is an endpoint reports the connection itself, with its own address and port.
            if own.address in port.ips and (is_server or not (there.port or peer.address in services)):
                client, server = (there, here) if is_server else (here, there)
                samples[client.address, server] = Sample(
                    verdict=Verdict.ALLOW,
                    cause=Cause(Reason.NO_GROUP, direction),
                    protocol="tcp",
                    source=client,
                    destination=server,
                    tcp_flags=TCP_SYN,
                )
    return list(samples.values()), unread


def _read() -> Iterator[tuple[Direction, SocketEnd, SocketEnd]]:
    yield from ((Direction.INGRESS, *ends) for ends in server_connections())
    yield from ((Direction.EGRESS, *ends) for ends in client_connections())
