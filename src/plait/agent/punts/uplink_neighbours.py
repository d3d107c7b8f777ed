"""Neighbours on external networks: resolved through the uplink, kept as records, and confirmed while in use.

    UPLINK knows no MAC --> asked, the packet waits --> answer --> Neighbour --> flow; the packet is sent on
                                                   \\-> none   --> ICMP error to its sender

`protocols/neighbours.py` has the state machine.

Flows that learn can neither ask nor hold packets, and the kernel would need an address and a route in each
external network. Limit: these packets share one meter, so an endpoint that scans outside delays the first
packets of others.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from time import monotonic

import structlog

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.agent.punts.dispatch import Punted, PuntService
from plait.agent.punts.router_advertisements import Send
from plait.agent.punts.uplink_announcements import uplink_to
from plait.agent.switch.access import SwitchLink
from plait.apps.physical import neighbour_from_match
from plait.flows.address_numbers import link_local_number, mac_number
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.registers import NETWORK
from plait.model.entities import Network, Subnet
from plait.model.networks.addresses import mac_of
from plait.model.routing.external import HostSnatAddresses
from plait.model.routing.routers import Router
from plait.model.view.records import Change, Key, Neighbour, WithheldAddress
from plait.net.ovs.openflow_link import SwitchRefused, SwitchUnavailable
from plait.protocols.neighbours import Forgotten, Learned, Neighbours, Pass, SendQuery, Unreachable, Where
from plait.runtime.tasks import wait_until
from plait.wire.errors import MalformedMessage
from plait.wire.icmp import IcmpError, icmp_error
from plait.wire.internet import ETH_IPV4, ETH_IPV6, ETHERNET_HEADER_BYTES
from plait.wire.offender import offender
from plait.wire.openflow.actions import output, resubmit, set_field
from plait.wire.resolution import Sender, decode_answer, encode_question

log = structlog.get_logger("plait.neighbours")

PORTION = 64
"""Packets sent in one turn."""

Counts = Callable[[], Awaitable[Mapping[tuple[int, str], int]]]
"""Packets that went to neighbours so far, by VNI and address."""


class UplinkNeighbours(Part):
    """Resolves and confirms this host's neighbours on external networks."""

    def __init__(self, engine: Engine, send: Send, counts: Counts) -> None:
        self._engine = engine
        self._send = send
        self._counts = counts
        self._neighbours = Neighbours(random.uniform)
        self._wake = asyncio.Event()
        self._is_swept = True
        self._has_pinned = False
        self._external: dict[int, Network] | None = None
        engine.on_dirty(self._on_dirty, "network", "router", "subnet")

    def punts(self) -> Mapping[Punt, PuntService]:
        return {Punt.UPLINK: self.missing, Punt.NEIGHBOUR: self.receive_answer}

    def missing(self, punted: Punted) -> None:
        """Resolve the neighbour that a packet has to go to, because the switch does not know its MAC."""
        network = self._network_by_vni(punted.vni)
        source, next_hop = _source_and_next_hop(punted)
        mac = punted.frame[6:12].hex(":")
        where = Where(network.id, str(next_hop))
        if not self._is_on_link(network.id, next_hop):
            raise MalformedMessage("next hop", 0, f"{next_hop} is not on network {network.id}")
        sender, version = Sender(mac, str(source)), next_hop.version
        standby = sender_without_address(self._engine.view.host, network.id, version)
        if mac == standby.mac:
            # The source is a shared floating IP of another gateway host, and no neighbour may learn this MAC.
            sender = self._own_address(network.id, version) or standby
        elif not self._is_on_link(network.id, source):
            sender = (
                self._own_address(network.id, version)
                or self._router_address(network.id, mac, version)
                or sender
            )
        self._neighbours.missing(where, sender, punted.frame, monotonic())
        self._wake.set()

    def receive_answer(self, punted: Punted) -> None:
        """Take a neighbour's answer, or its announcement."""
        answer = decode_answer(punted.frame)
        self._neighbours.receive_answer(self._network_by_vni(punted.vni).id, answer, monotonic())
        self._wake.set()

    async def run(self) -> None:
        """Run for ever."""
        await self._engine.gate.opened()
        now = monotonic()
        for known in list(self._engine.view.all(Neighbour)):
            self._neighbours.recall(Where(known.network, known.address), known.mac, now)
        self._is_swept = False
        while True:
            self._forget_unreachable()
            now = monotonic()
            if not self._has_pinned:
                self._has_pinned = True
                self._neighbours.pin(self._upstream_routers(), now)
            if self._neighbours.due(now):
                self._neighbours.confirm(await self._packets_by_neighbour(), now)
            self._neighbours.tick(now)
            await self._apply_output()
            await wait_until(self._wake, self._neighbours.next_deadline())
            self._wake.clear()

    def _on_dirty(self, dirty: set[Key]) -> None:
        if any(key.kind == "network" for key in dirty):
            self._is_swept, self._external = False, None
            self._wake.set()
        if any(key.kind in ("router", "subnet") for key in dirty):
            self._has_pinned = False
            self._wake.set()

    def _upstream_routers(self) -> Iterator[Where]:
        """Yield the next hops that this host needs as a gateway host, whose switch takes over by itself."""
        view = self._engine.view
        for router in view.all(Router):
            if router.gateway is not None and view.host in router.gateway.hosts:
                for subnet in view.members_of(Subnet, "subnets", router.gateway.network):
                    if subnet.gateway is not None:
                        yield Where(subnet.network, subnet.gateway)

    def _forget_unreachable(self) -> None:
        """Forget neighbours on networks that this host has no uplink to any more."""
        if self._is_swept:
            return
        self._is_swept = True
        for known in list(self._engine.view.all(Neighbour)):
            network = self._engine.view.get(Network, known.network)
            if network is None or network.physical is None:
                self._neighbours.forget(Where(known.network, known.address))

    async def _apply_output(self) -> None:
        """Carry out the state machine's output. All neighbours learned in one turn enter the view at once."""
        output = self._neighbours.take_output()
        changes = []
        for action in output:
            match action:
                case Learned(where, mac):
                    log.info(
                        "external neighbour learned", network=where.network, address=where.address, mac=mac
                    )
                    record = Neighbour(where.network, where.address, mac)
                    changes.append(Change(Neighbour, record.id, record))
                case Forgotten(where):
                    log.info("external neighbour removed", network=where.network, address=where.address)
                    changes.append(Change(Neighbour, f"{where.network}/{where.address}", None))
        self._engine.change(changes)
        for count, action in enumerate(output):
            if count % PORTION == PORTION - 1:
                await asyncio.sleep(0)
            match action:
                case SendQuery():
                    await self._send_request(action)
                case Pass(where, mac, frame):
                    await self._send_on_uplink(where.network, frame, to=mac)
                case Unreachable(where, frame):
                    await self._send_unreachable(where, frame)

    async def _send_request(self, asked: SendQuery) -> None:
        version = ip_address(asked.where.address).version
        # Confirm from the host's own address: the endpoint whose packet asked first may be gone.
        is_for_packet = asked.mac is None and asked.sender is not None
        own_address = None if is_for_packet else self._own_address(asked.where.network, version)
        sender = own_address or asked.sender
        view, network = self._engine.view, asked.where.network
        if sender is None or view.get(WithheldAddress, f"{network}/{sender.address}") is not None:
            # A gateway host may have no address there, and no neighbour may learn our MAC for a withheld one.
            sender = sender_without_address(view.host, network, version)
        await self._send_on_uplink(network, encode_question(sender, asked.where.address, to_mac=asked.mac))

    async def _send_on_uplink(self, network: str, frame: bytes, *, to: str | None = None) -> None:
        uplink = uplink_to(self._engine.view, network)
        if uplink is not None:
            away = b"" if to is None else set_field("eth_dst", mac_number(to))
            await self._send(frame, away + output(uplink))

    async def _send_unreachable(self, where: Where, frame: bytes) -> None:
        """Send an error in by the uplink, like an external router, so that it is translated."""
        network = self._engine.view.get(Network, where.network)
        own_address = self._own_address(where.network, ip_address(where.address).version)
        with suppress(MalformedMessage):
            about = offender(frame)
            if network is None or own_address is None or about is None:
                return
            mac = bytes.fromhex(own_address.mac.replace(":", ""))
            source = ip_address(own_address.address).packed
            error = icmp_error(
                IcmpError.NO_HOST, about, source_mac=mac, source=source, to_mac=about.source_mac
            )
            # A packet that is put out as if by a patch port is lost where it meets the connection tracker
            # (seen with Open vSwitch 3.1), so it enters behind that port.
            await self._send(error, NETWORK.set(network.vni) + resubmit(Table.ENTER))

    async def _packets_by_neighbour(self) -> Mapping[Where, int]:
        counts = await self._counts()
        ids = {network.vni: network.id for network in self._engine.view.all(Network)}
        return {Where(ids[vni], address): packets for (vni, address), packets in counts.items() if vni in ids}

    def _network_by_vni(self, vni: int) -> Network:
        if self._external is None:
            networks = self._engine.view.all(Network)
            self._external = {network.vni: network for network in networks if network.physical is not None}
        if (network := self._external.get(vni)) is None:
            raise MalformedMessage("metadata", 0, f"no external network has VNI {vni}")
        return network

    def _own_address(self, network: str, version: int) -> Sender | None:
        """This host's own address on an external network."""
        exit = self._engine.view.get(HostSnatAddresses, f"{network}/{self._engine.view.host}")
        address = exit.address(version) if exit is not None else None
        return None if exit is None or address is None else Sender(exit.mac, address)

    def _router_address(self, network: str, mac: str, version: int) -> Sender | None:
        """The address of the router that has a MAC on an external network."""
        routers = self._engine.view.members_of(Router, "gateways to", network)
        gateways = (router.gateway for router in routers if router.gateway)
        address = next((gateway.address(version) for gateway in gateways if gateway.mac == mac), None)
        return None if address is None else Sender(mac, address)

    def _is_on_link(self, network: str, address: IPv4Address | IPv6Address) -> bool:
        """Whether an address is in a subnet there, or the gateway of one, which may lie outside."""
        subnets = self._engine.view.members_of(Subnet, "subnets", network)
        return any(
            address in ip_network(subnet.prefix) or str(address) == subnet.gateway for subnet in subnets
        )


