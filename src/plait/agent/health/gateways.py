"""Probes of the gateways on physical networks, for the verdict of health.

A probe is an ARP request or a neighbour solicitation from this host's own address and MAC there, as the
packets of endpoints leave: so a provider's switch that drops unknown MACs drops the probe, too.
"""

import asyncio
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.agent.punts.dispatch import Punted, PuntService
from plait.agent.switch.access import SwitchLink
from plait.flows.punt import Punt
from plait.model.entities import Problem, Subnet
from plait.model.external import Exit, silent_gateway
from plait.model.host_uplink import is_host_uplink
from plait.model.view.lens import Lens
from plait.model.view.records import Withheld
from plait.protocols.unanswered_probes import UnansweredProbes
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
    network: str
    sender: Sender
    uplink: int


class GatewayProbes(Part):
    """Probes the gateways."""

    def __init__(self, engine: Engine, switch: SwitchLink) -> None:
        self._engine = engine
        self._switch = switch
        self._probes = UnansweredProbes[_Gateway](ROUNDS)
        self._macs: dict[_Gateway, str | None] = {}
        """The MACs of gateways that answered the last probe, so that the next probe is unicast."""

    def punts(self) -> Mapping[Punt, PuntService]:
        return {Punt.NEIGHBOUR: self.receive}

    def receive(self, punted: Punted) -> None:
        """Take a neighbour's answer. Raises MalformedMessage."""
        answer = decode_answer(punted.frame)
        gateway = _Gateway(punted.vni, answer.address)
        # An announcement shows only that one direction works.
        if answer.is_solicited and gateway in self._probes.suspects:
            self._probes.answered(gateway)
            self._macs[gateway] = punted.frame[6:12].hex(":")

    async def run(self) -> None:
        """Run for ever."""
        await self._engine.gate.opened()
        while True:
            probes = dict(self._wanted()) if self._switch.connection is not None else {}
            self._probes.sent(probes)
            macs, self._macs = self._macs, {}
            for gateway, probe in probes.items():
                frame = encode_question(probe.sender, gateway.address, to_mac=macs.get(gateway))
                await self._switch.put_out(frame, output(probe.uplink))
            await asyncio.sleep(ROUND_S)
            silent = self._probes.silent
            self._engine.faults.replace("gateways", (self._problem(each, probes[each]) for each in silent))
            if self._probes.suspects == silent:
                await asyncio.sleep(REST_S - ROUND_S)

    def _wanted(self) -> Iterator[tuple[_Gateway, _Probe]]:
        view = self._engine.view
        lens = Lens(view)
        for exit in (each for each in view.all(Exit) if each.host == view.host):
            network = lens.network(exit.network)
            if network is None or is_host_uplink(network) or not network.enabled:
                continue
            for own in exit.addresses:
                subnet, uplink = view.get(Subnet, own.subnet), lens.uplink(network)
                is_withheld = view.get(Withheld, f"{network.id}/{own.address}") is not None
                if subnet is not None and subnet.gateway and uplink is not None and not is_withheld:
                    probe = _Probe(network.name, Sender(exit.mac, own.address), uplink)
                    yield _Gateway(network.vni, subnet.gateway), probe

    def _problem(self, gateway: _Gateway, probe: _Probe) -> Problem:
        return self._engine.faults.problem(
            f"{silent_gateway(gateway.address, probe.network)} {probe.sender.address}: "
            "check the uplink and its VLAN; if the provider drops unknown MACs, use the host uplink instead"
        )
