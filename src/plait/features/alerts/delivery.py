"""The tasks that send messages and heartbeats. A slow receiver delays only its own task.

There is no queue: a message has all that the journals have not sent at that moment.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

import structlog

from plait.agent.faults import Faults
from plait.features.alerts.faults import NO_HEARTBEAT, UNDELIVERED
from plait.features.alerts.journal import Journal
from plait.features.alerts.messages import HEARTBEAT, notification_of, request_of
from plait.features.alerts.model import Receivers
from plait.features.alerts.webhook import Request, Undelivered
from plait.runtime.retry import Retry

log = structlog.get_logger("plait.alerts")

HEARTBEAT_S = 60.0
FIRST_RETRY_S, LAST_RETRY_S = 5.0, 60.0

Send = Callable[[str, Request], Awaitable[None]]
"""`webhook.send`, or a function like it."""


class Delivery:
    """Sends to the `receivers` from `host`, and reports its failures to `faults`."""

    def __init__(self, host: str, receivers: Receivers, faults: Faults, send: Send) -> None:
        self._host, self._receivers, self._faults, self._send = host, receivers, faults, send
        self._has_news, self._has_judged = asyncio.Event(), asyncio.Event()

    def after_round(self, *, is_on_duty: bool) -> None:
        """Send what the journals have. A heartbeat proves that a host on duty has just judged the cluster."""
        self._has_news.set()
        if is_on_duty:
            self._has_judged.set()
        else:
            self._has_judged.clear()
            self._faults.clear(NO_HEARTBEAT.code)

    async def run(self, journals: Sequence[Journal], on_sent: Callable[[], None]) -> None:
        """Run until cancelled."""
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._send_messages(journals, on_sent))
                if self._receivers.heartbeat_url:
                    tasks.create_task(self._send_heartbeats())
        finally:
            self._faults.clear(UNDELIVERED.code)
            self._faults.clear(NO_HEARTBEAT.code)

    async def _send_messages(self, journals: Sequence[Journal], on_sent: Callable[[], None]) -> None:
        retry = Retry(first_s=FIRST_RETRY_S, last_s=LAST_RETRY_S)
        while await self._has_news.wait():
            self._has_news.clear()
            unsent = [incident for journal in journals for incident in journal.unsent()]
            if unsent:
                notification = notification_of(self._host, unsent)
                try:
                    await self._send(
                        self._receivers.url, request_of(notification, self._receivers.message_format)
                    )
                except Undelivered as error:
                    self._faults.set(UNDELIVERED.code, UNDELIVERED(reason=error))
                    await asyncio.sleep(max(error.retry_after_s, retry.next_delay_s()))
                    self._has_news.set()
                    continue
                log.info(
                    "notification sent", started=len(notification.started), ended=len(notification.ended)
                )
                for journal in journals:
                    journal.mark_sent(unsent)
                on_sent()
            retry.succeeded()
            self._faults.clear(UNDELIVERED.code)

    async def _send_heartbeats(self) -> None:
        retry = Retry(first_s=FIRST_RETRY_S, last_s=LAST_RETRY_S)
        while await self._has_judged.wait():
            self._has_judged.clear()
            try:
                await self._send(self._receivers.heartbeat_url, HEARTBEAT)
            except Undelivered as error:
                self._faults.set(NO_HEARTBEAT.code, NO_HEARTBEAT(reason=error))
                await asyncio.sleep(max(error.retry_after_s, retry.next_delay_s()))
            else:
                retry.succeeded()
                self._faults.clear(NO_HEARTBEAT.code)
                await asyncio.sleep(HEARTBEAT_S)
