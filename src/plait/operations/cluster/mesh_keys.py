"""`plait host keys` and `plait host rotate-key`."""

import time
from typing import TYPE_CHECKING, Literal, TypedDict

import click

from plait.intent.cluster.mesh_keys import HostKey, host_keys, request_keys
from plait.intent.errors import some
from plait.operations.operation import Context, names_of, operation
from plait.operations.results import Columns, Result, tabulated

if TYPE_CHECKING:
    pass

COLUMNS = Columns(("name", "state", "made", "public_key"))
_PAUSE_S = 0.5


class HostKeyRow(TypedDict):
    """A host's WireGuard key. `made` is its creation date in UTC, or None if the agent is too old."""

    name: str
    state: Literal["in use", "requested", "changing"]
    made: str | None
    public_key: str


@operation("host keys", "plait host keys", only_reads_store=True)
async def keys(context: Context) -> Result[list[HostKeyRow]]:
    """List the hosts' public WireGuard keys. Each host replaces its key after 90 days."""
    return tabulated([_row(each) for each in (await host_keys(context.store)).values()], COLUMNS)


@operation("host rotate-key", "plait host rotate-key h1", "plait host rotate-key --all")
@click.argument("hosts", metavar="[HOST]...", nargs=-1, shell_complete=names_of("host"))
@click.option("--all", "is_for_all", is_flag=True, help="Rotate the keys of all hosts at once.")
@click.option(
    "--force", is_flag=True, help="Do not wait for stopped or older agents. Their hosts lose packets."
)
@click.option(
    "--timeout",
    "timeout_s",
    type=click.FloatRange(min=0),
    default=120,
    show_default=True,
    metavar="SECONDS",
    help="How long to wait for the new keys; 0 does not wait.",
)
async def rotate_key(
    context: Context, hosts: tuple[str, ...], is_for_all: bool, force: bool, timeout_s: float
) -> Result[list[HostKeyRow]]:
    """Rotate the WireGuard keys of hosts, without packet loss.

    A host whose agent does not run stays `requested`, and replaces its key when it returns.
    """
    import asyncio

    if bool(hosts) == is_for_all:
        raise click.UsageError("either name hosts, or choose --all")
    chosen = set(await request_keys(context.store, hosts or None, force=force))
    deadline = time.monotonic() + timeout_s
    while True:
        found = [key for name, key in (await host_keys(context.store)).items() if name in chosen]
        awaited = [key for key in found if key.is_requested and key.has_agent]
        if not awaited or not timeout_s:
            return tabulated([_row(each) for each in found], COLUMNS)
        if time.monotonic() > deadline:
            names = some("host", [key.record.name for key in awaited])
            reason = next((key.problem for key in awaited if key.problem), "see 'plait host keys'")
            raise click.ClickException(f"no new key on {names} after {timeout_s:g} s, still trying; {reason}")
        await asyncio.sleep(_PAUSE_S)


def _row(key: HostKey) -> HostKeyRow:
    record = key.record
    return {
        "name": record.name,
        "state": "changing" if record.detour_key else "requested" if key.is_requested else "in use",
        "made": time.strftime("%Y-%m-%d", time.gmtime(record.key_made_at)) if record.key_made_at else None,
        "public_key": record.public_key,
    }
