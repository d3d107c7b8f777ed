"""Three hosts on one external network, whose connections pass tunnels and the wire, and outlast changes.

hosts     h1 and h2 have an uplink to wan, h3 has none
routers   web and other have both as gateway hosts, in opposite order; spread has distributed SNAT
machines  are named by their kind and their host, such as `floating3`:
          plain, floating, member   in web; a member is behind all kinds of published ports
          other, foreign            in other; foreign has floating IPs
          spread, provider          in spread and in wan, on the hosts with an uplink
          outside                   behind the external gateway
"""

from collections.abc import Callable, Iterable, Iterator
from ipaddress import ip_address
from typing import Any, NamedTuple
from zlib import crc32

from msgspec.structs import replace

from plait.apps.mappings import Translations, mapping_owners
from plait.compile import Compiler
from plait.diagnose.path import address_of
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number
from plait.flows.packet import Packet
from plait.flows.trace import Answered, Delivered, Sent, Trace
from plait.flows.tracker import Connection, Ends, Tracker, ends_of
from plait.model.codec import encode
from plait.model.entities import (
    Endpoint,
    FixedAddress,
    LiveHost,
    Network,
    Port,
    PortState,
    PortStatus,
    Subnet,
    Transport,
)
from plait.model.routing.external import (
    FloatingAddress,
    HostSnatAddresses,
    Publication,
    RouterGateway,
    V6Egress,
)
from plait.model.routing.routers import Router, RouterInterface
from plait.model.security.policy import Action, Group, Protocol
from plait.model.services import Backend, Service, ServicePort
from plait.model.view.announced import endpoint_of
from plait.model.view.numbering import renumber
from plait.model.view.records import Attachment, Change, Neighbour, PeerPorts, PeerStates, Tunnels, Uplinks
from plait.model.view.view import View
from plait.store import keys
from plait.store.kinds import records_of
from plait.wire.internet import PROTO_TCP, TCP_ACK, TCP_SYN
from plait.wire.openflow.mods import FlushConnections, OneWay

from .outside_scene import CLIENT, GATEWAY_MAC, ROUTER_MAC, TUNNEL, UPLINK, of, switch_of, the_end

VERSIONS = (4, 6)
HOSTS, NODES = ("h1", "h2", "h3"), ("h1", "h2")
NETWORKS = {"wan": 0, "web": 1, "other": 2, "spread": 3}
GATEWAY_HOSTS = {"web": ("h1", "h2"), "other": ("h2", "h1"), "spread": ()}
SHARED = 90
"""The last part of the shared floating IPs."""
FORWARDED, BALANCED, PUBLISHED, BALANCED_BY_HOST = 8010, 8020, 8030, 8040
"""The bases of the published ports, to which a member's host adds its number."""
PORT = 80


def id_of(name: str, network: str = "") -> str:
    """Return the id of an object, as the store demands it. A subnet or a port names its network."""
    return (id_of(network) if network else "") + f"{crc32(name.encode()):08x}"


def _named(name: str, network: str = "") -> dict[str, Any]:
    return {"id": id_of(name, network), "name": name} | ({"network": id_of(network)} if network else {})


WAN, OPEN = id_of("wan"), Group(**_named("open"), ingress=Action.ALLOW, egress=Action.ALLOW)


def address(network: str, last: int, version: int) -> str:
    number = NETWORKS[network]
    v4 = f"10.{number}.0.{last}" if number else f"198.51.100.{last}"
    return v4 if version == 4 else f"2001:db8:{number + 1}::{last or ''}"


def _fixed(network: str, last: int) -> tuple[FixedAddress, ...]:
    return tuple(
        FixedAddress(id_of(f"{network}{each}", network), address(network, last, each)) for each in VERSIONS
    )


def _mac(last: int, version: int = 0) -> str:
    return f"02:00:00:00:{version:02x}:{last:02x}"


