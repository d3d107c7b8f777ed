"""The order in which an empty switch gets many flows: those that packets wait for come first.

Most flows forward to endpoints of other hosts, and few of these are in use. So they are postponed, and
temporary flows (the "scaffold") report to the agent which of them packets need.

    the scaffold --> all flows but the postponed --> the postponed, missed ones first --> the scaffold goes

Rule 1: meanwhile a packet takes its final path or is dropped. No postponed flow forbids anything, and the
scaffold hides the flows that would treat an endpoint as unknown.
Rule 2: the scaffold is not desired, so it is removed like any other such flow: after all have been added.

Counters could name the flows in use, too, but would have to be read all the time. New ports, and ARP for the
host's services or for a physical network, wait for the last flow.

On a large host, nine in ten flows only lead to remote endpoints.
"""

from plait.apps.assignment import DISCOVERY_BYTES
from plait.apps.catalogue import ENDPOINT_FORWARDING
from plait.compile import app_of
from plait.flows.matches import REQUEST, SOLICITATION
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

SCAFFOLD_METER = packets_per_s(Punt.MISSED, 2000, burst=500)
"""If this meter drops a packet, its flows are merely not sent early."""

_TELL_AGENT = apply(punt(Punt.MISSED, DISCOVERY_BYTES, meter=SCAFFOLD_METER))

SCAFFOLD = (
    ResolveTable.REFILL.flow(match(**REQUEST), _TELL_AGENT),
    ResolveTable.REFILL.flow(match(**SOLICITATION), _TELL_AGENT),
    NeighbourTable.REFILL.flow(match(), _TELL_AGENT),
    L2Table.REFILL.flow(match(**FROM_TUNNEL.is_(0)), _TELL_AGENT),
)
"""In L2 it is below the flows of physical networks, whose endpoints on other hosts have no flows."""

_POSTPONED_APPS = frozenset(app.number for app in ENDPOINT_FORWARDING)


def can_wait(view: View) -> CanWait:
    """Return the test for flows that only forward to an endpoint of another host.

    Those of PEERS wait, too, because they signal to other hosts that this one is complete.
    """
    own = {each.port for each in view.all(Attachment)}
    return lambda key, entry: (
        entry.owner.id not in own if app_of(entry.cookie) in _POSTPONED_APPS else key[0] == Table.PEERS
    )
