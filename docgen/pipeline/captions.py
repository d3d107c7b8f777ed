"""The paths of the example's three packets: each flow that they match, and what it does to them.

A step names a priority, or only its table for a miss. The generator compares each step with the real trace.
"""

from plait.flows.pipeline import Table
from plait.flows.priority import Priority, PriorityRange
from plait.flows.tables.admission import ClassifyTable, PortSecurityTable
from plait.flows.tables.dnat import EnterFitTable, EnterTable
from plait.flows.tables.egress_rules import EgressAdmitTable, EgressRulesTable, EgressTable
from plait.flows.tables.ingress_rules import IngressAdmitTable, IngressRulesTable
from plait.flows.tables.load_balancer import BackendTable, ServiceTable, SlotTable
from plait.flows.tables.output import TransportTable
from plait.flows.tables.routing import GatewayTable, NeighbourTable, RouteTable
from plait.flows.tables.snat import ExitNewTable, ExitTable, LeaveTable, OutsideTable, UplinkTable
from plait.flows.tables.switching import L2Table

Caption = tuple[Priority | PriorityRange | Table, str]

_FROM_WEB: tuple[Caption, ...] = (
    (
        ClassifyTable.ENDPOINT,
        "The port selects front, a NAT zone, a policy, and the domain 0x20 of both networks.",
    ),
    (PortSecurityTable.OWN_ADDRESS, "The source MAC and address are the port's own."),
    (Table.RESOLVE, "The packet is no request that the host answers."),
)
_TO_ROUTER: tuple[Caption, ...] = (
    (EgressTable.STATEFUL, "Conntrack looks it up in web's policy zone."),
    (EgressRulesTable.DEFAULT, "No rule matches, and the group web allows egress by default."),
    (EgressAdmitTable.NEW, "A copy is committed in that zone, which saves the packet a recirculation."),
    (GatewayTable.ROUTER, "The destination MAC is the router's."),
)
_TO_RECEIVER: tuple[Caption, ...] = (
    (IngressAdmitTable.NEW, "The connection is committed in the receiver's policy zone."),
    (Table.RESTORE, "The packet is no reply of a backend."),
    (Table.DELIVER, "It leaves by the port in OUT_PORT."),
)

TO_SERVICE: tuple[Caption, ...] = (
    *_FROM_WEB,
    (ServiceTable.PORT, "The destination is the service's port, so conntrack looks in web's NAT zone."),
    (BackendTable.NEW, "The connection is new. With only one backend, its slot needs no hash."),
    (SlotTable.ACTIVE_SLOT, "DNAT replaces the service's address with db's."),
    (Table.HAIRPIN, "The backend is not the sender."),
    *_TO_ROUTER,
    (RouteTable.PREFIX, "The route to a /24 moves the packet into the network back."),
    (NeighbourTable.ENDPOINT, "The next hop 10.2.0.20 has db's MAC."),
    (L2Table.ENDPOINT, "That MAC is on h2."),
    (TransportTable.TUNNEL, "The VNI of back becomes the tunnel's key."),
    (Table.ENCAPSULATE, "The packet fits, and leaves by the VXLAN port."),
    (ClassifyTable.TUNNEL, "The tunnel's key selects the network back."),
    (L2Table.FILTERED_ENDPOINT, "The port db is local and filtered, so conntrack looks in its policy zone."),
    (
        IngressRulesTable.RULE,
        "The conjunction matches: the source is in the group web, and the port is 5432.",
    ),
    *_TO_RECEIVER,
)

TO_OUTSIDE: tuple[Caption, ...] = (
    *_FROM_WEB,
    (Table.SERVICE, "The destination is no service."),
    *_TO_ROUTER,
    (RouteTable.PREFIX, "The default route moves the packet into the external network wan."),
    (ExitTable.LOCAL_EGRESS, "Conntrack looks it up in web's NAT zone, and finds no connection."),
    (ExitNewTable.SNAT_NEW, "SNAT to web's alias in its NAT zone, then to h1's address in the SNAT zone."),
    (LeaveTable.EXTERNAL_SOURCE, "The source is h1's SNAT address, and gets that address's MAC."),
    (OutsideTable.DEFAULT_ROUTE, "The next hop is wan's gateway, 198.51.100.1."),
    (UplinkTable.NEIGHBOUR, "The agent has resolved its MAC, and the packet leaves by the uplink."),
)

TO_PUBLISHED_PORT: tuple[Caption, ...] = (
    (ClassifyTable.UPLINK, "The uplink selects the network wan."),
    (PortSecurityTable.UPLINK_IP, "An uplink has no anti-spoofing."),
    (EnterTable.PUBLISHED_PORT, "Port 8080 is published in the network front, whose MTU is checked."),
    (
        EnterFitTable.PUBLISHED_PORT,
        "DNAT to web's port 80 in its NAT zone, then a lookup in its policy zone.",
    ),
    (IngressRulesTable.RULE, "Port 80 is open to any address. With DOMAIN 0, the source is in no group."),
    *_TO_RECEIVER,
)
