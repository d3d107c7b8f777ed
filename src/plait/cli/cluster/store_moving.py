"""`plait store dump`, `load`, `copy`, `reopen` and `schema`: for all projects, and not in the API."""

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import BinaryIO, TypedDict, TypeVar

import click

from plait.cli.commands import local_command
from plait.cli.session import Session
from plait.intent.errors import counted
from plait.net.disk.files import replace_file
from plait.operations.cluster.membership import accept
from plait.operations.operation import examples
from plait.store.moving import dump_file, transfer
from plait.store.open import open_store, refuse_missing, without_password

R = TypeVar("R")

DAY_S = 24 * 3600


class Transferred(TypedDict):
    """`name` is the file or the store that has received the records."""

    name: str
    records: int


class Moved(Transferred):
    """The result of a move. `hosts` use the new store as soon as they are configured for it."""

    hosts: list[str]


class Reopened(TypedDict):
    """`name` is the store's URL."""

    name: str
    was_sealed: bool


@local_command("plait store dump plait.dump")
@click.argument("file", default="-", type=click.Path(dir_okay=False, allow_dash=True))
@click.option(
    "--no-rollback",
    "refuses_rollback",
    is_flag=True,
    help="Fail, and keep FILE, if the store was emptied, restored or replaced since FILE was written.",
)
def dump(session: Session, file: str, refuses_rollback: bool) -> None:
    """Write a backup of all projects to FILE [default: standard output].

    The backup is a consistent snapshot of a running store, and can be loaded into any database. It contains
    keys and the user data of guests, so only its owner may read the file.
    """
    if refuses_rollback and (file == "-" or (Path(file).exists() and not Path(file).is_file())):
        raise click.UsageError(f"--no-rollback can't read an earlier dump from {file!r}: name a regular file")
    session.refuse_missing_store()
    # The file is read first, because another command may write a later dump meanwhile.
    earlier = _earlier_dump(file) if refuses_rollback else None
    backup = _with_stores(session, transfer.dump, session.store_url)
    if earlier is not None and (reason := backup.rollback_from(earlier)):
        raise click.ClickException(
            f"{file!r} is kept, because the store {reason} since that dump: "
            "rename the file if the store is right, as after 'plait store load'; "
            "otherwise load it into an empty store"
        )
    if file == "-":
        click.echo(dump_file.encode(backup), nl=False)
        return
    try:
        _replace(Path(file), dump_file.encode(backup))
    except OSError as error:
        raise click.ClickException(
            f"{file!r} can't be written, {error.strerror}: name another file"
        ) from None
    count = len(backup.records)
    session.printer.answer(
        Transferred(name=file, records=count), [f"wrote {counted(count, 'record')} to {file}"]
    )


@local_command("zcat plait.dump.gz | plait store load - --store redis://10.0.0.5")
@click.argument("file", type=click.File("rb"))
def load(session: Session, file: BinaryIO) -> None:
    """Restore a backup into an empty store. FILE may be - for standard input.

    Running hosts keep their flows until 'plait store accept'. After an interruption, run it again.
    """
    backup = _dump_in(file)
    _with_stores(session, lambda store: transfer.load(store, backup), session.store_url)
    name, count = without_password(session.store_url), len(backup.records)
    session.printer.answer(
        Transferred(name=name, records=count),
        [f"loaded {counted(count, 'record')} into {name}: hosts follow it after 'plait store accept --all'"],
    )


@local_command("plait store copy sqlite:///var/lib/plait/plait.db etcd://10.0.0.5:2379")
@click.argument("source", metavar="FROM")
@click.argument("target", metavar="TO")
@click.option(
    "--grace",
    "grace_s",
    type=click.IntRange(1, 365 * DAY_S),
    default=DAY_S,
    show_default=True,
    metavar="SECONDS",
    help="How long hosts count as alive in TO before their agents use it.",
)
def copy(session: Session, source: str, target: str, grace_s: int) -> None:
    """Move a running cluster to the empty store TO, and make FROM read-only.

    Traffic keeps flowing. Afterwards set the option 'store' on each host and restart its agent, in any order.
    After an interruption, run it again.
    """
    refuse_missing(source)
    name = without_password(target)
    copied = _with_stores(
        session, lambda old, new: transfer.copy(old, new, name=name, grace_s=grace_s), source, target
    )
    lines = [
        f"copied {counted(copied.records, 'record')} to {name}; {without_password(source)} is frozen "
        "(read-only)"
    ]
    if copied.hosts:
        lines.append(
            f"within {grace_s} s, set option store and restart the agent on: {', '.join(copied.hosts)}"
        )
    session.printer.answer(Moved(name=name, records=copied.records, hosts=copied.hosts), lines)


@local_command("plait store reopen --store sqlite:///var/lib/plait/plait.db")
def reopen(session: Session) -> None:
    """Cancel a move: make a store writable again that 'plait store copy' has frozen.

    Hosts that still use this store resume by themselves. Changes that were made in the copy are not brought
    back.
    """
    session.refuse_missing_store()
    was_sealed = _with_stores(session, transfer.reopen, session.store_url)
    name = without_password(session.store_url)
    state = "accepts writes again" if was_sealed else "is not frozen"
    session.printer.answer(Reopened(name=name, was_sealed=was_sealed), [f"{name} {state}"])


@click.command(epilog=examples("plait store schema"))
def schema() -> None:
    """Print the schema from which ovsdb-tool creates the database of an ovsdb:// store."""
    from plait.store.ovsdb.driver import SCHEMA

    click.echo(SCHEMA.read_text(), nl=False)


def _with_stores(session: Session, work: Callable[..., Awaitable[R]], *urls: str) -> R:
    """Do `work` with the stores at `urls`, which it may write even if they are frozen."""
    if any(url.lower().startswith("memory:") for url in urls):
        raise click.UsageError("a 'memory:' store ends with this command: name a file or a server")

    async def call() -> R:
        async with AsyncExitStack() as closing:
            stores = [open_store(url) for url in urls]
            for store in stores:
                closing.push_async_callback(store.close)
            return await work(*stores)

    return session.wait(call())


def _dump_in(file: BinaryIO) -> dump_file.Dump:
    name = repr(getattr(file, "name", "-"))
    return dump_file.decode(dump_file.content_of(file, name), name)


def _earlier_dump(file: str) -> dump_file.Dump | None:
    """Return the dump in a file; None if there is no file. Raises StoreError if it is no whole dump."""
    try:
        with open(file, "rb") as opened:
            return _dump_in(opened)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise click.ClickException(f"{file!r} can't be read, {error.strerror}: name another file") from None


def _replace(path: Path, content: bytes) -> None:
    """Write a file that only its owner can read; an earlier backup stays until the new one is on the disk."""
    if path.exists() and not path.is_file():
        path.write_bytes(content)
    else:
        replace_file(path.resolve(), content, mode=0o600)


@click.group(commands=(dump, load, copy, reopen, schema, accept))
def store() -> None:
    """Back up, restore or move the store, and make hosts accept it."""
