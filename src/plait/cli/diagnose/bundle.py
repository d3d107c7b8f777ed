"""`plait bundle`: collects the parts of the archive, and notes those that are unavailable."""

import asyncio
import json
import os
import platform
import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, TypedDict
from urllib.parse import parse_qs, unquote

import click
import msgspec

from plait import __version__
from plait.agent.api.calls import CallFailed
from plait.agent.options.config import Config
from plait.agent.options.option import declared
from plait.cli.commands import local_command
from plait.cli.session import BUNDLE_SCHEME, Session, socket_option
from plait.diagnose.bundle import archive
from plait.diagnose.bundle.redaction import Redactor
from plait.net.processes import programs
from plait.runtime import own_modules
from plait.runtime.input_file import read_text
from plait.runtime.tasks import closed_after
from plait.store import keys
from plait.store.api import Snapshot, StoreError, split_notices
from plait.store.open import split_url
from plait.store.url import PASSWORD_VARIABLE

PATIENCE_S = 60.0
"""The time that each part may take."""
CALLS = ("status", "flows", "audit", "peers", "fast_path", "rule_counters")
"""Calls of the agent's socket; none changes anything."""
_PLAIT = (sys.executable, "-P", "-m", "plait.cli.main")
SETTINGS = (*_PLAIT, "config", "show", "-o", "json")
PROGRAMS = {
    "host/settings.json": SETTINGS,
    "host/doctor.json": (*_PLAIT, "doctor", "-o", "json"),
    "host/metrics.txt": (*_PLAIT, "metrics"),
    "host/addresses.txt": ("ip", "-details", "-statistics", "address"),
    "host/routes.txt": ("ip", "route", "show", "table", "all"),
    "host/log.txt": ("journalctl", "--unit=plait-*", "--lines=5000", "--no-pager", "--output=short-iso"),
}


class Bundled(TypedDict):
    """`name` is the archive. `missing`: the parts that could not be collected, with the reason."""

    name: str
    parts: list[str]
    missing: dict[str, str]


@local_command("plait bundle case.zip", "plait --store bundle:case.zip status")
@socket_option
@click.argument("file", required=False, type=click.Path(dir_okay=False, path_type=Path))
def bundle(session: Session, file: Path | None) -> None:
    """Write an archive for support to FILE [default: plait-HOST-TIME.zip].

    The archive contains the store's records of all projects, this host's flows, settings and log, and the
    findings of 'plait doctor'. It has names and addresses, but no keys, tokens, passwords or user data. With
    --store bundle:FILE, the read-only commands work on the archive on any machine: status, flows, trace, why
    and the lists.
    """
    if session.store_url.startswith(BUNDLE_SCHEME):
        raise click.UsageError("--store names a bundle already: copy that file")
    now = datetime.now(UTC)
    file = file or Path(f"plait-{platform.node()}-{now:%Y%m%d-%H%M%S}.zip")
    if file.exists():
        raise click.ClickException(f"{file} exists: name another file")
    session.activity = "collecting"
    parts = _BundleParts(session)
    session.wait(parts.collect())
    members, missing = parts.redacted(now)
    try:
        archive.write(file, members)
    except OSError as error:
        raise click.ClickException(f"{file} can't be written, {error.strerror}: name another file") from None
    reasons: dict[str, list[str]] = {}
    for name, reason in missing.items():
        reasons.setdefault(reason, []).append(name)
    lines = [f"without {', '.join(names)}: {reason}" for reason, names in reasons.items()]
    lines.append(f"wrote {file}: read it with 'plait --store {BUNDLE_SCHEME}{file} status'")
    session.printer.answer(Bundled(name=str(file), parts=list(members), missing=missing), lines)