class Machine(NamedTuple):
    """`number` is its OpenFlow port, and the last part of its addresses."""

    name: str
    network: str
    host: str
    number: int

    @property
    def id(self) -> str:
        return id_of(self.name, self.network)

    def address(self, version: int) -> str:
        return address(self.network, self.number, version) if self.host else of(version, CLIENT)

    def floating(self, version: int) -> str:
        return address("wan", 100 + self.number, version)


_KINDS = {"plain": "web", "floating": "web", "member": "web", "other": "other", "foreign": "other"}
_KINDS |= {"spread": "spread", "provider": "wan"}
MACHINES = {
    f"{kind}{host[1]}": Machine(f"{kind}{host[1]}", network, host, 10 * tens + int(host[1]))
    for tens, (kind, network) in enumerate(_KINDS.items(), 1)
    for host in (NODES if kind in ("spread", "provider") else HOSTS)
}
OUTSIDE = Machine("outside", "", "", 0)


def of_kind(*kinds: str) -> list[Machine]:
    return [machine for name, machine in MACHINES.items() if name[:-1] in kinds]


def host_address(host: str, version: int) -> str:
    return address("wan", 200 + int(host[1]), version)


def router_address(name: str, version: int) -> str:
    return address("wan", 210 + NETWORKS[name], version)


def live_host(name: str) -> LiveHost:
    uplinks = ("wan",) if name in NODES else ()
    return LiveHost(name=name, vtep=f"172.16.0.{name[1]}", uplinks=uplinks)


def router(name: str, **options: Any) -> Router:
    """Return a router. `options` replace those of its gateway."""
    gateway = replace(RouterGateway(WAN, v6=V6Egress.NAT66, hosts=GATEWAY_HOSTS[name]), **options)
    if gateway.hosts:
        last = 210 + NETWORKS[name]
        gateway = replace(gateway, addresses=_fixed("wan", last), mac=_mac(last))
    return Router(**_named(name), vni=1000 + NETWORKS[name], gateway=gateway)


def _floating_ips(last: int) -> Iterator[tuple[int, FloatingAddress]]:
    for version in VERSIONS:
        place = {"network": WAN, "subnet": id_of(f"wan{version}", "wan")}
        own = {"address": address("wan", last, version), "mac": _mac(last, version)}
        yield version, FloatingAddress(**_named(f"f{last}-{version}"), **place, **own)


def floating_ips(machine: Machine, *, taken_from: Machine | None = None) -> list[FloatingAddress]:
    """Return floating IPs of both IP versions that lead to a machine: its own, or another one's."""
    return [
        replace(
            floating, port=machine.id, port_network=id_of(machine.network), inside=machine.address(version)
        )
        for version, floating in _floating_ips(100 + (taken_from or machine).number)
    ]


def shared_floating_ips(last: int = SHARED) -> list[FloatingAddress]:
    return [replace(floating, router=id_of("web")) for _, floating in _floating_ips(last)]


def publications(member: Machine, base: int, *, at: int | None = SHARED) -> Iterator[Publication]:
    """Yield a port that leads to a member or its service. It is of the shared floating IPs `at`, or else of
    the hosts' addresses."""
    number = base + int(member.host[1])
    for versions in [VERSIONS] if at is None else [(4,), (6,)]:
        floating = None if at is None else id_of(f"f{at}-{versions[0]}")
        inside = tuple(map(member.address, versions))
        target: dict[str, Any] = {"port": member.id, "port_network": id_of("web"), "inside": inside}
        if base in (BALANCED, BALANCED_BY_HOST):
            target = {"service": id_of(f"of-{member.name}")}
        ports = {"protocol": Protocol.TCP, "number": number, "target_port": PORT}
        yield Publication(
            **_named(f"p{number}-{floating}"), network=WAN, floating=floating, **ports, **target
        )


