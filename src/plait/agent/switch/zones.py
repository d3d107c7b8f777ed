"""Conntrack zones: numbered as the port's OpenFlow port, and flushed before another port gets the number.

    a port gets a number --it had the number before--> attach it as it is
                         --another port had it, or unknown--> flush, then attach it
    a port loses its number --> flush, then the number is free

A port has two zones: for connections that its policy allows, and for translated ones (`flows/zones.py`).
The port of each number is kept on disk with the last view (`Number`, space "zone"). So a restarted agent
flushes the zones of numbers that have another port now, and leaves the others.

The flush is the OpenFlow message NXT_CT_FLUSH_ZONE, because `dpctl/flush-conntrack` of 3.1 can't name a
datapath beside a zone. An agent without its state directory flushes all zones; a connection whose next packet
comes from the server then counts as the server's.
"""

from collections.abc import Iterable, Mapping, Sequence

import structlog

from plait.agent.engine import Engine
from plait.agent.switch.access import SwitchAccess, SwitchLink
from plait.flows.zones import nat_zone
from plait.model.view.records import Attachment, Change, Number
from plait.model.view.view import ZONE
from plait.net.openflow_link import SwitchUnavailable
from plait.wire.openflow.batch import ModError
from plait.wire.openflow.mods import FlushZone

log = structlog.get_logger("plait.zones")


class Zones:
    """The zones of this host's ports.

    `switch` has no connection yet when the first ports are plugged in, so these use a short one of their own.
    """

    def __init__(self, engine: Engine, access: SwitchAccess, switch: SwitchLink) -> None:
        self._engine = engine
        self._access = access
        self._switch = switch

    def are_held(self, attachments: Iterable[Attachment]) -> dict[Attachment, bool]:
        """Whether the ports held these numbers before, so that all connections there are their own."""
        return {each: self._held_by(each.port) == each.ofport for each in attachments}

    async def take_over(self, attachments: Iterable[Attachment]) -> dict[Attachment, str | None]:
        """Assign these numbers to the ports. Return None, or why their zones can't be flushed."""
        attachments = list(attachments)
        problems = await self._flush({each.ofport for each in attachments})
        numbers = {each.ofport: each.port for each in attachments if each.ofport not in problems}
        changes = [
            Change(Number, number.id, None)
            for number in self._engine.view.numbers(ZONE)
            if numbers.get(number.number, number.owner) != number.owner
        ]
        for ofport, port in numbers.items():
            number = Number(ZONE, port, ofport)
            changes.append(Change(Number, number.id, number))
        self._engine.change(changes)
        return {each: problems.get(each.ofport) for each in attachments}

    async def let_go(self, ports: Iterable[str]) -> None:
        """Flush these ports' zones. If that fails, retry when another port gets the number."""
        held = {port: number for port in ports if (number := self._held_by(port)) is not None}
        problems = await self._flush(set(held.values()))
        flushed = [port for port, number in held.items() if number not in problems]
        self._engine.change(Change(Number, f"{ZONE}/{port}", None) for port in flushed)

    def _held_by(self, port: str) -> int | None:
        number = self._engine.view.get(Number, f"{ZONE}/{port}")
        return None if number is None else number.number

    async def _flush(self, ofports: set[int]) -> Mapping[int, str]:
        """Forget the connections of ports; by port number, why that is not possible where it isn't."""
        if not ofports:
            return {}
        zones = [(zone, ofport) for ofport in sorted(ofports) for zone in (ofport, nat_zone(ofport))]
        try:
            errors = await self._send([FlushZone(zone) for zone, _ in zones])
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

    async def _send(self, flushes: Sequence[FlushZone]) -> Sequence[ModError]:
        """Raises SwitchUnavailable."""
        if (opened := self._switch.connection) is not None:
            return await opened.send(flushes)
        async with self._access.briefly() as connection:
            return await connection.send(flushes)
