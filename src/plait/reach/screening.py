"""A check of other hosts' records against facts that those hosts can't write."""

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing

from plait.model.entities import LiveHost
from plait.reach.hosts import HostDown, HostEvent, HostUp, Living
from plait.reach.refusals import Refusals

Check = Callable[[LiveHost], LiveHost | str]
"""Returns the part of a host's record that counts, or why it is refused."""
_RECHECK = "recheck"


class HostScreen:
    """Reports a host as dead while its record is refused. Without a check it costs nothing."""

    def __init__(self) -> None:
        self._check: Check | None = None
        self._refusals = Refusals()
        self._callers: set[asyncio.Queue[HostEvent | str | None]] = set()

    def check_by(self, check: Check, refusals: Refusals) -> None:
        """Set the check, before the first caller follows the hosts."""
        self._check, self._refusals = check, refusals

    def recheck(self) -> None:
        """Check all records again, because the facts have changed."""
        for queue in self._callers:
            queue.put_nowait(_RECHECK)

    def around(self, source: Living) -> Living:
        return lambda: source() if self._check is None else self._screened(source)

    async def _screened(self, source: Living) -> AsyncGenerator[HostEvent, None]:
        queue: asyncio.Queue[HostEvent | str | None] = asyncio.Queue()
        verdicts: dict[str, tuple[LiveHost, HostEvent]] = {}

        async def carry() -> None:
            try:
                async with aclosing(source()) as events:
                    async for event in events:
                        queue.put_nowait(event)
            finally:
                queue.put_nowait(None)

        self._callers.add(queue)
        carrying = asyncio.create_task(carry())
        try:
            while (item := await queue.get()) is not None:
                match item:
                    case str():
                        for name, (record, before) in verdicts.items():
                            if (verdict := self._judge(record)) != before:
                                verdicts[name] = record, verdict
                                yield verdict
                    case HostUp(record):
                        verdicts[record.name] = record, (verdict := self._judge(record))
                        yield verdict
                    case HostDown(name):
                        verdicts.pop(name, None)
                        self._refusals.forget(f"host {name}")
                        yield item
                    case _:
                        yield item
            await carrying
        finally:
            self._callers.discard(queue)
            carrying.cancel()
            await asyncio.gather(carrying, return_exceptions=True)

    def _judge(self, record: LiveHost) -> HostEvent:
        verdict = self._check(record) if self._check else record
        if isinstance(verdict, str):
            self._refusals.refuse(f"host {record.name}", verdict)
            return HostDown(record.name)
        self._refusals.forget(f"host {record.name}")
        return HostUp(verdict)
