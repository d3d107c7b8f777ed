"""The flows of security group rules that name a DNS domain, for the addresses learned from DNS replies.

An address has no flows while no rule names its domain.
"""

from collections import defaultdict
from collections.abc import Iterator

from plait.apps.security_groups import ORIGINAL_DIRECTION, prefix_clause_flows
from plait.features.domains.priorities import InEgressRules, InIngressRules
from plait.features.domains.view import ADDRESS, DomainAddress
from plait.flows.flow import Flow
from plait.flows.matches import CT_REPLY, ETH_TYPES, Fields
from plait.flows.registers import POLICY
from plait.model.view.lens import Lens
from plait.wire.openflow.oxm import match


def address_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the conjunction clauses by which an IP address matches the rules for the domains that resolved to
    it.

    If the address is allowed only at certain TCP ports, the clauses match only those ports.
    """
    sets_by_port = defaultdict[int | None, list[str]](list)
    for record in lens.members(ADDRESS, id).values():
        if isinstance(record, DomainAddress):
            for port in record.tcp_ports or (None,):
                sets_by_port[port].append(record.address_set)
    for port, address_sets in sets_by_port.items():
        yield from prefix_clause_flows(lens, address_sets, id, tcp_port=port)


def cache_narrowing_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that make the datapath cache a policy's verdicts per address, if a rule names a domain.

    Open vSwitch caches a drop for the widest prefix that its flows permit, and revalidates the cache only
    after it has confirmed a flow change. The first packet to a newly resolved address in that prefix would be
    lost. A flow whose mask is not a prefix prevents this. These flows drop only addresses that are never
    routed: 127.0.0.0, 255.0.0.0, :: and 8000::.
    """
    number = lens.policy_number(id) if lens.is_policy(id) else None
    if number is None or not any(lens.members("domain rules", group) for group in id.split(",")):
        return
    for priority, direction, end in (
        (InEgressRules.NARROW_CACHE, ORIGINAL_DIRECTION, "dst"),
        (InIngressRules.NARROW_CACHE, CT_REPLY, "src"),
    ):
        for version, bits in ((4, 32), (6, 128)):
            unrouted: Fields = {
                f"ipv{version}_{end}": (127 << 24 if version == 4 else 0, (1 << bits - 1) - 1)
            }
            fields = {**POLICY.is_(number), **direction, "eth_type": ETH_TYPES[version], **unrouted}
            yield priority.flow(match(**fields), b"")
