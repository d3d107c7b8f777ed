"""Frames of a subport between its parent's device, where they have a tag, and its own place in the switch.

CLASSIFY    from the parent's device, with the subport's tag --> without it, into the subport's trunk end
            out of the trunk end --> with the tag, to the parent's device

Packets that enter by the trunk end come out of the subport, and go on as from others (`flows/trunk.py`).

Flows that set `in_port` would need no patch ports, but `output:in_port` and the agent's own packets would
then need a second output path. A helper bridge would need a second set of flows.
"""

from collections.abc import Iterator

from plait.flows.flow import Flow, flow
from plait.flows.pipeline import Table
from plait.flows.trunk import TAGGED, trunk_end
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, output, pop_vlan, push_vlan, set_field
from plait.wire.openflow.oxm import match


def endpoint(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield both directions of a subport of this host, while its parent has one."""
    subport = lens.endpoint(id)
    if subport is None or subport.ofport is None:
        return
    port = lens.port(id)
    parent = None if port is None or port.parent is None else lens.endpoint(port.parent)
    if port is None or port.vlan is None or parent is None or parent.ofport is None:
        return
    tag, end = TAGGED | port.vlan, trunk_end(subport.ofport)
    from_parent = match(in_port=parent.ofport, vlan_vid=tag)
    yield flow(Table.CLASSIFY, 100, from_parent, apply(pop_vlan(), output(end)))
    tagged = apply(push_vlan(), set_field("vlan_vid", tag), output(parent.ofport))
    yield flow(Table.CLASSIFY, 100, match(in_port=end), tagged)
