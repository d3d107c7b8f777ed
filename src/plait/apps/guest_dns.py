"""DNS interception: a guest's queries to its network's DNS servers first pass the host's resolver.

This applies to guests that have a tenant (`Port.tenant`), such as a cloud's VMs, except for bare-metal
machines. The resolver answers queries for the names of other ports, and hands all other queries back to the
switch. It knows a guest by its alias, and receives the intercepted queries at the UDP port `DETOUR_PORT`.
While the network has a former metadata server, as after OVN, the leases of a subnet without DNS servers name
servers that Plait does not know. So the queries to all servers of that subnet's IP version are intercepted.

    RESOLVE   a UDP query to such a server --> the resolver's `DETOUR_PORT`, from the guest's alias
    HOST      a response, from UDP port 53 --> the guest, like any other response (`host_services.py`)
              a query handed back, from `DETOUR_PORT` --> conntrack --> HOST: original headers --> CLASSIFY

So all other queries reach the server from the guest's address, by its routes and security groups, and need no
agent. While the resolver has a query, the label of a conntrack entry stores the query's destination MAC. Both
UDP ports of that entry are `DETOUR_PORT`, so a guest causes only one entry for each server.
"""

from collections.abc import Iterator, Sequence

from plait.apps.host_services import aliases, dns_meter_id, to_services_actions
from plait.flows.actions import set_address
from plait.flows.address_numbers import mac_number, prefix_match
from plait.flows.alias import DETOUR_PORT
from plait.flows.flow import Flow
from plait.flows.matches import CT_REPLY, UNFRAGMENTED, l4_port_match, version_of
from plait.flows.pipeline import Table
from plait.flows.registers import DETOURED
from plait.flows.tables.admission import HostTable
from plait.flows.tables.local_replies import ResolveTable
from plait.flows.zones import nat_zone
from plait.model import checks
from plait.model.entities import FormerRole, Subnet
from plait.model.security.policy import Protocol
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import (
    apply,
    clone,
    ct,
    ct_clear,
    goto,
    instructions,
    meter,
    move,
    resubmit,
    set_field,
)
from plait.wire.openflow.oxm import match

_DNS_PORT = 53
_ANY_SERVER = ("0.0.0.0/1", "128.0.0.0/2", "192.0.0.0/3", "2000::/3", "fc00::/7")
"""All addresses except those for multicast, the broadcast, and the link-local ones of IPv6."""
_IS_DETOURED = 1 << 16
"""The flag in the register DETOURED for an intercepted DNS query that the host's resolver did not answer.

It keeps the query from being intercepted again when it is resent to its original server.
"""


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that intercept the DNS queries of the local guest `id` for the host's resolver.

    The port must have a tenant, and not be a bare-metal machine. The flows match unfragmented UDP queries to
    the network's DNS servers. The resolver answers for the names of other ports, and hands all other queries
    back. Further flows restore those and send them to their original server.
    """
    port = lens.port(id)
    if port is None or port.tenant is None or port.is_bare_metal:
        return
    guest, services = lens.endpoint(id), lens.host_services()
    if guest is None or guest.ofport is None or not (services and services.ofport and services.has_names):
        return
    servers = _intercepted_servers(lens.subnets(port.network))
    save_next_hop = ct(move("eth_dst", "ct_label", 48), commit=True, zone=nat_zone(guest.ofport))
    for address, alias in aliases(guest):
        if not (
            family_servers := [server for server in servers if version_of(server) == version_of(address)]
        ):
            continue
        detour = apply(
            set_field("udp_dst", DETOUR_PORT),
            clone(set_address("src", alias) + set_field("udp_src", DETOUR_PORT) + save_next_hop),
            to_services_actions(services, alias),
        )
        to_resolver = instructions(meter(dns_meter_id(lens, id)), detour, goto(Table.DELIVER))
        query = {
            **prefix_match(address, "src"),
            **l4_port_match(Protocol.UDP, "dst", _DNS_PORT),
            **UNFRAGMENTED,
        }
        for server in family_servers:
            query_match = match(
                in_port=guest.ofport, **DETOURED.is_(0), **query | prefix_match(server, "dst")
            )
            yield ResolveTable.GUEST_DNS_QUERY.flow(query_match, to_resolver)
        yield from _returned_query_flows(guest.ofport, guest.mac_of(address), address, alias)


def _intercepted_servers(subnets: Sequence[Subnet]) -> Sequence[str]:
    """Return the addresses or prefixes of the DNS servers whose queries pass the host's resolver first."""
    servers = sorted(filter(_can_answer_as, {server for subnet in subnets for server in subnet.dns}))
    if any(subnet.former_addresses(FormerRole.METADATA) for subnet in subnets):
        versions = {subnet.version for subnet in subnets if not subnet.dns}
        servers += (prefix for prefix in _ANY_SERVER if version_of(prefix) in versions)
    return servers


def _can_answer_as(server: str) -> bool:
    """Return whether the host's resolver can intercept queries to the DNS server address `server`.

    It must receive at that address and reply from it, which its network namespace can't do for link-local,
    multicast and loopback addresses.
    """
    address = checks.ip(server)
    return not (address.is_link_local or address.is_multicast or address.is_loopback)


def _returned_query_flows(ofport: int, mac: str, address: str, alias: str) -> Iterator[Flow]:
    """Yield the flows that send a guest's DNS query on to its server after the resolver has handed it back.

    Such a query has the source UDP port `DETOUR_PORT`, and the guest's `alias` as its destination. The first
    flow looks up the original destination MAC in conntrack. The second restores the headers, with the guest's
    `mac` and `address` as the source, and restarts the pipeline from the guest's port `ofport`.
    """
    returned_match = {
        **prefix_match(alias, "dst"),
        **l4_port_match(Protocol.UDP, "src", DETOUR_PORT),
        **UNFRAGMENTED,
    }
    look_up = apply(
        DETOURED.set(_IS_DETOURED),
        move("udp_dst", DETOURED.field, 16),
        set_field("udp_dst", DETOUR_PORT),
        ct(zone=nat_zone(ofport), table=Table.HOST),
    )
    yield HostTable.RETURNED_QUERY.flow(match(**returned_match, **DETOURED.is_(0)), look_up)
    restore = apply(
        move("ct_label", "eth_dst", 48),
        ct_clear(),
        set_field("eth_src", mac_number(mac)),
        move("ipv6_src", "ipv6_dst", 128) if ":" in address else move("ipv4_src", "ipv4_dst", 32),
        set_address("src", address),
        move(DETOURED.field, "udp_src", 16),
        set_field("udp_dst", _DNS_PORT),
        set_field("in_port", ofport),
        resubmit(Table.CLASSIFY),
    )
    yield HostTable.RESTORED_QUERY.flow(match(**returned_match, **CT_REPLY), restore)