def _records() -> Iterator[Any]:
    yield from map(live_host, HOSTS)
    yield OPEN
    for name, number in NETWORKS.items():
        yield Network(**_named(name), vni=100 + number, physical=None if number else "wan")
        for version in VERSIONS:
            prefix, gateway = (
                f"{address(name, 0, version)}/{24 if version == 4 else 64}",
                address(name, 1, version),
            )
            yield (subnet := Subnet(**_named(f"{name}{version}", name), prefix=prefix, gateway=gateway))
            place = {"network": subnet.network, "subnet": subnet.id, "prefix": prefix}
            if number:
                yield RouterInterface(router=id_of(name), address=gateway, mac=ROUTER_MAC, **place)
    yield from map(router, GATEWAY_HOSTS)
    yield from shared_floating_ips()
    for machine in of_kind("floating", "foreign"):
        yield from floating_ips(machine)
    for member in of_kind("member"):
        last, web = 200 + member.number, id_of("web")
        own = {**_named(f"of-{member.name}"), "mac": _mac(last), "addresses": _fixed("web", last)}
        yield Service(network=web, ports=(ServicePort(Protocol.TCP, PORT, PORT),), **own)
        ips = tuple(map(member.address, VERSIONS))
        yield Backend(service=own["id"], port=member.id, network=web, ips=ips, slots=(0,))
        for base in (FORWARDED, BALANCED, PUBLISHED, BALANCED_BY_HOST):
            yield from publications(member, base, at=SHARED if base < PUBLISHED else None)


def put(*records: Any) -> list[Change]:
    return [Change(type(each), getattr(each, "id", None) or each.name, each) for each in records]


def removed(*records: Any) -> list[Change]:
    return [Change(type(each), each.id, None) for each in records]


def _own_records(host: str) -> Iterator[Change]:
    yield Change(Tunnels, "", Tunnels(((Transport.VXLAN, TUNNEL),)))
    others = tuple(each for each in HOSTS if each != host)
    ports = tuple((each, 60000 + 2 * int(each[1]), 60001 + 2 * int(each[1])) for each in others)
    yield from (Change(PeerPorts, "", PeerPorts(ports)), Change(PeerStates, "", PeerStates(others)))
    if host in NODES:
        last = 200 + int(host[1])
        yield Change(Uplinks, "", Uplinks((("wan", UPLINK),)))
        yield from put(
            HostSnatAddresses(host=host, network=WAN, mac=_mac(last), addresses=_fixed("wan", last))
        )
        # The wire finds the real MAC.
        lasts = {1, SHARED, SHARED + 1, 201, 202, 211, 212}
        lasts |= {each.number + base for each in MACHINES.values() for base in (0, 100)}
        yield from put(
            *(Neighbour(WAN, each.address, GATEWAY_MAC) for n in lasts for each in _fixed("wan", n))
        )


class _Tracker(Tracker):
    def flush(self, wanted: FlushConnections) -> None:
        def fits(way: OneWay, ends: Ends) -> bool:
            addresses = (None if each is None else int(ip_address(each)) for each in (way.src, way.dst))
            own = ends.source, ends.target, ends.source_port, ends.target_port
            pairs = zip((*addresses, way.src_port, way.dst_port), own, strict=True)
            return wanted.protocol in (0, ends.protocol) and all(one in (None, other) for one, other in pairs)

        def is_flushed(connection: Connection) -> bool:
            return fits(wanted.original, connection.asked) and fits(wanted.reply, connection.answered)

        for zone, known in self._zones.items():
            if wanted.zone in (None, zone):
                self._zones[zone] = {ends: each for ends, each in known.items() if not is_flushed(each)}


class _Host:
    """A switch that follows its view as under an agent: removed translations lose their connections."""

    def __init__(self, name: str, changes: Iterable[Change]) -> None:
        self.view, self.tracker = View(name), _Tracker()
        self.view.apply(renumber(self.view, self.view.apply(changes)))
        self.compiler, self._translations = Compiler(self.view), Translations(self.view)
        self.compiler.update_all()
        self._translations.update(mapping_owners(self.view))
        self.switch = switch_of(self.compiler)

    def change(self, changes: Iterable[Change]) -> None:
        dirty = self.view.apply(changes)
        dirty |= self.view.apply(renumber(self.view, dirty))
        self.compiler.update(dirty)
        self.switch = switch_of(self.compiler)
        for mapping in self._translations.update(self._translations.touched_by(dirty)):
            for connections in () if mapping in self._translations else mapping.connections:
                self.tracker.flush(connections)

    def fail_over(self) -> None:
        """Remove the first bucket of each group, as if its port were down. A bucket begins with its size."""
        for id, group in self.switch.groups.items():
            self.switch.groups[id] = replace(
                group, buckets=group.buckets[int.from_bytes(group.buckets[:2]) :]
            )


