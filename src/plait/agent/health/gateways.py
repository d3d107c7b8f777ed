"""Probes of the gateways on physical networks, for the verdict of health and the choice of gateway hosts.

A probe is an ARP request or a neighbour solicitation from this host's own address and MAC there, as the
packets of endpoints leave: so a provider's switch that drops unknown MACs drops the probe, too. Where routers
have gateway hosts, a host without an address probes from none.

Rule 1: an uplink answers from the first answer of a gateway until all of its gateways are silent.
Rule 2: an agent starts with the result of its last run, so a restart moves no router.
"""

import asyncio
from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

from msgspec.structs import replace

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.agent.punts.dispatch import Punted, PuntService
from plait.agent.punts.uplink_neighbours import sender_without_address
from plait.agent.switch.access import SwitchLink
from plait.flows.punt import Punt
from plait.model.entities import LiveHost, Network, Problem, Subnet
from plait.model.health import fault_kinds
from plait.model.routing.host_uplink import is_host_uplink
from plait.model.routing.uplinks import PROBES_GATEWAYS
from plait.model.view.lens import Lens
from plait.model.view.records import Uplinks
from plait.protocols.unanswered_probes import UnansweredProbes
from plait.runtime.tasks import until_tick_s, wait_at_most
from plait.wire.openflow.actions import output
from plait.wire.resolution import Sender, decode_answer, encode_question

REST_S = 4.0
ROUND_S = 1.0
"""RFC 1122, 2.3.2.1: at most one request a second for an address."""
ROUNDS = 4


class _Gateway(NamedTuple):
    vni: int
    address: str


class _Probe(NamedTuple):
    network: Network
    sender: Sender
    uplink: int
    segment: str | None
    """None if no router has gateway hosts there, so that other hosts need no result."""


class GatewayProbes(Part):
    """Probes the gateways. `on_change` is called when the host's record has to be written again."""

    only_observes = True
    abilities = (PROBES_GATEWAYS,)

    def __init__(self, engine: Engine, switch: SwitchLink, *, on_change: Callable[[], None]) -> None:
        self._engine = engine
        self._switch = switch
        self._on_change = on_change
        self._probes: dict[_Gateway, _Probe] = {}
        self._unanswered = UnansweredProbes[_Gateway](ROUNDS)
        self._macs: dict[_Gateway, str | None] = {}
        """The MACs of gateways that answered the last probe, so that the next probe is unicast."""
        last = engine.view.get(LiveHost, engine.view.host)
        self._answering = frozenset(() if last is None else last.answering_uplinks)
        self._wake = engine.wakes_on("gateways to", "uplinks")

    def punts(self) -> Mapping[Punt, PuntService]:
        return {Punt.NEIGHBOUR: self.receive}

    def describe(self, here: LiveHost) -> LiveHost:
        return replace(here, answering_uplinks=tuple(sorted(self._answering)))

    def receive(self, punted: Punted) -> None:
        """Take a neighbour's answer. Raises MalformedMessage."""
        answer = decode_answer(punted.frame)
        gateway = _Gateway(punted.vni, answer.address)
        if gateway not in self._unanswered.suspects:
            return
        probe = self._probes[gateway]
        # An announcement to all shows only that one direction works.
        if answer.is_solicited or punted.frame[:6].hex(":") == probe.sender.mac:
            self._unanswered.answered(gateway)
            self._macs[gateway] = punted.frame[6:12].hex(":")
            if probe.segment is not None:
                self._set_answering(self._answering | {probe.segment})

    async def run(self) -> None:
        """Run for ever."""
        await self._engine.gate.opened()
        while True:
            self._wake.clear()
            await self.send_round()
            if self._probes:
                await asyncio.sleep(ROUND_S)
            self.end_round()
            if self._unanswered.suspects == self._unanswered.silent:
                await wait_at_most(self._wake, until_tick_s(REST_S))

    async def send_round(self) -> None:
        """Send one probe to each gateway. None counts while the switch is unavailable."""
        self._probes = dict(self._wanted_probes())
        sent = self._probes if self._switch.connection is not None else {}
        self._unanswered.sent(sent)
        macs, self._macs = self._macs, {}
        for gateway, probe in sent.items():
            frame = encode_question(probe.sender, gateway.address, to_mac=macs.get(gateway))
            await self._switch.put_out(frame, output(probe.uplink))

    def end_round(self) -> None:
        """Report the gateways and uplinks that are silent."""
        silent = self._unanswered.silent
        self._engine.faults.replace("gateways", map(self._problem, silent))
        possible = {probe.segment for gateway, probe in self._probes.items() if gateway not in silent}
        self._set_answering(self._answering.intersection(possible))

    def _set_answering(self, segments: frozenset[str]) -> None:
        if segments != self._answering:
            self._answering = segments
            self._on_change()

    def _wanted_probes(self) -> Iterator[tuple[_Gateway, _Probe]]:
        lens = Lens(self._engine.view)
        uplinks = lens.get(Uplinks, "") or Uplinks()
        for network in lens.external_networks():
            if (uplink := uplinks.to(network)) is None or is_host_uplink(network) or not network.enabled:
                continue
            gateways = (router.gateway for router in lens.gateways_to(network.id) if router.gateway)
            routed = {fixed.subnet for gateway in gateways if gateway.hosts for fixed in gateway.addresses}
            for subnet in lens.subnets(network.id):
                sender = _own_address(lens, network, subnet)
                if sender is None and subnet.id in routed:
                    sender = sender_without_address(lens.here_is(), network.id, subnet.version)
                if sender is not None and subnet.gateway:
                    probe = _Probe(network, sender, uplink, uplinks.segment(network) if routed else None)
                    yield _Gateway(network.vni, subnet.gateway), probe

    def _problem(self, gateway: _Gateway) -> Problem:
        network, sender, _, _ = self._probes[gateway]
        asking = "this host" if sender.address.startswith(("0.", "fe80:")) else sender.address
        fault = fault_kinds.GATEWAY_SILENT(
            gateway=gateway.address, network=network.name, details=network.title_aside, address=asking
        )
        return self._engine.faults.problem(fault)


def _own_address(lens: Lens, network: Network, subnet: Subnet) -> Sender | None:
    """Return this host's SNAT address in a subnet, unless it is withheld."""
    if (snat := lens.exit(network.id)) is None:
        return None
    own = (fixed.address for fixed in snat.addresses if fixed.subnet == subnet.id)
    usable = (address for address in own if lens.withheld(f"{network.id}/{address}") is None)
    return next((Sender(snat.mac, address) for address in usable), None)
