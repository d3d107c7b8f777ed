"""Requests that run an operation: a resource, or a whole command line."""

import json
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Collection, Iterator
from contextlib import aclosing
from typing import Any, TypeVar

import msgspec
from starlette.responses import Response, StreamingResponse

from plait.api.http import AdmittedRequest, problem_response
from plait.api.problems import EXPECTED, Changed, Forbidden, Malformed, WrongMediaType, problem_of, reworded
from plait.api.protocol import Call, Exit, Output
from plait.api.resources import resource_of
from plait.api.rest.operations import RestOperation, Warnings, page_of, refuse_unknown, requested_page
from plait.api.running.job import (
    Frame,
    Frames,
    Invocation,
    OperationRunner,
    Outcome,
    ParsedLine,
    Terminal,
    Terminals,
    failed,
)
from plait.api.running.stores import Precondition
from plait.model.messages import abridged, first_of
from plait.model.typos import misspelt
from plait.operations.operation import WARNING, Page
from plait.operations.parameters import File
from plait.operations.results import Remark, Result, to_json

T = TypeVar("T")

_MOST_WARNINGS, _LONGEST_WARNING = 4, 500
"""Reverse proxies allow only a few KiB for all headers of a response."""
_FEW_VALUES = 64
_BULK = ("count", "force")
"""A request with more values, or with one of these fields, may concern many objects."""
_JSON = ("application/json", "application/merge-patch+json")
_DECODER = msgspec.json.Decoder(float_hook=lambda text: int(n) if (n := float(text)).is_integer() else n)
"""For JSON Schema, 1400.0 is an integer."""


async def resource(runner: OperationRunner, operation: RestOperation, admitted: AdmittedRequest) -> Response:
    """Answer with the operation's value; if it follows or watches, with an event for each value."""
    request, known = admitted.request, operation.query
    refuse_misplaced(admitted, query=known, body=operation.field_names if operation.has_body else None)
    query = {
        name: known[name].from_query(request.query_params.getlist(name)) for name in request.query_params
    }
    paging = {name: query.pop(name) for name in list(query) if name not in operation.fields}
    values = _body(admitted, dict[str, Any]) if operation.has_body else query
    given = operation.given(request.path_params, values)
    streams_by = [name for name in operation.streams_by if values.get(name)]
    warnings = Warnings()
    if streams_by and paging:
        warnings.warn(f"{min(paging)!r} has no effect with {streams_by[0]!r}")
        paging = {}
    precondition = _precondition(operation, admitted)
    page = requested_page(**paging)
    try:
        parameters = operation.values(given, warnings)
    except EXPECTED as error:
        return problem_response(reworded(problem_of(error), operation.in_fields))
    invocation = Invocation(
        resource=operation.resource,
        values=parameters,
        project=request.path_params.get("project"),
        words=operation.words(given),
        files=[each.value for each in given if isinstance(each.value, File)],
        caller=admitted.caller,
        address=admitted.address,
        encoder=_JsonEncoder(operation, page, warnings),
        precondition=precondition,
        page=page,
        is_brief=operation.resource.is_brief
        and len(given) <= _FEW_VALUES
        and not any(map(values.get, _BULK)),
    )
    frames = runner.run(invocation)
    if streams_by:
        first = await anext(frames)
        if isinstance(first, Outcome) and first.problem is not None:
            await frames.aclose()
            return problem_response(reworded(first.problem, operation.in_fields))
        stream = StreamingResponse(_encoded(first, frames, _events), media_type="text/event-stream")
        return _with_warnings(stream, operation, warnings)
    *outputs, outcome = [frame async for frame in frames]
    assert isinstance(outcome, Outcome)
    if outcome.problem is not None:
        return problem_response(reworded(outcome.problem, operation.in_fields))
    body = b"".join(each.data for each in outputs if isinstance(each, Output))
    response = Response(body, operation.status, media_type="application/json")
    if outcome.revision is not None:
        response.headers["ETag"] = f'"{outcome.revision}"'
    return _with_warnings(response, operation, warnings)


def _with_warnings(response: Response, operation: RestOperation, warnings: Warnings) -> Response:
    for each in first_of(warnings, _MOST_WARNINGS):
        text = operation.in_fields(each).encode("unicode_escape").decode()
        response.headers.append("Plait-Warning", abridged(text, _LONGEST_WARNING).strip())
    return response


class _JsonEncoder:
    """The encoder of REST. It collects warnings, and leaves other remarks out."""

    form = "json"

    def __init__(self, operation: RestOperation, page: Page | None, warnings: Warnings) -> None:
        self._warnings = warnings
        self._is_list = operation.is_list
        self._page = page

    def encode(self, output: Result[Any] | Remark) -> Iterator[Output]:
        if isinstance(output, Remark):
            if output.line.startswith(WARNING):
                self._warnings.warn(output.line.removeprefix(WARNING))
            return
        if output.is_streamed:
            yield Output(to_json(output.value, indent=None).encode(errors="backslashreplace"))
        else:
            value = page_of(output.value, self._page) if self._is_list else output.value
            yield Output(msgspec.json.encode(value) + b"\n")

    def failure(self, error: Exception) -> tuple[str, int]:
        return str(error), 1


