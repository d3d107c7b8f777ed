"""This host on the link of its direct ranges: it announces its MAC there, and learns those of the gateways.

    options --> DirectHere --> ARP, ND out of the uplink --> the gateway's answer --> DirectHere

Other hosts take the MAC from this host's record and never resolve it. So it is announced periodically,
because a switch that has aged it out would flood endpoints' packets to all its ports.

The ranges have a MAC of their own, because frames to the host's MAC reach its kernel.
"""

from collections.abc import Iterator, Mapping

import structlog
from msgspec.structs import replace

from plait.agent.driver import Driver
from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.agent.punts.dispatch import Punted, PuntService
from plait.agent.punts.router_advertisements import Send
from plait.features.direct.connections import NumberedConnections
from plait.features.direct.flows import Here, here_of
from plait.flows.punt import Punt
from plait.model.entities import LiveHost
from plait.model.segments import DirectLink
from plait.model.view.direct import conflicts
from plait.model.view.lens import Lens
from plait.model.view.records import Change, DirectHere
from plait.tasks import wait_at_most
from plait.wire.openflow.actions import output
from plait.wire.resolution import Sender, decode_answer, encode_question

log = structlog.get_logger("plait.direct")

REFRESH_S = 30.0
"""Switches forget a MAC after 300 s (IEEE 802.1D); a gateway with another MAC is found after this time."""
RETRY_S = 1.0


def parts(driver: Driver) -> Iterator[Part]:
    """Yield the parts, also without a link: they then remove what the state cache has of a former one."""
    engine, switch, link = driver.engine, driver.switch, driver.config.direct_link
    yield LinkPresence(engine, link, switch.put_out)
    yield NumberedConnections(engine, switch.put_out, switch.flows_with, is_wanted=link is not None)


class LinkPresence(Part):
    """Announces this host on the link, and resolves its gateways.

    If `link` is None, this host takes no part, regardless of its state cache.
    """

    def __init__(self, engine: Engine, link: DirectLink | None, send: Send) -> None:
        self._engine = engine
        self._link = link
        self._send = send
        self._wake = engine.wakes_on("direct here", "direct link", "uplinks")
        known = engine.view.get(DirectHere, "")
        if link != (known and known.link):
            engine.change([Change(DirectHere, "", None if link is None else DirectHere(link))])
        if link is not None:
            self._engine.components.set("direct", "waiting for the view")

    def punts(self) -> Mapping[Punt, PuntService]:
        return {Punt.DIRECT_GATEWAY: self.receive_answer}

    def receive_answer(self, punted: Punted) -> None:
        """Take a gateway's answer. Raises MalformedMessage."""
        answer, known = decode_answer(punted.frame), self._engine.view.get(DirectHere, "")
        if known is None or answer.mac is None or (answer.address, answer.mac) in known.gateway_macs:
            return
        if any(each.gateway == answer.address for each in known.link.ranges):
            log.info("gateway of direct ranges", address=answer.address, mac=answer.mac)
            macs = dict(known.gateway_macs) | {answer.address: answer.mac}
            found = replace(known, gateway_macs=tuple(sorted(macs.items())))
            self._engine.change([Change(DirectHere, "", found)])

    def describe(self, here: LiveHost) -> LiveHost:
        return replace(here, direct=self._link)

    def switch_connected(self) -> None:
        """Announce again: the bridges of a new switch know no MAC."""
        self._wake.set()

    async def run(self) -> None:
        """Run for ever, if this host has a link."""
        if self._link is None:
            return
        await self._engine.gate.opened()
        while True:
            self._wake.clear()
            await self._engine.switch_idle()
            here = here_of(Lens(self._engine.view))
            if here is not None:
                await self._announce(here)
            problem = self._problem(self._link, here)
            self._engine.components.set("direct", problem or "ok")
            await wait_at_most(self._wake, RETRY_S if problem else REFRESH_S)

    async def _announce(self, here: Here) -> None:
        """Resolve the gateway. A request for the host's own address announces it (RFC 5227, section 3)."""
        for each in here.link.ranges:
            question = encode_question(Sender(here.link.mac, each.own), each.gateway or each.own)
            await self._send(question, output(here.uplink))

    def _problem(self, link: DirectLink, here: Here | None) -> str:
        """Return why packets still use tunnels, and the remedy; "" if they don't."""
        view = self._engine.view
        if here is None:
            others = (other for name, other in conflicts(list(view.all(LiveHost))) if name == view.host)
            if (other := next(others, None)) is None:
                return f"waiting for the uplink to {link.physical!r}, and for this host's record"
            return f"host {other!r} has addresses of direct_ranges, so tunnels are used: choose other ranges"
        known = dict(here.direct.gateway_macs)
        silent = [each.gateway for each in link.ranges if each.gateway and each.gateway not in known]
        if silent:
            return f"gateway {silent[0]} does not answer on {link.physical!r}: check option direct_gateways"
        return ""