class Lost(Exception):
    """A packet has not reached the other end of its connection."""


class Cloud:
    """All machines are in the security groups `groups`. `records` replace or extend the usual ones.

    `passes` counts the passes through the connection trackers. `learned` has the host at which the wire last
    saw each source MAC. `on_trace` is called with the host and the trace of each packet.
    """

    def __init__(self, *records: Any, groups: tuple[str, ...] = ()) -> None:
        self.machines, self._groups, self.passes = dict(MACHINES), groups, 0
        self.learned: dict[int, str] = {}
        self.on_trace: Callable[[str, Trace], None] = lambda host, trace: None
        self._records = [*_records(), *records]
        common = put(*self._records)
        self.hosts = {
            name: _Host(name, [*common, *_own_records(name), *self._places(name, MACHINES.values())])
            for name in HOSTS
        }

    def stored(self) -> dict[str, bytes]:
        """Return the records of the store at the start, with those that the agents write."""
        own = (change.value for host in HOSTS for change in _own_records(host))
        ports = [self._port(machine) for machine in MACHINES.values()]
        stored = {keys.host(host): encode(live_host(host)) for host in HOSTS}
        for each in (*self._records, *ports, *(each for each in own if isinstance(each, HostSnatAddresses))):
            stored |= {} if isinstance(each, LiveHost) else records_of(each)
        for port in ports:
            host = port.host or ""
            status = PortStatus(port=port.id, host=host, state=PortState.UP, sequence=port.sequence)
            stored[keys.status(host, port.id)] = encode(status)
            stored[keys.reach(port.network, port.id, host)] = encode(endpoint_of(port, host, ()))
        return stored

    def change(self, changes: list[Change]) -> None:
        for host in self.hosts.values():
            host.change(changes)

    def move(self, name: str, to: str) -> None:
        machine = self.machines[name] = self.machines[name]._replace(host=to)
        gone = [Change(kind, machine.id, None) for kind in (Port, Attachment, Endpoint)]
        for host in HOSTS:
            self.hosts[host].change([*gone, *self._places(host, [machine])])

    def _port(self, machine: Machine) -> Port:
        name, network, host, number = machine
        own = {"mac": _mac(number), "addresses": _fixed(network, number)}
        return Port(**_named(name, network), host=host, groups=self._groups, **own)

    def _places(self, host: str, machines: Iterable[Machine]) -> Iterator[Change]:
        for machine in machines:
            id, port = machine.id, self._port(machine)
            if machine.host == host:
                yield Change(Port, id, port)
                yield Change(Attachment, id, Attachment(id, machine.number))
            else:
                yield Change(Endpoint, id, endpoint_of(port, machine.host, ()))

    def send(self, sender: Machine, packet: Packet) -> tuple[Machine, Packet]:
        """Return the receiver of a machine's packet, and the packet as it arrives. Raises Lost."""
        if sender is OUTSIDE:
            return self._on_wire("", _with(packet, eth_src=mac_number(GATEWAY_MAC)))
        sender = self.machines[sender.name]
        own, hop = _mac(sender.number), mac_number(ROUTER_MAC)
        if sender.network == "wan":
            request = packets.request(own, address_of(packet, "src"), address_of(packet, "dst"))
            end = the_end(self.hosts[sender.host].switch.trace(request, sender.number))
            hop = end.packet.fields["eth_src"] if isinstance(end, Answered) else mac_number(GATEWAY_MAC)
        return self._in_switch(
            sender.host, sender.number, _with(packet, eth_src=mac_number(own), eth_dst=hop)
        )

    def _in_switch(self, name: str, ofport: int, packet: Packet, **tunnel: int) -> tuple[Machine, Packet]:
        host = self.hosts[name]
        trace = host.switch.trace(packet, ofport, tracker=host.tracker, **tunnel)
        self.passes += len(trace.tracked)
        self.on_trace(name, trace)
        match the_end(trace):
            case Sent(_, tun_id, vtep, _, sent):
                source = int(ip_address(live_host(name).vtep))
                return self._in_switch(f"h{vtep & 0xFF}", TUNNEL, sent, tun_id=tun_id, tun_src=source)
            case Delivered(ofport, sent) if ofport == UPLINK:
                self.learned[sent.fields["eth_src"]] = name
                return self._on_wire(name, sent)
            case Delivered(ofport, sent):
                return next(each for each in MACHINES.values() if each.number == ofport), sent
            case end:
                raise Lost(f"{name}, table {trace.steps[-1].table}: {getattr(end, 'reason', end)}")

    def _on_wire(self, sender: str, packet: Packet) -> tuple[Machine, Packet]:
        """Send a packet to the host that answers for its destination, or else for the router of that."""
        target = address_of(packet, "dst")
        if target in CLIENT:
            return OUTSIDE, packet
        version = 6 if ":" in target else 4
        routers = (each for each in ("web", "other") if target.startswith(address(each, 1, version)[:-1]))
        for hop in (target, *(router_address(each, version) for each in routers)):
            request = packets.request(GATEWAY_MAC, address("wan", 1, version), hop)
            # A switch sends no frame back by the port that it came from, but the external gateway does.
            is_on_link = hop.startswith(address("wan", 1, version)[:-1]) and hop == target
            for name in (each for each in NODES if each != sender or not is_on_link):
                if isinstance(end := self.hosts[name].switch.trace(request, UPLINK).ends[0], Answered):
                    return self._in_switch(name, UPLINK, _with(packet, eth_dst=end.packet.fields["eth_src"]))
        raise Lost(f"no host answers for {target}")


