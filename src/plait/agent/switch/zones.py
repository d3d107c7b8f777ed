"""Flush a port's conntrack zones when they change hands, and only then."""

from collections.abc import Iterable, Mapping, Sequence

import structlog

from plait.agent.engine import Engine
from plait.agent.switch.access import SwitchAccess, SwitchLink
from plait.apps.catalogue import PORT_SECURITY
from plait.compile import cookie, cookies_of
from plait.flows.pipeline import Table
from plait.flows.zones import nat_zone
from plait.model.entities import Port
from plait.model.view.records import Attachment, Change, Key, Number
from plait.model.view.view import ZONE
from plait.net.ovs.openflow_link import SwitchRefused, SwitchUnavailable
from plait.wire.openflow.batch import ModError
from plait.wire.openflow.mods import FlushZone
from plait.wire.openflow.oxm import decode_match

log = structlog.get_logger("plait.connections")


class Zones:
    """The zones of this host's ports: numbered as the OpenFlow port, and flushed before another gets it.

    `switch` has no connection yet when the first ports are plugged in, so these use a short one of their own.

        a port gets a number --it had the number before--> attach it as it is
                             --another port had it, or unknown--> flush, then attach it
        a port loses its number --> flush, then the number is free

    A port has two zones: for connections that its policy allows, and for translated ones (`flows/zones.py`).
    The port of each number is kept on disk with the last view (`Number`, space "zone"). So a restarted agent
    flushes the zones of numbers that have another port now, and leaves the others. Without that record it
    asks the switch: a port gets its flows only after the flush, and their cookie names the port.

    The flush is the OpenFlow message NXT_CT_FLUSH_ZONE, because `dpctl/flush-conntrack` of 3.1 can't name a
    datapath beside a zone.
    """

    def __init__(self, engine: Engine, access: SwitchAccess, switch: SwitchLink) -> None:
        self._engine = engine
        self._access = access
        self._switch = switch

    def are_held(self, attachments: Iterable[Attachment]) -> dict[Attachment, bool]:
        """Whether the ports held these numbers before, so that all connections there are their own."""
        return {attachment: self._held_by(attachment.port) == attachment.ofport for attachment in attachments}

    async def take_over(
        self, attachments: Iterable[Attachment]
    ) -> tuple[dict[Attachment, str | None], list[Change]]:
        """Flush the zones of these numbers. Return None for each port, or why its zones can't be flushed, and
        the changes that assign the numbers. The caller applies those at once, with the attachments.

        Until the view is complete, an unknown port at a number with flows is left out: a hypervisor may have
        named the port that the flows are for.
        """
        wanted = list(attachments)
        cookies = {} if self._engine.gate.is_open else await self._cookies_in_switch()
        kept, to_flush = [], []
        for attachment in wanted:
            found = cookies.get(attachment.ofport)
            if found == cookie(PORT_SECURITY.number, Key("station", attachment.port)):
                kept.append(attachment)
            elif found is None or self._engine.view.get(Port, attachment.port) is not None:
                to_flush.append(attachment)
        attachments = kept + to_flush
        problems = await self._flush_zones({attachment.ofport for attachment in to_flush})
        numbers = {
            attachment.ofport: attachment.port
            for attachment in attachments
            if attachment.ofport not in problems
        }
        changes = [
            Change(Number, number.id, None)
            for number in self._engine.view.numbers(ZONE)
            if numbers.get(number.number, number.owner) != number.owner
        ]
        for ofport, port in numbers.items():
            number = Number(ZONE, port, ofport)
            changes.append(Change(Number, number.id, number))
        return {attachment: problems.get(attachment.ofport) for attachment in attachments}, changes

    async def release(self, ports: Iterable[str]) -> None:
        """Flush these ports' zones. If that fails, retry when another port gets the number."""
        held = {port: number for port in ports if (number := self._held_by(port)) is not None}
        problems = await self._flush_zones(set(held.values()))
        flushed = [port for port, number in held.items() if number not in problems]
        self._engine.change(Change(Number, f"{ZONE}/{port}", None) for port in flushed)

    def _held_by(self, port: str) -> int | None:
        number = self._engine.view.get(Number, f"{ZONE}/{port}")
        return None if number is None else number.number

    async def _cookies_in_switch(self) -> dict[int, int]:
        """Return the cookies of the flows that admit ports, by port number; none if they can't be read."""
        mark, mask = cookies_of(PORT_SECURITY.number)
        try:
            async with self._access.briefly() as connection:
                flows = await connection.dump_flows(table=Table.CLASSIFY, cookie=mark, cookie_mask=mask)
        except (SwitchUnavailable, SwitchRefused):
            return {}
        cookies = {decode_match(flow.match).get("in_port"): flow.cookie for flow in flows}
        return {ofport: found for ofport, found in cookies.items() if isinstance(ofport, int)}

    async def _flush_zones(self, ofports: set[int]) -> Mapping[int, str]:
        """Forget the connections of ports; by port number, why that is not possible where it isn't."""
        if not ofports:
            return {}
        zones = [(zone, ofport) for ofport in sorted(ofports) for zone in (ofport, nat_zone(ofport))]
        try:
            errors = await self._send_flushes([FlushZone(zone) for zone, _ in zones])
        except SwitchUnavailable as error:
            problems = {ofport: (zone, str(error)) for zone, ofport in reversed(zones)}
        else:
            refused = {zones[error.index]: error.text for error in errors if error.index is not None}
            problems = {ofport: (zone, text) for (zone, ofport), text in refused.items()}
        if problems:
            _, reason = next(iter(problems.values()))
            log.warning("conntrack zones can't be flushed, trying again", ports=len(problems), reason=reason)
        return {
            ofport: f"conntrack zone {zone} can't be flushed, so the port stays down until it can: {reason}"
            for ofport, (zone, reason) in problems.items()
        }

    async def _send_flushes(self, flushes: Sequence[FlushZone]) -> Sequence[ModError]:
        """Raises SwitchUnavailable."""
        if (opened := self._switch.connection) is not None:
            return await opened.send(flushes)
        async with self._access.briefly() as connection:
            return await connection.send(flushes)
