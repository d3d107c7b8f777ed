"""`plait notify`. The API has none of these commands, so no token reads a URL, and no audit log has one."""

import socket
import sys
from typing import Any

import click
from msgspec.structs import replace

from plait.cli.commands import local_command
from plait.cli.session import Session
from plait.features.alerts import webhook
from plait.features.alerts.messages import HEARTBEAT, Notification, format_of, request_of
from plait.features.alerts.model import NOTIFIES, Format, JournalRecord, Receivers
from plait.features.alerts.records import JOURNAL, RECEIVERS
from plait.intent import Intent
from plait.intent.cluster.host_states import host_states
from plait.intent.commit.transactions import Failed, Plan, carry_out
from plait.model.codec import encode
from plait.operations.operation import CommandError, UsageError
from plait.operations.parameters import OneOf
from plait.operations.results import Details, Result
from plait.store.api import Delete, KeyAt, Put, Store, StoreDenied
from plait.store.reads import as_read, readable

notify = click.Group("notify", help="Send the start and the end of each problem to a URL.")


@local_command(
    "plait notify set https://ntfy.sh/my-secret-topic",
    "plait notify set --heartbeat https://hc-ping.com/my-check",
    name="set",
    group=notify,
)
@click.argument("url", required=False)
@click.option(
    "--type",
    "kind",
    type=OneOf(Format),
    help="The kind of receiver [default: by the URL's host, or else json].",
)
@click.option("--heartbeat", metavar="URL", help="A URL that gets a GET request every minute.")
def set_(session: Session, url: str | None, kind: str | None, heartbeat: str | None) -> None:
    """Send a test message to a URL, and store the URL if that works. Run it on a manager.

    A URL that is not given stays as it is. With - it is read from standard input, and so stays out of the
    shell's history.
    """
    if url is None and (heartbeat is None or kind):
        raise UsageError("the URL for messages is missing", "give one, or only --heartbeat URL")
    changes: dict[str, Any] = {}
    if url is not None:
        url = _read_url(url)
        changes |= {"url": url, "message_format": Format(kind) if kind else format_of(url)}
    if heartbeat is not None:
        changes["heartbeat_url"] = _read_url(heartbeat)

    async def work(intent: Intent) -> Result[Any]:
        session.refuse_missing_store()
        await _change(intent.store)  # A host without the right must not send a test that promises messages.
        lines = await _test(
            session, Receivers(**changes), "nothing was changed, so check the URL and try again"
        )
        await _change(intent.store, **changes)
        return Result(await _describe(session), lines, "receiver")

    session.send(session.run(work))


@local_command("plait notify show", group=notify)
def show(session: Session) -> None:
    """Show the receivers' hosts, and the host that sends. The rest of a URL is never shown."""
    row = session.run(lambda intent: _describe(session))
    session.send(Result(row, [Details(row)], "receiver"))


@local_command("plait notify test", group=notify)
def test(session: Session) -> None:
    """Send a test message and a heartbeat from this host."""

    async def work(intent: Intent) -> Result[Any]:
        receivers, _ = await _read(intent.store)
        if not receivers.has_url:
            raise CommandError("no URL is set", "run 'plait notify set URL'")
        lines = await _test(session, receivers, "check this host's egress, or set another URL")
        return Result(await _describe(session), lines, "receiver")

    session.send(session.run(work))


@local_command("plait notify unset", "plait notify unset --heartbeat", group=notify)
@click.option("--heartbeat", is_flag=True, help="Remove only the heartbeat's URL.")
def unset(session: Session, heartbeat: bool) -> None:
    """Remove both URLs. Run it on a manager."""

    async def work(intent: Intent) -> Result[Any]:
        if heartbeat:
            await _change(intent.store, heartbeat_url="")
        else:
            await _change(intent.store, heartbeat_url="", url="")
        line = "the heartbeat is off" if heartbeat else "notifications and the heartbeat are off"
        return Result(await _describe(session), [line], "receiver")

    session.send(session.run(work))


def _read_url(argument: str) -> str:
    """Raises Invalid."""
    if argument == "-":
        argument = sys.stdin.buffer.readline(8 * webhook.MAX_URL).decode("utf-8-sig", "surrogateescape")
    url = argument.strip()
    webhook.parse(url)
    return url


async def _test(session: Session, receivers: Receivers, remedy: str) -> list[str]:
    """Send a request to each URL, and return a line for each. Raises CommandError."""
    message = request_of(Notification(socket.gethostname()), receivers.message_format)
    lines = []
    for what, url, request in (
        ("heartbeat", receivers.heartbeat_url, HEARTBEAT),
        (f"test message ({receivers.message_format})", receivers.url, message),
    ):
        if url:
            try:
                await webhook.send(url, request)
            except webhook.UnknownCheck as error:
                session.warn(f"the {what} to {_host_of(url)} has no effect, because {error}: correct its URL")
                continue
            except webhook.Undelivered as error:
                raise CommandError(f"the {what} to {_host_of(url)} has failed ({error})", remedy) from None
            lines.append(f"{what} sent to {_host_of(url)}")
    return lines


async def _read(store: Store) -> tuple[Receivers, KeyAt]:
    """An unreadable record counts as none, so that `set` repairs it."""
    items = (await store.get([RECEIVERS])).items
    return next(readable(Receivers, items), Receivers()), as_read(items, RECEIVERS)


async def _change(store: Store, **changes: Any) -> None:
    async def plan(failed: Failed) -> Plan[None]:
        before, unchanged = await _read(store)
        after = replace(before, **changes)
        return Plan(
            None, [unchanged], [Put(RECEIVERS, encode(after)) if after.has_url else Delete(RECEIVERS)]
        )

    try:
        await carry_out(store, plan, "the receiver of notifications")
    except StoreDenied:
        raise CommandError("this host may not change notifications", "run the command on a manager") from None


async def _describe(session: Session) -> dict[str, str | None]:
    """Return the settings without their secrets, and warn if no agent would use them."""
    store = session.store
    receivers, _ = await _read(store)
    running = [state.live for state in await host_states(store) if state.live and state.health]
    able = {host.name for host in running if NOTIFIES in host.abilities}
    if receivers.has_url and not able:
        session.warn("no running agent can send notifications: start or upgrade one")
    journal = next(readable(JournalRecord, (await store.get([JOURNAL])).items), JournalRecord())
    return {
        "receiver": _host_of(receivers.url),
        "type": str(receivers.message_format) if receivers.url else None,
        "heartbeat": _host_of(receivers.heartbeat_url),
        "sender": journal.host if receivers.has_url and journal.host in able else None,
    }


def _host_of(url: str) -> str | None:
    return webhook.parse(url).hostname if url else None