def _with(packet: Packet, **fields: int) -> Packet:
    return Packet({**packet.fields, **fields}, packet.size_bytes)


class Conversation:
    """An open connection. `server` has received it from the address `seen_as`. Raises Lost."""

    def __init__(
        self,
        cloud: Cloud,
        client: Machine,
        target: str,
        port: int,
        *,
        source_port: int,
        protocol: str = "tcp",
    ) -> None:
        self._cloud, self.client, self._name = cloud, client, f"{client.name} > {target} {protocol} {port}"
        source = client.address(6 if ":" in target else 4)
        request = getattr(packets, protocol)(0, 0, source, target, port)
        self._request = _with(request, **{f"{protocol}_src": source_port})
        self.server, arrived = cloud.send(client, self._flagged(self._request, TCP_SYN))
        self.seen_as, self._answer = address_of(arrived, "src"), packets.answer(arrived, 0, 0)
        self.answer(TCP_SYN | TCP_ACK)
        self.ask()

    def __str__(self) -> str:
        return self._name

    def ask(self) -> None:
        self._pass(self.client, self._flagged(self._request, TCP_ACK), self.server, self._answer)

    def answer(self, flags: int = TCP_ACK) -> None:
        self._pass(self.server, self._flagged(self._answer, flags), self.client, self._request)

    def _pass(self, sender: Machine, packet: Packet, receiver: Machine, its_own: Packet) -> None:
        reached, arrived = self._cloud.send(sender, packet)
        if reached != receiver or ends_of(arrived.fields) != ends_of(its_own.fields).back:
            ends = (address_of(arrived, end) for end in ("src", "dst"))
            raise Lost("it reaches {} from {} at {}".format(reached.name, *ends))

    @staticmethod
    def _flagged(packet: Packet, flags: int) -> Packet:
        return _with(packet, tcp_flags=flags) if packet.fields["ip_proto"] == PROTO_TCP else packet
