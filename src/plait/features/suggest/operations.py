"""`plait suggest`. The operation streams parts of a recording; the command merges them and keeps the file."""

import json
import math
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import msgspec

from plait.api.protocol import Output
from plait.api.resource import ApiExtension, P, Resource
from plait.cli import interrupts
from plait.cli.commands import OperationCommand
from plait.cli.session import Session
from plait.features.suggest.parameters import RecordingFile
from plait.intent import Intent
from plait.intent.errors import IntentError
from plait.net.disk.files import replace_file
from plait.operations.operation import CommandError, Context, UsageError, operation
from plait.operations.parameters import SECONDS
from plait.operations.results import Result
from plait.runtime.input_file import read_bytes
from plait.store.api import StoreError

if TYPE_CHECKING:
    from plait.features.suggest.recording import Recording

LONGEST_S, RETRY_S = 60.0, 2.0
LAST_PARTS = 3
"""The parts that a server has to send after Ctrl-C, until they have all earlier connections."""
_OF_LOOKUPS = "lookups", "allowed_lookups", "own_addresses"
"""The fields of a part that only --lookups prints."""

Watch = Callable[[float, Callable[["Recording"], None]], object]
PortNetworks = Callable[[str], Mapping[str, str]]
"""Returns the networks of a project's ports, by the ports' names."""


@operation(
    "suggest",
    "plait suggest --for 1h --record shop.traffic > rules.yaml",
    "plait suggest --traffic monday.traffic --traffic sunday.traffic",
    "plait suggest --drops > more-rules.yaml",
)
@click.option("--for", "duration_s", type=SECONDS, metavar="TIME", help="Watch for this time.")
@click.option("--record", metavar="FILE", help="Keep the recording in this file, or continue it.")
@click.option("--traffic", type=RecordingFile(), multiple=True, help="Include this recording (repeatable).")
@click.option(
    "--compose", metavar="PROJECT", multiple=True, help="Restrict only this Compose project (repeatable)."
)
@click.option("--drops", "has_drops", is_flag=True, help="Also offer rules for what no rule has allowed.")
@click.option("--follow", "follows", is_flag=True, help="Print the parts of a recording instead of rules.")
@click.option("--lookups", "has_lookups", is_flag=True, help="With --follow, print DNS lookups, too.")
async def suggestions(
    context: Context,
    *,
    duration_s: float | None,
    record: str | None,
    traffic: Sequence["Recording"],
    compose: Sequence[str],
    has_drops: bool,
    follows: bool,
    has_lookups: bool,
) -> Result[dict[str, Any]]:
    """Watch the project's connections, and print the least rules for 'plait apply'.

    Without --for it watches until Ctrl-C, unless it has only --traffic or --drops. Dropped packets get
    rules only with --drops: those of the last day within applications, and all that ports send while it
    watches.
    """
    from plait.features.suggest.recording import has_ports, merged, with_present_ports

    if record is not None or (follows and traffic):
        raise UsageError("--follow and the API keep no recording", "leave out --record and --traffic")
    if follows and compose:
        raise UsageError("--follow prints all connections", "leave out --compose")
    if follows:
        if context.is_for_people:
            raise UsageError("--follow prints data for programs", "add -o json")

        def send(part: "Recording") -> None:
            fields = msgspec.json.decode(msgspec.json.encode(part))
            for name in () if has_lookups else _OF_LOOKUPS:
                del fields[name]
            context.send(Result(fields, is_streamed=True))

        await _watch(context, math.inf if duration_s is None else duration_s, send, has_drops=has_drops)
        return Result({}, is_streamed=True)
    if (duration_s or 0) > LONGEST_S or not (duration_s or traffic or has_drops):
        raise click.UsageError(f"a request needs --traffic, --follow, or --for of up to {LONGEST_S:g}s")
    parts = list(traffic)
    if duration_s:
        await _watch(context, duration_s, parts.append, has_drops=has_drops)
    drops: list[Recording] = []
    if has_drops:
        await _watch(context, 0, drops.append, has_drops=True)
    if not parts:
        return _result(None, compose, *drops)
    if has_ports(whole := merged(parts)) and not duration_s and whole.project == context.project:
        whole = with_present_ports(whole, await _port_networks(context, whole.project))
    return _result(whole, compose, *drops)


async def _port_networks(context: Context, project: str) -> dict[str, str]:
    context.refuse_missing_store()
    intent = Intent(context.store, project=project)
    names = {each.id: each.name for each in await intent.networks.list()}
    return {each.name: names[each.network] for each in await intent.ports.list() if each.network in names}


async def _watch(
    context: Context, lasts_s: float, send: Callable[["Recording"], None], *, has_drops: bool
) -> None:
    """Send the parts of a recording. With drops and for no time, the only part has the recent drops."""
    from plait.features.suggest.recorder import recent_drops, record

    context.refuse_missing_store()
    await context.refuse_unknown_project()
    if has_drops and not lasts_s:
        send(await recent_drops(context.intent))
    else:
        await record(context.intent, lasts_s, send, has_drops=has_drops)


def _result(
    recording: "Recording | None", compose: Sequence[str], drops: "Recording | None" = None
) -> Result[dict[str, Any]]:
    from plait.features.suggest.rules import Suggestion

    if recording is None:
        if drops is None:
            raise UsageError("nothing was recorded", "give a longer --for, or --traffic")
        recording = msgspec.structs.replace(drops, endpoints=[], connections=[])
    suggestion = Suggestion(recording, compose, drops=drops)
    return Result({"x-notes": suggestion.notes(), **suggestion.document}, suggestion.lines())


