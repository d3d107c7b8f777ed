"""The apps: pure functions that generate a host's flows, groups and meters from the cluster's state.

An app runs once for each object of its kind, such as an endpoint, a network or a router. It reads the state
through a `Lens`, which tracks the reads, so the app runs again only when a record that it has read changes.
An app never deletes: the compiler removes each flow that the app no longer yields. docs/design/pipeline.md is
the manual of the tables that apps write to. The features' apps are in the features' folders.

All apps
    catalogue            the list of all apps, with their numbers
    hooks                the hook by which features copy the packets of local ports
    switch               table misses, and the other flows that every switch has

Ports and switching
    port_security        classification and anti-spoofing of local ports, and trunks
    resolve              the ARP and ND responder, and the MACs of next hops
    assignment           DHCP requests and router solicitations for the agent
    l2                   unicast forwarding
    multicast            multicast to subscribers, switched and routed
    flooding             flooding to ports with unknown addresses
    qos                  rate limits and DSCP marking
    arrivals             the detection of migrated virtual machines

Tunnels and physical networks
    transport            tunnels, BFD and tunnel probes
    screen               source validation of tunnelled packets from confined hosts
    tunnel_senders       source validation of unencrypted tunnels
    physical             physical networks, and the neighbours on them
    bare_metal           machines that are attached directly to a physical network

Security groups
    security_groups      rules, their conjunctions, defaults and logging
    tracking             conntrack and fragments of ports with security groups

Routing
    route                distributed routers, ECMP and BGP routes
    router_rules         the checks and ICMP replies that all routers share
    egress               a router's routes to its external network
    host_routes          the subnets that the host's own kernel routes

NAT
    external             the flows that all endpoints share on an external network
    ingress              the actions from an external network to a local endpoint
    snat                 distributed SNAT, and IPv6 egress without NAT
    floating_ips         one-to-one NAT
    floating_relay       floating IPs that a gateway host carries for hosts without an uplink
    floating_association  connections that began before their endpoint got its floating IP
    gateway_hosts        centralized SNAT, and its failover
    gateway_routes       the routes from a gateway host to the inside
    published            DNAT of published ports
    nat_exceptions       fragments, pings and ICMP errors that conntrack can't translate alone
    mappings             the conntrack entries to flush when a translation ends

Load balancing
    balance              a service's virtual IP, and DNAT to its backends
    backend_choice       the hash or select group that chooses a backend
    backend_failover     fast-failover groups that skip a stopped container
    affinity             session affinity
    service_connections  later packets, reverse DNAT and refusals
    direct_connections   connections to a backend's own address
    address_backends     the path to a backend that is given by address
    address_checks       the health checks of such backends

Host services
    host_services        the paths to the host's resolver and health checks
    guest_dns            the interception of guests' DNS queries

Observation
    taps                 the copies of packets for `plait observe`
    observing            the filters, counters and samples of these copies
"""

from collections.abc import Callable, Iterator
from typing import NamedTuple

from plait.flows.flow import Flow, Group, Meter
from plait.model.view.lens import Lens
from plait.model.view.records import KeyKind

Produce = Callable[[Lens, str], Iterator[Flow | Group | Meter]]


class App(NamedTuple):
    """A flow generator: `produce(lens, id)` yields the flows, groups and meters of one object of `kind`.

    `lens` gives read access to the cluster's state, and `id` names the object, such as a router. `number` is
    part of the flows' cookies. `is_local` is only for apps of endpoints: such an app runs only for the
    endpoints that have a local port.
    """

    number: int
    name: str
    kind: KeyKind
    produce: Produce
    is_local: bool = False


class PortTap(NamedTuple):
    """The hook by which a feature, such as port mirroring, copies the packets of local ports.

    Both functions take a port's id.
    """

    on_send: Callable[[Lens, str], bytes]
    """Returns the actions that copy a packet from a local endpoint, before port security or rules apply."""
    has_copies: Callable[[Lens, str], bool]
    """Returns whether a feature, such as port mirroring, copies any packets that a port sends or receives."""
