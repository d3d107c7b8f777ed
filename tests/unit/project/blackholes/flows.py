"""The app that drops the packets."""

from collections.abc import Iterator

from plait.features.blackholes.priorities import InPortSecurity
from plait.features.blackholes.records import OF_NETWORK

from plait.flows.address_numbers import prefix_match
from plait.flows.flow import Flow
from plait.model.view.lens import Lens
from plait.wire.openflow.oxm import match


def endpoint(lens: Lens, id: str) -> Iterator[Flow]:
    endpoint = lens.endpoint(id)
    if endpoint is not None and endpoint.ofport is not None:
        for each in lens.members(OF_NETWORK, endpoint.network).values():
            sent = match(in_port=endpoint.ofport, **prefix_match(each.address, "dst"))
            yield InPortSecurity.BLOCKED.flow(sent, b"")
