"""Answers of a service's backend: a client of this host gets them from the service's address.

RESTORE    from a backend's address and port   --> the client's connections (TCP: by `refusals.py`)
           any fragment from the address       --> the same: a tracker has to see all of them

Packets that belong to no translated connection stay as they are, so the flows need not check the sender.
Backends that take no new connections keep their flows.
"""

from collections.abc import Iterator

from plait.apps.service_rules import RESTORED
from plait.flows.address_numbers import prefix_match
from plait.flows.flow import Flow, flow
from plait.flows.matches import FRAGMENT
from plait.flows.pipeline import Table
from plait.model.policy import Protocol
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import goto
from plait.wire.openflow.oxm import match


def port(lens: Lens, id: str) -> Iterator[Flow]:
    """All of one endpoint, whichever services it is a backend of."""
    ports_of: dict[str, set[tuple[Protocol, int]]] = {}
    for backend in lens.backends_at(id):
        service = lens.service(backend.service)
        if service is None:
            continue
        versions = {":" in address for address in service.ips}
        for address in (each for each in backend.ips if (":" in each) in versions):
            ports_of.setdefault(address, set()).update((each.protocol, each.target) for each in service.ports)
    for address, ports in ports_of.items():
        source = prefix_match(address, "src")
        for protocol, target in ports:
            number = {"ip_proto": protocol.number, f"{protocol}_src": target}
            onward = goto(Table.HANDSHAKE) if protocol is Protocol.TCP else RESTORED
            yield flow(Table.RESTORE, 100, match(**source, **number), onward)
        yield flow(Table.RESTORE, 110, match(**source, **FRAGMENT), RESTORED)