class _Suggest(OperationCommand):
    """The command, which watches here or through the API's server."""

    def perform(self, session: Session, values: dict[str, Any]) -> int:
        if values["follows"]:
            return super().perform(session, values)
        return _suggest(
            session,
            values,
            lambda lasts_s, send: session.run(
                lambda _: _watch(session, lasts_s, send, has_drops=values["has_drops"])
            ),
            lambda project: session.run(lambda _: _port_networks(session, project)),
        )

    def forward(self, ctx: click.Context, call: Callable[..., int]) -> int:
        from plait.features.suggest.recording import decoded

        def watch(lasts_s: float, send: Callable[["Recording"], None]) -> None:
            awaited = LAST_PARTS

            def take(output: Output) -> None:
                nonlocal awaited
                if not output.is_error and output.data.strip() != b"{}":
                    send(decoded(output.data, "the server's answer"))
                    if is_interrupted():
                        if awaited == LAST_PARTS:
                            ctx.obj.remark("waiting for the last connections; another Ctrl-C ends at once")
                        if not (awaited := awaited - 1):
                            raise KeyboardInterrupt

            limit = [f"--for={lasts_s:.3f}"] if math.isfinite(lasts_s) else []
            with interrupts.deferred() as is_interrupted:
                words = [
                    "suggest",
                    "--follow",
                    "--lookups",
                    "--output=json",
                    *limit,
                    *["--drops"] * ctx.params["has_drops"],
                ]
                code = call(words, take)
                if code or not limit:
                    raise CommandError("the server has ended the watch", "repeat the command")

        def port_networks(project: str) -> dict[str, str]:
            printed: list[Output] = []
            call(["port", "list", "--output=json", f"--project={project}"], printed.append)
            rows = json.loads(b"".join(each.data for each in printed if not each.is_error))
            return {each["name"]: each["network"] for each in rows}

        if ctx.params["follows"]:
            return call()
        ctx.obj.files.named.clear()  # The recordings stay on this machine.
        return _suggest(ctx.obj, ctx.params, watch, port_networks)


def _suggest(session: Session, values: dict[str, Any], watch: Watch, port_networks: PortNetworks) -> int:
    from plait.features.suggest.recording import has_ports, with_present_ports

    if session.form == "name":
        raise UsageError("rules are a file", "choose -o table, json or yaml")
    kept, lasts_s = _KeptRecording(values["record"], values["traffic"]), values["duration_s"]
    if lasts_s is None:
        lasts_s = 0 if (values["traffic"] or values["has_drops"]) and values["record"] is None else math.inf
    deadline, watched_until = time.time() + lasts_s, 0.0
    is_failing = False

    def add(part: "Recording") -> None:
        nonlocal watched_until, is_failing
        for name in () if watched_until else values["compose"]:
            if not any(each.member.node.name.startswith(f"{name}/") for each in part.endpoints):
                session.remark(f"warning: no container of the Compose project {name!r} runs yet")
        if is_failing:
            part.lost_s, is_failing = max(0, part.began - watched_until), False
        watched_until = part.ended
        session.activity = f"watching: {len(kept.add(part).connections)} kinds of connections; Ctrl-C ends"

    with suppress(KeyboardInterrupt):
        while lasts_s > 0:
            try:
                watch(lasts_s, add)
                break
            except (StoreError, IntentError, click.ClickException) as error:
                if not watched_until or isinstance(error, click.FileError):
                    raise
                if not is_failing:
                    session.remark(f"warning: the recording is interrupted, trying again: {error}")
                is_failing = True
                time.sleep(RETRY_S)
                lasts_s = deadline - time.time()
    if (whole := kept.recording) is not None:
        whole.lost_s += max(0, time.time() - watched_until) if is_failing else 0
        whole = kept.add()
    if whole is not None and has_ports(whole) and not watched_until:
        try:
            whole = with_present_ports(whole, port_networks(whole.project))
        except (StoreError, IntentError, click.ClickException) as error:
            session.remark(f"warning: the rules may name ports that were deleted since: {error}")
    drops: list[Recording] = []
    if values["has_drops"]:
        watch(0, drops.append)
    result = _result(whole, values["compose"], *drops)
    session.send(result)
    for note in result.value["x-notes"]:
        session.remark(note)
    return 0


class _KeptRecording:
    """A recording, whose file is replaced whole after each part, so that it survives a crash."""

    def __init__(self, file: str | None, earlier: Sequence["Recording"]) -> None:
        from plait.features.suggest.recording import decoded, merged

        self._path, parts = None if file is None else Path(file).resolve(), list(earlier)
        if self._path is not None and self._path.exists():
            if not self._path.is_file():
                raise UsageError(f"--record {file!r} is not a regular file", "name one")
            try:
                content = read_bytes(self._path, RecordingFile.most_bytes)
            except OSError as error:
                raise click.FileError(str(file), error.strerror) from None
            if content and (own := decoded(content, str(file))) not in parts:
                parts.append(own)
        self.recording = merged(parts) if parts else None

    def add(self, *parts: "Recording") -> "Recording":
        from plait.features.suggest.recording import merged

        self.recording = merged(filter(None, (self.recording, *parts)))
        if self._path is not None:
            try:
                replace_file(self._path, msgspec.json.encode(self.recording), mode=0o600)
            except OSError as error:
                raise click.FileError(str(self._path), error.strerror) from None
        return self.recording


suggest = _Suggest(suggestions)
API = ApiExtension(
    [Resource("POST", P + "/suggestions", suggestions, without=("record",), only_reads=True)], "events"
)
