"""Packets to try at the border of a world, and what the compiled flows make of them."""

import random
from collections.abc import Callable, Iterator
from functools import cache
from ipaddress import ip_address

from tests.trace.declared import check

from plait.compile import compile_all
from plait.features.border.model import Border
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number
from plait.flows.connection import ANSWER, FIRST, State
from plait.flows.flow import Flow
from plait.flows.packet import Packet
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.trace import Answered, Delivered, Punted, Sent, Switch
from plait.intent.lookup.stored_view import TUNNEL_OFPORTS
from plait.model.entities import Port
from plait.model.routing.routers import router_mac
from plait.model.view.records import Attachment, Change
from plait.net.ovs.vswitch.border import BORDER_OFPORT

from .border_oracle import BorderOracle, Entrance
from .border_worlds import ANNOUNCED, QUIET, QUIET_MAC, RACK, RACK_MAC
from .oracle import Try
from .tries import NOBODYS_MAC, may_send_as, packet_of, with_random_traffic
from .worlds import OUTSIDE

_LOST_IN = {Table.EGRESS_RULES: "egress", Table.INGRESS_RULES: "ingress", Table.DELIVER: "itself"}


def foreign_addresses(oracle: BorderOracle) -> list[str]:
    """Return those of bridged machines in all networks, and of routed ones."""
    bridged = (oracle.border.addresses(id, ANNOUNCED, QUIET) for id in oracle.world.networks)
    return sorted({*OUTSIDE.values(), *(address for addresses in bridged for address in addresses)})


def inward_tries(oracle: BorderOracle, chance: random.Random, count: int) -> Iterator[tuple[Entrance, Try]]:
    """Yield foreign packets. Most have a usual source and entrance, whether that is open or not."""
    foreign, entrances = foreign_addresses(oracle), list(oracle.entrances())
    members = [ip for port in oracle.border.declared.ports.values() for ip in may_send_as(port)]
    for _ in range(count):
        source = chance.choice(members if members and chance.random() < 0.1 else foreign)
        targets = _of_version(members if chance.random() < 0.85 else foreign, source)
        usual = [entrance for entrance in oracle.usual_entrances(source) if _suits(entrance, source)]
        usual = [entrance for entrance in usual if oracle.border.has_border(entrance.host)]
        entrance = chance.choice(usual if usual and chance.random() < 0.8 else entrances)
        if targets:
            yield entrance, with_random_traffic(chance, "", source, chance.choice(targets))


def _suits(entrance: Entrance, source: str) -> bool:
    return entrance.gateway is None or (":" in entrance.gateway.address) == (":" in source)


def pairs(oracle: BorderOracle, chance: random.Random, count: int) -> Iterator[tuple[Port, str, str]]:
    """Yield a port on a host, one of its addresses, and a foreign address."""
    ports = [port for port in oracle.border.declared.ports.values() if port.host and port.addresses]
    foreign = foreign_addresses(oracle)
    for port in chance.choices(ports, k=count) if ports else ():
        own = chance.choice(port.ips)
        near = (oracle.border.addresses(id, ANNOUNCED, QUIET) for id in oracle.joined_networks(port.network))
        likely = sorted({*OUTSIDE.values(), *(address for addresses in near for address in addresses)})
        yield port, own, chance.choice(_of_version(likely if chance.random() < 0.9 else foreign, own))


def _of_version(addresses: list[str], other: str) -> list[str]:
    return [address for address in addresses if (":" in address) == (":" in other) and address != other]


