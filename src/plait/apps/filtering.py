"""A port's ingress and egress, as its security groups require. Unknown means drop: a filtered port whose
policy is not whole yet, or has no number, passes no packet.
"""

from typing import NamedTuple

from plait.apps.tracking import ZONE_OF_RECEIVER
from plait.apps.verdicts import is_stateful
from plait.flows.pipeline import Table
from plait.flows.registers import DOMAIN, NAT_ZONE, OUT_PORT, POLICY
from plait.flows.zones import nat_zone
from plait.model.view.lens import Lens
from plait.model.view.records import ResolvedEndpoint
from plait.wire.openflow.actions import ct, resubmit


class Filter(NamedTuple):
    """Numbers of the policy that a port's packets have to pass, and of the domain that it is in; 0: none.

    `is_stateful` False: the policy judges each packet by itself, so none needs the connection tracker.
    """

    policy: int = 0
    domain: int = 0
    is_stateful: bool = True

    @property
    def marks(self) -> bytes:
        """The actions that mark a packet with policy and domain."""
        return POLICY.set(self.policy) + DOMAIN.set(self.domain) if self.policy else b""


UNFILTERED = Filter()


def filter_of(lens: Lens, endpoint: ResolvedEndpoint) -> Filter | None:
    """Return the filter of a port of this host; None while its policy is not known."""
    if not endpoint.policy:
        return UNFILTERED
    number, domain = lens.policy_number(endpoint.policy), lens.domain(endpoint.network)
    are_known = all(lens.group(group) is not None for group in endpoint.groups)
    if not number or not domain or not are_known:
        return None
    return Filter(number, domain, is_stateful(lens, endpoint.groups))


def receiver(ofport: int) -> bytes:
    """Return the actions that name the port of this host that a packet goes to."""
    return OUT_PORT.set(ofport) + NAT_ZONE.set(nat_zone(ofport))


def way_into(ofport: int, of: Filter) -> bytes:
    """The actions that send an IP packet to a filtered port: by its connection, if that counts, to its
    policy."""
    tracked = ct(zone=ZONE_OF_RECEIVER, table=Table.INGRESS_RULES)
    return of.marks + receiver(ofport) + (tracked if of.is_stateful else resubmit(Table.UNTRACKED))
