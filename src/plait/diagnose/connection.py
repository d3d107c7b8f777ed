"""Would policy and routing allow a connection? Decided from intent, without flows and without a packet. Pure.

out of the sender   its security groups' rules and defaults (egress)
path                the endpoint's first hop, then routers, to a network and an address there
into the receiver   its security groups' rules and defaults (ingress)
answer              the same path in reverse; stateful groups allow answers to all that they allow

A connection to the outside is followed as far as the uplink (`to_outside.py`); for one from the outside, only
the receiver's rules are checked (`ConnectionCheck.arrive`).
"""

from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from itertools import product

import msgspec

from plait.diagnose import confined
from plait.diagnose.border_paths import bridged_entry, exit_refusal, is_foreign, routed_entry, uses_border
from plait.diagnose.hooks import FEATURE_DIAGNOSIS
from plait.diagnose.to_outside import (
    Leaving,
    comes_back_in,
    is_of_own_host,
    leave,
    leave_directly,
    router_to_host,
)
from plait.intent.lookup.stored_view import Stored
from plait.model.entities import Network, Port
from plait.model.routing.routers import Router
from plait.model.routing.topology import Route, Topology, span
from plait.model.routing.vrfs import home_in_vrf
from plait.model.security.openings import OwnAddresses
from plait.model.security.policy import Direction, Group, Protocol, Rule
from plait.model.security.verdict import ECHO_REQUEST, Attempt, Judgement, RemoteSets, judge, name_refused_by
from plait.model.view.packet_path import (
    FirstHop,
    PacketPath,
    disabled_router,
    first_hop,
    network_of,
    router_to,
    way,
)


def first_packet(source: str, target: str, protocol: Protocol, number: int) -> Attempt:
    """Return the packet that opens a connection; in ICMP that is a ping."""
    icmp_type = ECHO_REQUEST[6 if ":" in target else 4] if protocol is Protocol.ICMP else 0
    return Attempt(source=source, target=target, protocol=protocol, number=number, icmp_type=icmp_type)


def _separation(sender: Port, receiver: Port) -> str:
    return next(filter(None, (feature.separation(sender, receiver) for feature in FEATURE_DIAGNOSIS)), "")


class Arrival(msgspec.Struct, frozen=True):
    """A receiving port, and its security groups' verdict; `reason`: why the connection is refused there.

    `is_denied`: that verdict is the reason.
    """

    port: Port
    judgement: Judgement
    reason: str = ""
    is_denied: bool = False


class Passage(msgspec.Struct, frozen=True, kw_only=True):
    """One direction. It has one arrival for each possible path.

    `reason`: why the packet does not reach its arrivals; "" when it does.
    """

    sender: Port
    is_sender_up: bool = True
    outward: Judgement
    hop: FirstHop = FirstHop()
    path: PacketPath = PacketPath()
    arrivals: tuple[Arrival, ...] = ()
    leaving: Leaving | None = None
    reason: str = ""

    @property
    def passes(self) -> bool:
        """Whether every possible receiver accepts it."""
        if self.reason:
            return False
        return (
            self.path.is_answered
            or self.path.elsewhere is not None
            or self.leaving is not None
            or (bool(self.arrivals) and not any(arrival.reason for arrival in self.arrivals))
        )

    @property
    def judgements(self) -> tuple[Judgement, ...]:
        """The verdicts of the sender's and of every possible receiver's security groups."""
        return self.outward, *(arrival.judgement for arrival in self.arrivals)

    @property
    def denial(self) -> Judgement | None:
        """The verdict of security groups that stops the packet, unless something else does so first."""
        if self.reason:
            return self.outward if self.is_sender_up and not self.outward.is_allowed else None
        refused = next((arrival for arrival in self.arrivals if arrival.reason), None)
        return refused.judgement if refused is not None and refused.is_denied else None

    @property
    def failure(self) -> str:
        """In words; "" when it passes."""
        return self.reason or next((arrival.reason for arrival in self.arrivals if arrival.reason), "")


