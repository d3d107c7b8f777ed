"""The reasons why a packet ends at a table, as text for operators."""

from plait.flows.flow import Flow
from plait.flows.pipeline import REFUSALS, Table, table_name
from plait.flows.priority import MISS, Priority
from plait.flows.punt import Punt
from plait.flows.registers import ROUTER, STEP, TUNNEL_PORT
from plait.flows.tables import DECLARATIONS, priorities_of
from plait.wire.openflow.oxm import decode_match

_OF_TABLE: dict[int, str] = {
    Table.PORT_SECURITY: "endpoints are neither routers nor DHCP servers, and announce no neighbours",
    Table.RESOLVE: "no endpoint of this network has the address that is asked for",
    Table.EGRESS_RULES: "the sender's security groups do not allow it, or it belongs to no connection",
    Table.INGRESS_RULES: "the receiver's security groups do not allow it, or it belongs to no connection",
    Table.ROUTE: "link-local, multicast and local addresses are not routed",
    Table.OUTSIDE: "the address is in another network of this host, and no router joins the two",
    Table.LOCAL: "a router answers echo requests, and no other ICMP",
    Table.TRANSPORT: "it came from another host, and never leaves for one",
    Table.ENCAPSULATE: "it is larger than the network's MTU",
}
_OWN_ADDRESS = "the sender asks for its own address: no other endpoint has it, so it gets no answer"
_NOT_HERE_YET = "the route's destination network is not known here yet"
_PORT_TAKEN = "the UDP port at which the other host's tunnels arrive is another program's on this host"
RECIRCULATED = "its path is too long for the switch, which recirculates a packet 6 times at most"
_ASKS_AS_OWNER = frozenset({"arp_sha", "eth_src"})
_OF_PUNT: dict[int, str] = {
    Punt.TOO_BIG: "it is larger than the network's MTU; the sender gets an ICMP error",
    Punt.TTL_EXPIRED: "its TTL has run out at the router; the sender gets an ICMP error",
    Punt.NO_ROUTE: "the router has no route to it; the sender gets an ICMP error",
    Punt.NO_HOST: "no endpoint has the address, or the next hop's; the sender gets an ICMP error",
    Punt.NO_PORT: "that port of the router is closed; the sender gets an ICMP error",
    Punt.DHCP: "it asks for an address; its host answers, if it comes from the port's own MAC",
    Punt.DHCPV6: "it asks for an address or options; its host answers, if it comes from the port's own MAC",
    Punt.ROUTER_SOLICITATION: "it is a router solicitation; its host answers",
    Punt.CLAIM: "it claims one of the port's allowed address pairs: its host records the claim",
    Punt.UPLINK: "its next hop outside is not known yet: the host asks for it, and sends the packet on",
    Punt.NEIGHBOUR: "an external neighbour announces its MAC: the host records it",
    Punt.PUBLISHED_ERROR: "it may be an error about what a published port answered: its host finds out",
    Punt.MTU_NOTE: "it reports an MTU that the connection tracker may corrupt: its host records the MTU",
    Punt.MTU_RESTORE: "the connection tracker may have corrupted the MTU that it reports: its host fixes it",
    Punt.ECHO_TAKEN: "another endpoint pings that address with the same number: its host gives it another",
    Punt.ECHO_ANSWERED: "it answers a ping whose number was taken: its host gives that back",
    Punt.LARGE_ECHO: "it is a ping for the router or the service, larger than one packet: its host answers",
    Punt.UNANSWERED: "no endpoint of this network has the address that is asked for;"
    " if one gets it within 3 s, the sender gets the answer",
    Punt.MISSED: "the switch is still being filled; its host sends the flows for the receiver next",
    Punt.BACKEND_REFUSAL: "a backend refuses the connection: the client gets the refusal at its second try",
    Punt.ARRIVAL: "its machine's port is still on another host: this host takes it after a migration",
    Punt.REFUSED: "not the port's own addresses",
    Punt.UNKNOWN_VTEP: DECLARATIONS[Table.TUNNEL_SENDERS].miss.removeprefix("drop: "),
    Punt.SCREENED: DECLARATIONS[Table.SCREEN].miss.removeprefix("drop: "),
    Punt.NEW_SENDER: "its sender's address is not known yet: its host learns it",
    Punt.FRAGMENT: "it is a fragment, of which only the first has a port: its host finds out which",
    Punt.PROBE: "it has the address of probes, by which a host checks the members of functions",
    Punt.DIRECT_GATEWAY: "the gateway of the direct ranges announces its MAC: the host records it",
    Punt.ASK: "an endpoint that it needs is not known here yet: it waits while its host asks the store",
    Punt.DIRECT_OPENING: "its connection has no number yet: the hosts agree on one, and the packet goes on",
    Punt.DIRECT_NUMBER: "its number has no flow: the host sends it on if it knows the connection",
    Punt.DIRECT_MESSAGE: "it is another host's message about the number of a connection",
    Punt.DIRECT_CLOSING: "it ends a connection with a number: the host records its end",
    Punt.MEMBERSHIP: "it reports the endpoint's multicast groups: its host records them",
}


def of_drop(table: int, flow: Flow | None) -> str:
    """Why `flow` (None: no flow at all) of a table drops."""
    declaration = DECLARATIONS.get(table)
    if declaration is None or flow is None:
        return f"table {table_name(table)} has no flow for it"
    if flow.priority == MISS:
        return declaration.miss.removeprefix("drop: ")
    for priority in priorities_of(table):
        if isinstance(priority, Priority) and priority.number == flow.priority and priority.reason:
            return priority.reason
    if table in REFUSALS:
        return REFUSALS[table][decode_match(flow.match)[STEP.field]]
    if asks_for_own_address(flow):
        return _OWN_ADDRESS
    if table == Table.ENCAPSULATE and TUNNEL_PORT.field in decode_match(flow.match):
        return _PORT_TAKEN
    if table == Table.ROUTE and ROUTER.field in decode_match(flow.match):
        return _NOT_HERE_YET
    return _OF_TABLE.get(table, f"a flow of table {table_name(table)} drops it")


def asks_for_own_address(flow: Flow) -> bool:
    """Whether a flow drops an endpoint's check or announcement of its address, which expect no answer."""
    fields = decode_match(flow.match) if flow.table == Table.RESOLVE else {}
    return bool(fields.keys() & _ASKS_AS_OWNER) or fields.get("arp_tpa") == 0


def of_punt(userdata: bytes) -> str:
    """Why a packet was handed to the agent, and what that does with it."""
    return _OF_PUNT.get(userdata[0] if userdata else 0, "it is handed to the agent")
