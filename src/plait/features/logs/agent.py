"""The agent's end of `plait logs`.

    logs/<host>/ --> connect to the caller --> ask Docker --> pass on its bytes

Rule 1: without the host's own option this part does not exist, so no record of the store can open a log.
Rule 2: the agent holds one portion of a log at a time, and does not look for lines in it.
Rule 3: all readers share one portion for each pause, so logs take little of the time that starts need.
"""

import asyncio
import time
from collections import Counter
from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing

import msgspec
import structlog
from msgspec.structs import replace

from plait.agent.driver import Driver
from plait.agent.part import Part
from plait.features.forward.answering import answer_requests, called_back
from plait.features.forward.records import CALLBACK_TIMEOUT_S
from plait.features.forward.relay import DATA, END, READY, Broken, Channel
from plait.features.logs.events import FailedCheck
from plait.features.logs.options import LogOptions
from plait.features.logs.records import LogRequest, OpenedLog, request_key
from plait.model.checks import Invalid
from plait.model.codec import decode
from plait.model.engines.container_records import SENDS_LOGS
from plait.net.docker.engine import TROUBLE
from plait.net.docker.logs import DockerLogs, refusal_of
from plait.net.http.unix_http import HttpError
from plait.runtime.tasks import until_one_ends

log = structlog.get_logger("plait.logs")

MAX_LOGS = 48
"""Logs of one host that are open at one time. If all of them stall, they take less than 10 MB."""
MAX_LOGS_OF_CALLER = 32
PAUSE_S = 0.002
"""In this time Docker also collects many lines for one portion."""
_CHECK_LENGTH = 8192
"""So many characters fit into one message, even if JSON escapes each."""


def parts(driver: Driver) -> Iterator[Part]:
    """Yield the part that answers requests, if the host's option allows it."""
    if driver.config.of(LogOptions).remote_logs:
        yield RemoteLogs(driver)


class RemoteLogs(Part):
    """Follows this host's requests, and runs a task for each."""

    abilities = (SENDS_LOGS,)
    only_observes = True

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._sender = LogSender(DockerLogs(driver.config.docker_engine))

    async def run(self) -> None:
        """Run for ever."""
        await answer_requests(self._driver, request_key.prefix(self._driver.config.host), self._answer)

    async def _answer(self, id: str, record: bytes) -> None:
        """Carry out one request. Its caller reports every failure to the user."""
        try:
            request = decode(LogRequest, record)
            async with called_back(self._driver, id, request) as channel:
                about = {"caller": request.caller, "container": request.container[:12]}
                log.info("container's log is requested", **about)
                await self._sender.serve(request, channel)
        except (Invalid, Broken, OSError) as error:
            log.info("log request has ended early", reason=str(error) or "the caller does not answer")
        except Exception:
            log.exception("container's log can't be sent, the agent goes on")


class LogSender:
    """Passes logs from Docker to channels."""

    def __init__(self, docker: DockerLogs) -> None:
        self._docker = docker
        self._open = Counter[str]()
        self._turn = asyncio.Lock()

    async def serve(self, request: LogRequest, channel: Channel) -> None:
        """Send READY and the log, and then END with the reason of a failure. Raises Broken."""
        if self._open[request.caller] >= MAX_LOGS_OF_CALLER:
            await channel.end(f"{request.caller!r} reads {MAX_LOGS_OF_CALLER} logs of this host: close some")
        elif self._open.total() >= MAX_LOGS:
            await channel.end(f"the host sends {MAX_LOGS} logs already: try again later")
        else:
            self._open[request.caller] += 1
            try:
                await until_one_ends(self._send(request, channel), _until_end(channel))
            finally:
                self._open -= Counter([request.caller])

    async def _send(self, request: LogRequest, channel: Channel) -> None:
        """Send until cancelled. The caller's END confirms that it has all bytes. Raises Broken."""
        reason = ""
        try:
            await self._send_log(request, channel)
        except TROUBLE as error:
            reason = refusal_of(error)
        await channel.send(END, reason.encode())
        await asyncio.Event().wait()

    async def _send_log(self, request: LogRequest, channel: Channel) -> None:
        """Raises Broken, and Docker's `TROUBLE`."""
        opened_ns = time.time_ns()
        portions = self._docker.read(
            request.container,
            follows=request.follows,
            tail=request.tail,
            since_ns=request.since_ns,
            until_ns=request.until_ns,
            has_timestamps=request.has_timestamps,
        )
        async with aclosing(portions):
            async with asyncio.timeout(CALLBACK_TIMEOUT_S):
                shown = await self._docker.inspect(request.container)
                check = None
                if run := shown.failed_check:
                    output = run.output[:_CHECK_LENGTH]
                    check = FailedCheck(at=run.end, exit_code=run.exit_code, output=output)
                opened = OpenedLog(shown.config.tty, opened_ns, check)
                try:
                    await anext(portions)
                except HttpError:
                    if check:
                        await channel.send(READY, msgspec.json.encode(replace(opened, is_refused=True)))
                    raise
            await channel.send(READY, msgspec.json.encode(opened))
            await until_one_ends(self._pass_on(portions, channel), channel.beat())

    async def _pass_on(self, portions: AsyncGenerator[bytes, None], channel: Channel) -> None:
        async for portion in portions:
            await channel.send(DATA, portion)
            async with self._turn:
                await asyncio.sleep(PAUSE_S)


async def _until_end(channel: Channel) -> None:
    """Return at the caller's END. Raises Broken if it has left, or sends no heartbeats."""
    while (await channel.receive())[0] != END:
        pass
