"""The order in which the agent refills an empty switch: the flows that packets are waiting for come first.

On a large host, nine in ten flows only forward to endpoints of other hosts, and few of them are in use. So
these flows are postponed. Meanwhile temporary flows (`REFILL_FLOWS`, the scaffold) send the packets that miss
a postponed flow to the agent, which installs that flow next.

    add the temporary flows --> add all flows that are not postponed
        --> add the postponed flows, missed ones first --> delete the temporary flows

Rule 1: during the refill, a packet takes its final path or is dropped. No postponed flow denies traffic, and
the temporary flows override the flows that would treat an endpoint as unknown.
Rule 2: the temporary flows are not in the desired state, so they are deleted like any stale flow: after all
desired flows have been added.

Flow counters could also identify the flows in use, but would have to be polled all the time. New ports, and
ARP for the host services or for a physical network, work only once the last flow is installed.
"""

from plait.apps.assignment import DISCOVERY_BYTES
from plait.apps.catalogue import ENDPOINT_FORWARDING
from plait.compile import app_of
from plait.flows.matches import ARP_REQUEST, SOLICITATION
from plait.flows.pipeline import Table
from plait.flows.punt import Punt, packets_per_s, punt
from plait.flows.registers import FROM_TUNNEL
from plait.flows.tables.local_replies import ResolveTable
from plait.flows.tables.routing import NeighbourTable
from plait.flows.tables.switching import L2Table
from plait.model.view.records import Attachment
from plait.model.view.view import View
from plait.reconcile.switch import CanWait
from plait.wire.openflow.actions import apply
from plait.wire.openflow.oxm import match

REFILL_METER = packets_per_s(Punt.MISSED, 2000, burst=500)
"""The meter for the packets that miss a postponed flow, and go to the agent.

If it drops a packet, the packet's flows are still installed, only not early.
"""

_REPORT_MISS = apply(punt(Punt.MISSED, DISCOVERY_BYTES, meter=REFILL_METER))

REFILL_FLOWS = (
    ResolveTable.REFILL.flow(match(**ARP_REQUEST), _REPORT_MISS),
    ResolveTable.REFILL.flow(match(**SOLICITATION), _REPORT_MISS),
    NeighbourTable.REFILL.flow(match(), _REPORT_MISS),
    L2Table.REFILL.flow(match(**FROM_TUNNEL.is_(0)), _REPORT_MISS),
)
"""The temporary flows of a refill, which send packets that miss in RESOLVE, NEIGHBOUR or L2 to the agent.

The flow in L2 is below the flows of physical networks, whose endpoints on other hosts have no flows.
"""

_POSTPONED_APPS = frozenset(app.number for app in ENDPOINT_FORWARDING)


def can_wait(view: View) -> CanWait:
    """Return the predicate for the flows that a refill postpones: those that forward to a remote endpoint.

    The flows of PEERS are postponed, too, because they enable BFD, which signals to other hosts that this
    switch has all its flows.
    """
    local_ports = {attachment.port for attachment in view.all(Attachment)}
    return lambda key, entry: (
        entry.owner.id not in local_ports
        if app_of(entry.cookie) in _POSTPONED_APPS
        else key[0] == Table.PEERS
    )
