"""Outside names beside a relay of 0.5.0, which can't ask its host's DNS servers.

A container that reaches them by itself is refused, so that Docker asks them next. Other endpoints keep the
controller's servers until the relay is upgraded, because they would have none.
"""

from plait.model.engines.container_dns import ContainerDns
from plait.model.entities import Port
from plait.model.view.view import View


def asks_next_server(view: View, port_id: str) -> bool:
    """Whether a port's container has the servers of daemon.json, and no group that may block them."""
    port = view.get(Port, port_id)
    if port is None or port.groups:
        return False
    return any(
        joined.network == port.network and not set(port.ips).isdisjoint(joined.ips)
        for container in view.all(ContainerDns)
        if container.upstream is None
        for joined in container.networks
    )