class _BundleParts:
    """The parts as their sources give them; only `redacted` hands them out."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._stored: Snapshot | None = None
        self._problems: Sequence[str] = ()
        self._notices: Sequence[str] = ()
        self._documents: dict[str, Any] = {}
        self._texts: dict[str, str] = {}
        self._missing: dict[str, str] = {}

    async def collect(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._read_store())
            tasks.create_task(self._ask_agent())
            for name, command in PROGRAMS.items():
                tasks.create_task(self._run(name, command))

    def redacted(self, now: datetime) -> tuple[dict[str, bytes], dict[str, str]]:
        """Return the archive's members, and the missing ones with their reasons."""
        records = {key: item.value for key, item in self._stored.items.items()} if self._stored else {}
        redactor = Redactor(
            (*_secrets_of_host(self._session), *_keys_of_gossip(records.get(keys.GOSSIP_KEYS)))
        )
        missing = redactor.document(dict(sorted(self._missing.items())))
        header = archive.Header(
            plait_bundle=archive.FORMAT,
            version=__version__,
            made_at=f"{now:%Y-%m-%d %H:%M:%S}",
            machine=f"{platform.node()} ({platform.system()} {platform.release()})",
            missing=missing,
        )
        documents = {archive.HEADER: header, **redactor.document(self._documents)}
        if self._stored is not None:
            kept, left_out = redactor.records(records)
            documents[archive.STORE] = archive.StoreCopy(
                revision=self._stored.revision,
                records=kept,
                problems=tuple(map(redactor.text, self._problems)),
                notices=tuple(map(redactor.text, self._notices)),
                left_out=left_out,
            )
        members = {
            name: msgspec.json.format(msgspec.json.encode(each), indent=1) for name, each in documents.items()
        }
        members |= {name: redactor.text(text).encode() for name, text in self._texts.items()}
        return dict(sorted(members.items())), missing

    async def _read_store(self) -> None:
        try:
            self._session.refuse_missing_store()
            async with closed_after(self._session.open_store()) as store, asyncio.timeout(PATIENCE_S):
                problems, self._notices = split_notices(await store.problems())
                self._problems = tuple(map(str, problems))
                self._stored = await store.snapshot(keys.ROOT)
        except (StoreError, TimeoutError) as error:
            self._missing[archive.STORE] = str(error) or f"the store gave no answer in {PATIENCE_S:g} s"

    async def _ask_agent(self) -> None:
        async def ask(call: str) -> None:
            try:
                self._documents[archive.of_agent(call)] = await self._session.call(call, timeout_s=PATIENCE_S)
            except CallFailed as error:
                self._missing[archive.of_agent(call)] = str(error)

        await asyncio.gather(*map(ask, CALLS))

    async def _run(self, name: str, command: Sequence[str]) -> None:
        chosen = {"PLAIT_STORE": self._session.store_option, "PLAIT_SOCKET": self._session.socket_option}
        env = own_modules.environment() | {variable: value for variable, value in chosen.items() if value}
        try:
            done = await asyncio.to_thread(programs.run, *command, env=env, timeout_s=PATIENCE_S)
        except OSError as error:
            self._missing[name] = f"{command[0]}: {error.strerror}"
            return
        output, errors = done.stdout, done.stderr
        if not output:
            self._missing[name] = " ".join(errors.removeprefix("plait: ").split()) or "no output"
        elif name.endswith(".json"):
            self._documents[name] = json.loads(output)
        else:
            self._texts[name] = output


def _secrets_of_host(session: Session) -> Iterator[str]:
    """Yield the secrets in this host's options and environment, and in the files that they name."""
    options = [each.name for each in declared(Config) if each.option.is_secret]
    yield from (str(session.in_file(name, object)[0] or "") for name in options)
    variables = (PASSWORD_VARIABLE, "PLAIT_TOKEN", *(f"PLAIT_{name.upper()}" for name in options))
    yield from (os.environ.get(each, "") for each in variables)
    files = [os.environ.get("PLAIT_TOKEN_FILE", "")]
    for url in (session.store_url, session.in_file("store", str)[0] or ""):
        with suppress(ValueError):
            parts = split_url(url)
            yield from (parts.password or "", unquote(parts.password or ""))
            files += parse_qs(parts.query).get("password-file", ())
    for file in filter(None, files):
        with suppress(OSError, ValueError):
            yield read_text(Path(file)).strip()


def _keys_of_gossip(record: bytes | None) -> list[str]:
    return re.findall(r"[\w+/=-]{32,}", (record or b"").decode(errors="replace"))
