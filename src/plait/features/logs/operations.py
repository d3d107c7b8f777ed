"""`plait logs`. It is no operation of the API, because those can't wait for a slow reader."""

import asyncio
import os
import sys
import threading
import time
from collections.abc import AsyncGenerator, Generator
from contextlib import aclosing, closing, suppress
from queue import SimpleQueue
from typing import Any

import click

from plait.cli.commands import local_command
from plait.cli.session import Session
from plait.features.logs.events import Event, Stream
from plait.features.logs.printing import LogPrinter, check_text, rows_of
from plait.features.logs.query import LogQuery, since_ns, tail_of
from plait.operations.operation import UsageError
from plait.operations.parameters import Written
from plait.operations.results import Result

_TIME = Written("time", lambda text: since_ns(text, now_ns=time.time_ns()))


@local_command(
    "plait logs api --tail 100 --follow",
    "plait logs shop/db --since 10m --timestamps",
    "plait logs shop-api-1@h2",
)
@click.argument("names", metavar="NAME[@HOST]...", nargs=-1, required=True)
@click.option("-f", "--follow", "follows", is_flag=True, help="Keep printing new lines.")
@click.option(
    "-n",
    "--tail",
    type=Written("lines", tail_of),
    metavar="LINES",
    help="Only the last LINES of each container [default: all].",
)
@click.option(
    "--since",
    type=_TIME,
    metavar="TIME",
    help="Only lines since TIME, like 42m, 2027-01-02T13:23 or a Unix time.",
)
@click.option("--until", type=_TIME, metavar="TIME", help="Only lines before TIME; not with --follow.")
@click.option("-t", "--timestamps", is_flag=True, help="Print the time of each line.")
@click.option("--no-log-prefix", is_flag=True, help="Do not print the container's name before each line.")
@click.option("--raw", is_flag=True, help="Print control characters, such as colours, as they are.")
def logs(
    session: Session,
    names: tuple[str, ...],
    *,
    follows: bool,
    tail: int | None,
    since: int | None,
    until: int | None,
    timestamps: bool,
    no_log_prefix: bool,
    raw: bool,
) -> int:
    """Print the logs of containers or whole services on any host.

    NAME is a container's name or id, a service, APPLICATION/SERVICE, or an application, as in 'plait ps'.
    --follow ends when the named containers stop. For a service it lasts until Ctrl-C, through restarts and
    deployments. JSON output has one object on each line. If a container fails its health check, standard
    error also gets that check's last output.

    A host sends logs only with its option remote_logs. If a log can't be read, the others are still printed,
    and the exit code is 1. With PLAIT_SERVER this needs the token of a member or an admin, and is in the
    API's audit log.
    """
    if session.form == "name":
        raise UsageError("lines of a log have no names", "choose -o json or yaml, or leave it out")
    query, code = LogQuery(names, follows, tail, since or 0, timestamps, until or 0), 0
    with closing(_events(session, query)) as events:
        start = next(events)
        assert start["type"] == "start"
        for note in start["notes"]:
            session.remark(note)
        printer = LogPrinter(
            _write,
            start["containers"],
            is_single=start["is_single"],
            has_prefix=not no_log_prefix,
            is_raw=raw,
        )
        for event in events:
            if event["type"] == "text" and session.is_for_people:
                printer.print(event)
            elif event["type"] == "text":
                for row in rows_of(event, has_timestamps=timestamps):
                    session.send(Result(row, is_streamed=True))
            else:
                printer.end_line()
            if event["type"] == "check":
                _write("stderr", f"plait: {check_text(event)}\n".encode(errors="replace"))
            elif event["type"] == "failure":
                session.remark(f"plait: {event['detail']}")
                code = 1
    return code


def _write(stream: Stream, data: bytes) -> None:
    file = sys.stderr if stream == "stderr" else sys.stdout
    file.buffer.write(data)
    file.buffer.flush()


def _events(session: Session, query: LogQuery) -> Generator[Event, None, None]:
    """Return the events, by the API or by the store."""
    if session.uses_server:
        from plait.features.logs import client

        return client.events(query, session.chosen_project)
    session.refuse_missing_store()
    return _from_thread(_by_store(session, query))


async def _by_store(session: Session, query: LogQuery) -> AsyncGenerator[Event | None, None]:
    from plait.features.logs.reading import Reading
    from plait.features.logs.target import select
    from plait.intent.cluster.containers import Scope
    from plait.runtime.tasks import closed_after

    async with closed_after(session.store) as store:
        selection = await select(store, query.names, Scope(session.project, is_admin=True))
        async with aclosing(Reading(store, query, selection, f"(uid {os.getuid()})").events()) as events:
            async for event in events:
                yield event


def _from_thread(events: AsyncGenerator[Event | None, None]) -> Generator[Event, None, None]:
    """Yield events from a loop in another thread, which sends heartbeats while a pager blocks this one."""
    waiting, room = SimpleQueue[Event | None](), asyncio.Semaphore(1)

    async def pass_on() -> None:
        async with aclosing(events):
            async for event in events:
                if event is not None:
                    waiting.put(event)
                    await room.acquire()

    def work() -> None:
        with runner, suppress(Exception, asyncio.CancelledError):  # The task keeps its error.
            loop.run_until_complete(task)
        waiting.put(None)

    def call(function: Any) -> None:
        with suppress(RuntimeError):  # The loop has ended.
            loop.call_soon_threadsafe(function)

    runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
    loop = runner.get_loop()
    task, thread = loop.create_task(pass_on()), threading.Thread(target=work, daemon=True)
    thread.start()
    try:
        while (event := waiting.get()) is not None:
            yield event
            call(room.release)
        task.result()
    finally:
        call(task.cancel)
        thread.join()