async def command_line(runner: OperationRunner, terminals: Terminals, admitted: AdmittedRequest) -> Response:
    """Run a command line, as `plait` does with PLAIT_SERVER. Each line of the answer is one object."""
    refuse_misplaced(admitted, body=Call.__struct_fields__)
    _refuse_conditions(admitted, "If-Match", "If-None-Match")
    call = _body(admitted, Call)
    frames = _of_call(runner, terminals(call), call, admitted)
    return StreamingResponse(_encoded(await anext(frames), frames, _line), media_type="application/x-ndjson")


def _of_call(runner: OperationRunner, terminal: Terminal, call: Call, admitted: AdmittedRequest) -> Frames:
    """Return the output of a command line. It has the rights of the resource of its operation."""
    try:
        line = terminal.parse()
        if not isinstance(line, ParsedLine):
            return _frames(*line, Outcome(Exit(0)))
        if (resource := resource_of(line.operation, line.values)) is None:
            raise Forbidden(
                f"'plait {line.name}' is not available through the API", "run it on the host itself"
            )
    except Exception as error:
        return _frames(failed(error, terminal, admitted.caller))
    invocation = Invocation(
        resource=resource,
        values=line.values,
        project=line.project or call.project,
        words=call.args,
        files=[file for each in call.files.values() for file in each],
        caller=admitted.caller,
        address=admitted.address,
        encoder=terminal,
    )
    return runner.run(invocation)


async def _frames(*frames: Frame) -> Frames:
    for frame in frames:
        yield frame


def refuse_misplaced(
    admitted: AdmittedRequest, *, query: Collection[str] = (), body: Collection[str] | None = None
) -> None:
    """Raise Malformed for input where the request reads none. `body` is None if the request takes no body."""
    request = admitted.request
    if body is None:
        if admitted.body.strip() not in (b"", b"{}"):
            remedy = f"put its fields into the query, which takes {', '.join(query)}"
            raise Malformed("this request takes no body", remedy if query else "it has no fields")
        refuse_unknown(request.query_params, query)
        return
    for name in request.query_params:
        meant = name if name in body else next(iter(misspelt(name, body)), name)
        refuse_unknown([meant], body)
        raise Malformed(f"field {name[:60]!r} is in the query", f"put {meant!r} into the body")


def _refuse_conditions(admitted: AdmittedRequest, *headers: str) -> None:
    for header in headers:
        if header in admitted.request.headers:
            raise Changed(f"this request can't check {header}", "only If-Match on a single object is checked")


def _precondition(operation: RestOperation, admitted: AdmittedRequest) -> Precondition | None:
    if not operation.resource.is_safe:
        _refuse_conditions(admitted, "If-None-Match", "If-Unmodified-Since")
    if_match = ",".join(admitted.request.headers.getlist("If-Match") or ["*"])
    if (collection := operation.resource.collection) is not None:
        return Precondition(collection, admitted.request.path_params[operation.placeholders[0]], if_match)
    if if_match != "*":
        _refuse_conditions(admitted, "If-Match")
    return None


def _body(admitted: AdmittedRequest, kind: type[T]) -> T:
    media_type = admitted.request.headers.get("Content-Type", "").partition(";")[0].strip().lower()
    if admitted.body and media_type not in _JSON:
        raise WrongMediaType(
            f"the body is {media_type!r}", "send JSON, with 'Content-Type: application/json'"
        )
    try:
        text = admitted.body.decode("utf-8-sig") or "{}"
        value = msgspec.convert(_DECODER.decode(text), kind)
        # msgspec keeps the last value of a repeated key, and has no hook for it.
        json.loads(text, object_pairs_hook=_refuse_repeated_keys, parse_int=str)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise Malformed(f"the body can't be read ({error})", "send one JSON object in UTF-8") from None
    return value


def _refuse_repeated_keys(pairs: list[tuple[str, Any]]) -> None:
    if len(dict(pairs)) < len(pairs):
        key = next(key for key, count in Counter(key for key, _ in pairs).items() if count > 1)
        raise Malformed(f"field {key[:60]!r} is given twice", "give it once")


async def _encoded(
    first: Frame, frames: Frames, encode: Callable[[Frame], bytes]
) -> AsyncGenerator[bytes, None]:
    async with aclosing(frames):
        yield encode(first)
        async for frame in frames:
            yield encode(frame)


def _line(frame: Frame) -> bytes:
    if frame is None:
        return b"\n"
    return msgspec.json.encode(frame.exit if isinstance(frame, Outcome) else frame) + b"\n"


def _events(frame: Frame) -> bytes:
    match frame:
        case Output():
            return b"data: %s\n\n" % frame.data
        case Outcome(problem=problem) if problem is not None:
            return b"event: problem\ndata: %s\n\n" % msgspec.json.encode(problem)
    return b":\n\n"