class ConnectionCheck:
    """Decides connections from all that was read. `unready`: by id, why ports can't be reached.

    `own` stands in for the addresses of hosts and subnets, if those were not read.
    """

    def __init__(self, stored: Stored, unready: Mapping[str, str], own: OwnAddresses | None = None) -> None:
        self._own_addresses = own
        self._stored = stored
        self._unready = unready
        self._topology = Topology.in_force(stored.routers, stored.interfaces, stored.peerings)
        prefixes: dict[str, list[str]] = {}
        for entry in stored.entries:
            prefixes.setdefault(entry.group, []).append(entry.prefix)
        self._prefixes = {group: frozenset(entries) for group, entries in prefixes.items()}
        self._rules: dict[str, list[Rule]] = {}
        for rule in stored.rules.values():
            self._rules.setdefault(rule.group, []).append(rule)
        remote = (rule.remote_group for rule in stored.rules.values() if rule.remote_group is not None)
        self._names = {
            **{id: stored.name_of("group", id) for id in {*stored.groups, *remote}},
            **{id: group.name for id, group in stored.address_groups.items()},
        }

    def request(
        self, sender: Port, attempt: Attempt, *, routing: tuple[FirstHop, PacketPath] | None = None
    ) -> Passage:
        """Follow the first packet; `routing`: its path, if it does not go to the target itself."""
        chosen = self.route_packet(sender, attempt.source, attempt.target) if routing is None else routing
        return self._follow_packet(sender, attempt, chosen, attempt.source, Direction.EGRESS)

    def answer(
        self, answerer: Port, attempt: Attempt, *, routing: tuple[FirstHop, PacketPath] | None = None
    ) -> Passage:
        """Follow the answer of `answerer`; `routing`: its path, if that is known already."""
        routing = routing or self.route_packet(answerer, attempt.target, attempt.source)
        back = self._follow_packet(answerer, attempt, routing, attempt.target, Direction.INGRESS)
        left = back.leaving
        if left is None or comes_back_in(self._stored, left, attempt.target, attempt.source):
            return back
        reason = (
            f"router {left.router!r} has no route to {attempt.source}: it leaves for network {left.network!r}"
        )
        return msgspec.structs.replace(back, reason=reason)

    def arrive(self, port: Port, attempt: Attempt) -> Arrival:
        """Judge the first packet from an outside client at the receiver."""
        judgement = self._judge_port(port, Direction.INGRESS, attempt, is_outside=True)
        if port.id not in self._unready and not judgement.is_allowed:
            return Arrival(port, judgement, self.denied(judgement), is_denied=True)
        reason = self._unready.get(port.id) or self._answer_denial(port, Direction.INGRESS, attempt)
        return Arrival(port, judgement, reason)

    def ingress(self, sender: Port | None, receiver: Port, attempt: Attempt) -> Judgement:
        """Return the receiver's verdict on a first packet, also on one that the sender's groups drop.

        Without `sender`, only the groups of the source address's holders count, as on arrival.
        """
        return self._judge_port(receiver, Direction.INGRESS, attempt, peer=sender)

    def denial(self, sender: Port | None, receiver: Port | None, attempt: Attempt) -> str:
        """Return why security groups deny a connection, on whichever path; "" if they allow it.

        None is an end outside. The ports need not be among those that were read.
        """
        if sender is not None and receiver is not None and (reason := _separation(sender, receiver)):
            return reason
        if sender is not None and attempt.domain and (reason := self.lookup_denial(sender, attempt.domain)):
            return reason
        ends = ((sender, Direction.EGRESS, receiver), (receiver, Direction.INGRESS, sender))
        for is_answer, (port, direction, peer) in product((False, True), ends):
            if port is None:
                continue
            judgement = self._judge_port(
                port, direction, attempt, is_answer=is_answer, is_outside=True, peer=peer
            )
            if reason := self.denied(judgement):
                return f"its answer does not come back: {reason}" if is_answer else reason
        return ""

    def has_deny_rule(self, sender: Port, receiver: Port, attempt: Attempt) -> bool:
        """Whether a rule at either end denies a connection, and not only the default of a group."""
        ends = ((sender, Direction.EGRESS, receiver), (receiver, Direction.INGRESS, sender))
        judgements = (
            self._judge_port(port, way, attempt, is_outside=True, peer=peer) for port, way, peer in ends
        )
        return any(judgement.rule is not None and not judgement.is_allowed for judgement in judgements)

    def lookup_denial(self, sender: Port, name: str) -> str:
        """Return why a port may not resolve an outside name; "" if it may."""
        groups, rules = self._groups_and_rules(sender)
        group = name_refused_by(sender, name, groups=groups, rules=rules)
        return (
            ""
            if group is None
            else f"security group {group.name!r} restricts DNS, and no rule allows this name"
        )

    def onward(self, sender: Port, hop: FirstHop, network: str, target: str) -> PacketPath:
        """Return the path from a service to its backend in `network`, after the first hop to the service."""
        if hop.gateway is not None or network == sender.network:
            return way(self._topology, self._stored.networks, sender, hop.gateway, target)
        gateways = self._topology.interfaces_on(sender.network)
        paths = [way(self._topology, self._stored.networks, sender, gateway, target) for gateway in gateways]
        nowhere = PacketPath(reason=f"no router has a route to {target}")
        return next((path for path in paths if path.hops), next(iter(paths), nowhere))

    def to_address(self, sender: Port, hop: FirstHop, target: str) -> PacketPath:
        """As `onward`, for a backend by address."""
        stored, gateway = self._stored, hop.gateway
        if gateway is None and (routers := self.routers_towards(sender.network, target)) is not None:
            if (router := router_to(target, routers, self.routes)) is None:
                return PacketPath(reason=f"no router has a route to {target}")
            gateway = next(
                interface
                for interface in self._topology.interfaces_on(sender.network)
                if interface.router == router.id
            )
        subnets = stored.subnets.values()
        return way(self._topology, stored.networks, sender, gateway, target, stored.learned, subnets=subnets)

    def routers_towards(self, network: str, target: str) -> list[Router] | None:
        """Return the routers on a network for an address's IP version; None if the address is on-link."""
        wanted = span(target)
        if self._stored.subnet_with(network, target) is not None:
            return None
        ids = {
            interface.router
            for interface in self._topology.interfaces_on(network)
            if interface.version == wanted.version
        }
        return [self._topology.routers[id] for id in sorted(ids & self._topology.routers.keys())]

    def network_towards(self, network: str, target: str) -> str | None:
        """Return the network with an address's subnet, if packets from `network` get there."""
        if (routers := self.routers_towards(network, target)) is None:
            return network
        router = router_to(target, routers, self.routes)
        return None if router is None else network_of(target, self.routes(router.id))

    def routes(self, router: str) -> tuple[Route, ...]:
        return self._topology.routes(router)

    def joined(self, network: str) -> frozenset[str]:
        """The network itself, and those that its packets reach by routers."""
        return self._topology.joined(network)

    def home_in_vrf(self, network: str, address: str) -> str | None:
        """Return the other network of a network's VRF that an address means there."""
        networks = self._stored.networks
        if network not in networks or (vrf := networks[network].vrf) is None:
            return None
        near = self.joined(network)
        around = near.union(id for id, other in networks.items() if other.vrf == vrf)
        subnets = (subnet for subnet in self._stored.subnets.values() if subnet.network in around)
        return home_in_vrf(address, subnets, near)

    def route_packet(self, sender: Port, source: str, target: str) -> tuple[FirstHop, PacketPath]:
        """Return the path of a packet by routing alone, without policy."""
        if is_foreign(sender) and uses_border(self._stored):
            return FirstHop(), self.from_border(self._stored.networks[sender.network], source, target)
        is_neighbour = bool(self.holders([(sender.network, target)]))
        hop = first_hop(
            sender,
            source,
            target,
            network=self._stored.networks.get(sender.network),
            subnets=self._stored.subnets_of(sender.network),
            interfaces=self._topology.interfaces_on(sender.network),
            is_neighbour=is_neighbour,
        )
        if hop.reason:
            return hop, PacketPath(reason=self._explain_disabled_router(sender) or hop.reason)
        if (router := router_to_host(self._stored, sender, target)) is not None:
            return hop, PacketPath(router=router, is_outside=True)
        if hop.is_port:
            return hop, PacketPath(hops=((sender.network, hop.machine),))
        if hop.machine and is_neighbour:
            return hop, PacketPath(hops=((sender.network, target),))
        home = self.home_in_vrf(sender.network, target) if hop.machine else None
        if home is not None and self.holders([(home, target)]):
            note = f"via {hop.machine}, a router on the physical network that Plait does not know"
            return msgspec.structs.replace(hop, note=note), PacketPath(hops=((home, target),))
        if hop.machine:
            beyond = (
                f"{target} is behind {hop.machine}, a router on the physical network that Plait does not know"
            )
            return hop, PacketPath(reason=beyond)
        stored = self._stored
        subnets = stored.subnets.values()
        return hop, way(
            self._topology, stored.networks, sender, hop.gateway, target, stored.learned, subnets=subnets
        )

    def from_border(self, segment: Network | Router, source: str, target: str) -> PacketPath:
        """Return the path of a foreign packet that arrives in the VNI of a shared network or router."""
        if isinstance(segment, Network):
            return bridged_entry(self._stored, self._topology, segment, source, target)
        return routed_entry(self._stored, self._topology, segment, source, target)

    def misrouted(self, port: Port, attempt: Attempt, external: Network) -> str:
        """Return why a port's answer to a client outside is not routed to `external`; "" if it is."""
        _, back = self.route_packet(port, attempt.target, attempt.source)
        gateway = back.router.gateway if back.is_outside and back.router is not None else None
        if gateway is not None and gateway.network == external.id:
            return ""
        where = (
            "inside"
            if gateway is None
            else f"to network {self._stored.name_of('network', gateway.network)!r}"
        )
        return f"its answer does not come back: {back.reason or f'{attempt.source} is routed {where}'}"

    def _explain_disabled_router(self, sender: Port) -> str:
        """Return which router on the sender's network is disabled, and the remedy; "" if none is."""
        here = {
            interface.router for interface in self._stored.interfaces if interface.network == sender.network
        }
        routers = (router for id, router in self._stored.routers.items() if id in here and not router.enabled)
        return next(map(disabled_router, routers), "")

    def holders(self, addresses: Iterable[tuple[str, str]]) -> list[Port]:
        """The ports that have one of these (network, address)."""
        by_id = {
            port.id: port
            for network, address in addresses
            for port in self._ports_by_address.get(address, {}).get(network, ())
        }
        return list(by_id.values())

    def _follow_packet(
        self,
        sender: Port,
        attempt: Attempt,
        routing: tuple[FirstHop, PacketPath],
        source: str,
        outward: Direction,
    ) -> Passage:
        is_answer = outward is Direction.INGRESS
        judgement = self._judge_port(sender, outward, attempt, is_answer=is_answer)
        hop, path = routing
        if not is_answer:
            path = self._first_packet_path(sender, attempt, hop, path)
        passage = Passage(
            sender=sender, is_sender_up=sender.id not in self._unready, outward=judgement, hop=hop, path=path
        )
        reason = self._unready.get(sender.id) or self.denied(judgement) or path.reason
        if path.is_outside:
            target = attempt.target if outward is Direction.EGRESS else attempt.source
            if path.router is None:
                leaving = leave_directly(self._stored, sender, source, hop.machine or target)
            else:
                opens = None if is_answer else attempt
                leaving = leave(self._stored, sender, source, target, path.router, opens)
            reason = reason or leaving.reason or self._answer_denial(sender, outward, attempt)
            return msgspec.structs.replace(passage, leaving=leaving, reason=reason)
        if reason or path.is_answered or path.elsewhere is not None:
            return msgspec.structs.replace(passage, reason=reason)
        inward = Direction.INGRESS if outward is Direction.EGRESS else Direction.EGRESS
        holders = self.holders(path.hops)
        ready = [
            port
            for port in holders
            if port.id not in self._unready and not self._border_refusal(sender, path, port)
        ]
        if not ready:
            return msgspec.structs.replace(passage, reason=self._explain_no_receiver(sender, path, holders))
        arrivals = (self._judge_arrival(sender, port, inward, attempt) for port in ready)
        return msgspec.structs.replace(passage, arrivals=tuple(arrivals))

    def _first_packet_path(
        self, sender: Port, attempt: Attempt, hop: FirstHop, path: PacketPath
    ) -> PacketPath:
        """Return the path of a first packet where routes alone don't decide it.

        On a physical network, a packet for no endpoint goes onto the wire. A host answers its endpoints'
        pings of its own address outside.
        """
        network = self._stored.networks.get(sender.network)
        is_physical = network is not None and network.physical is not None
        if is_physical and not hop.reason and hop.gateway is None and not self.holders(path.hops):
            return PacketPath(is_outside=True)
        router = path.router if path.is_outside and attempt.protocol is Protocol.ICMP else None
        if router is not None and is_of_own_host(self._stored, router, sender, attempt.target):
            return PacketPath(router=router, is_answered=True)
        return path

    def _judge_arrival(self, sender: Port, port: Port, inward: Direction, attempt: Attempt) -> Arrival:
        judgement = self._judge_port(port, inward, attempt, is_answer=inward is Direction.EGRESS)
        reason = _separation(sender, port) or confined.refusal_between(self._stored, sender, port)
        if not reason and not judgement.is_allowed:
            return Arrival(port, judgement, self.denied(judgement), is_denied=True)
        if not reason and port.id == sender.id:
            reason = f"it would come back to its sender {port.name!r}"
        return Arrival(port, judgement, reason)

    def _border_refusal(self, sender: Port, path: PacketPath, receiver: Port) -> str:
        """Return why a packet does not cross the border to a foreign receiver; else ""."""
        if not is_foreign(receiver):
            return ""
        return exit_refusal(self._stored, sender, path, self._stored.networks[receiver.network])

    def _explain_no_receiver(self, sender: Port, path: PacketPath, holders: list[Port]) -> str:
        if holders:
            return self._unready.get(holders[0].id) or self._border_refusal(sender, path, holders[0])
        addresses = [
            f"{address} in network {self._stored.name_of('network', net)!r}" for net, address in path.hops
        ]
        reason = f"no port has the address {' or '.join(addresses)}"
        networks = (self._stored.networks.get(id) for id, _ in path.hops)
        if (shared := next((network for network in networks if network and network.is_shared), None)) is None:
            return reason
        quiet = (
            "BGP has no usable route to it; a quiet machine beyond the border may still answer: "
            f"'plait bgp neighbors' and 'plait bgp routes' on host {sender.host!r} show what it receives"
        )
        return f"{reason}, and {exit_refusal(self._stored, sender, path, shared) or quiet}"

    @cached_property
    def _ports_by_address(self) -> Mapping[str, Mapping[str, Sequence[Port]]]:
        """The ports that have an address, or announce it (address pairs), by address and network."""
        announced: dict[tuple[str, str], set[str]] = {}
        for claim in self._stored.claims:
            announced.setdefault((claim.network, claim.port), set()).update(claim.ips)
        holders: dict[str, dict[str, list[Port]]] = {}
        for port in self._stored.ports.values():
            for address in {*port.ips, *announced.get((port.network, port.id), ())}:
                holders.setdefault(address, {}).setdefault(port.network, []).append(port)
        return holders

    def _answer_denial(self, port: Port, direction: Direction, attempt: Attempt) -> str:
        """Return why a port's security groups deny answers from or to the outside; "" if they don't."""
        judgement = self._judge_port(port, direction, attempt, is_answer=True, is_outside=True)
        return "" if judgement.is_allowed else f"its answer does not come back: {self.denied(judgement)}"

    def _judge_port(
        self,
        port: Port,
        direction: Direction,
        attempt: Attempt,
        *,
        is_answer: bool = False,
        is_outside: bool = False,
        peer: Port | None = None,
    ) -> Judgement:
        """`direction` is that of the first packet, and so is `attempt`, also where the answer is judged.

        The other side has the groups of `peer`, and unless it `is_outside` those of its address's holders.
        Holders in the port's VRF always count.
        """
        groups, rules = self._groups_and_rules(port)
        if is_answer and not all(group.stateful for group in groups):
            direction = Direction.EGRESS if direction is Direction.INGRESS else Direction.INGRESS
            attempt = attempt.answer
        other = attempt.other(direction)
        members = set(() if peer is None else peer.groups)
        near = () if is_outside else self._topology.joined(port.network)
        in_vrf = self.home_in_vrf(port.network, other)
        for network, holders in self._ports_by_address.get(other, {}).items():
            for holder in holders if network in near or network == in_vrf else ():
                if holder.id not in self._unready:
                    members.update(confined.groups_of(self._stored, holder, seen_by=port.host))
        own = (
            OwnAddresses() if attempt.domain is None else self._own_addresses or self._stored.own_addresses()
        )
        return judge(
            port,
            direction,
            attempt,
            groups=groups,
            rules=rules,
            sets=RemoteSets({other: frozenset(members)}, self._prefixes, self._names, own),
        )

    def rules_of(self, groups: Iterable[str]) -> list[Rule]:
        """Return the rules of security groups."""
        return [rule for id in groups for rule in self._rules.get(id, ())]

    def _groups_and_rules(self, port: Port) -> tuple[list[Group], list[Rule]]:
        """Return the security groups of a port, and their rules."""
        groups = [self._stored.groups[id] for id in port.groups if id in self._stored.groups]
        return groups, self.rules_of(port.groups)

    def denied(self, judgement: Judgement) -> str:
        """Return which rule or default denies it, in words; "" when it is allowed."""
        if judgement.is_allowed:
            return ""
        side = "into" if judgement.direction is Direction.INGRESS else "out of"
        where = f"{side} {judgement.port.shown_name!r}"
        if judgement.rule is None:
            group = judgement.group.id if judgement.group is not None else judgement.port.groups[0]
            name = self._stored.name_of("group", group)
            kind = (
                "security group"
                if judgement.group is None or judgement.group.stateful
                else "stateless security group"
            )
            return f"{kind} {name!r} denies traffic {where} by default, and no rule allows it"
        group = self._stored.name_of("group", judgement.rule.group)
        rule = judgement.rule
        return f"rule {rule.name!r} (priority {rule.priority}) of group {group!r} denies it {where}"