class BorderFlows:
    """The flows of every host, simulated. The hosts of a disabled network have not withdrawn its ports."""

    def __init__(self, oracle: BorderOracle) -> None:
        self._oracle = oracle
        self._world = oracle.border.declared
        self._stored = self._world.stored()
        self._host = cache(self._simulate)

    def _simulate(self, host: str) -> tuple[Switch, dict[int, str]]:
        view = self._stored.view(host)
        if self._oracle.border.has_border(host):
            view.apply([Change(Border, "", Border(self._world.hosts[host].border, BORDER_OFPORT))])
            view.apply(
                Change(type(record), record.id, record) for record in self._oracle.border.foreign(host)
            )
        compiler = compile_all(view)
        assert not compiler.failures
        assert not compiler.conflicts(), compiler.conflicts()
        flows = [Flow(key, entry.instructions) for key, entry in compiler.flows.items()]
        for flow in flows if host == "h1" else ():
            check(flow)
        groups = [entry.group for entry in compiler.groups.values()]
        ports = {attachment.ofport: attachment.port for attachment in view.all(Attachment)}
        return Switch(flows, groups, (*TUNNEL_OFPORTS.values(), BORDER_OFPORT)), ports

    def fates_inward(self, entrance: Entrance, attempt: Try) -> frozenset[str]:
        host, segment, gateway = entrance
        if segment in self._world.routers:
            vni, mac = self._world.routers[segment].vni, router_mac(self._world.hosts[host].border or RACK)
        else:
            ports = (port for port in self._world.ports.values() if port.network == segment)
            macs = (port.mac for port in ports if attempt.target in self._addresses(port))
            vni, mac = self._world.networks[segment].vni, gateway.mac if gateway else next(macs, RACK_MAC)
        packet = packet_of(attempt, mac_number(QUIET_MAC), mac_number(mac))
        tunnel = {"tun_id": vni, "tun_src": int(ip_address(RACK))}
        return self._fates(lambda link: self._follow(host, BORDER_OFPORT, packet, (FIRST, link), tunnel))

    def _addresses(self, port: Port) -> tuple[str, ...]:
        return *port.ips, *self._world.claims.get(port.id, ())

    def fates_outward(self, sender: Port, attempt: Try, *, answers: bool = False) -> frozenset[str]:
        source, target = (attempt.target, attempt.source) if answers else (attempt.source, attempt.target)
        gateway = self._oracle.gateway(sender, source, target)
        if gateway is not None:
            hop = mac_number(gateway.mac)
        else:
            is_announced = target in self._oracle.border.addresses(sender.network, ANNOUNCED)
            hop = mac_number(RACK_MAC) if is_announced else NOBODYS_MAC
        packet = packet_of(attempt, mac_number(sender.mac), hop)
        packet = packets.answer(packet, mac_number(sender.mac), hop) if answers else packet
        host, state = sender.host or "", ANSWER if answers else FIRST
        ofport = next((number for number, id in self._host(host)[1].items() if id == sender.id), 0)
        return self._fates(lambda link: self._follow(host, ofport, packet, (state, link), {}))

    def _fates(self, follow: Callable[[int], tuple[str, int]]) -> frozenset[str]:
        fate, links = follow(0)
        return frozenset({fate, *(follow(link)[0] for link in range(1, links))})

    def _follow(
        self, host: str, ofport: int, packet: Packet, conditions: tuple[State, int], tunnel: dict[str, int]
    ) -> tuple[str, int]:
        """Return the fate of a packet, and the number of links that a hash has chosen from."""
        switch, ports = self._host(host)
        trace = switch.trace(packet, ofport, state=conditions[0], link=conditions[1], **tunnel)
        links = max(trace.links, default=1)
        match trace.ends[-1]:
            case Delivered(ofport=to):
                return f"to {ports[to]}", links
            case Sent(ofport=to) as sent if to != BORDER_OFPORT:
                hosts = self._world.hosts
                far = next(name for name in hosts if int(ip_address(hosts[name].vtep)) == sent.vtep)
                source = int(ip_address(hosts[host].vtep)) if "." in hosts[host].vtep else 0
                tunnel = {"tun_id": sent.tun_id, "tun_src": source}
                return self._follow(far, to, sent.packet, conditions, tunnel)[0], links
            case Sent() | Answered():
                return "border", links
            case Punted(userdata) if userdata[0] == Punt.FOREIGN_HOP:
                return "probe", links
        return _LOST_IN.get(trace.steps[-1].table, "way"), links