def sender_without_address(host: str, network: str, version: int) -> Sender:
    """Return the sender of a host's requests on a network where it has no address (RFC 5227, 2.1.1)."""
    mac = mac_of(f"{host}/{network}")
    return Sender(mac, "0.0.0.0" if version == 4 else str(IPv6Address(link_local_number(mac_number(mac)))))


def _source_and_next_hop(punted: Punted) -> tuple[IPv4Address | IPv6Address, IPv4Address | IPv6Address]:
    """The packet's source, and the neighbour that it goes to next. Raises MalformedMessage."""
    frame = punted.frame
    match int.from_bytes(frame[12:14], "big"):
        case ethertype if ethertype == ETH_IPV4 and len(frame) >= ETHERNET_HEADER_BYTES + 20:
            return IPv4Address(frame[26:30]), IPv4Address(punted.next_hop)
        case ethertype if ethertype == ETH_IPV6 and len(frame) >= ETHERNET_HEADER_BYTES + 40:
            return IPv6Address(frame[22:38]), IPv6Address(punted.next_hop_v6)
        case ethertype:
            raise MalformedMessage(
                "packet", 12, f"{ethertype:04x} with {len(frame)} bytes is no whole packet"
            )


async def packets_to_neighbours(switch: SwitchLink) -> dict[tuple[int, str], int]:
    """Return how many packets went to each neighbour, by VNI and address; nothing without a switch."""
    if switch.connection is not None:
        with suppress(SwitchUnavailable, SwitchRefused):
            flows = await switch.connection.dump_flows(table=Table.UPLINK)
            return {
                to: flow.n_packets for flow in flows if (to := neighbour_from_match(flow.match)) is not None
            }
    return {}
