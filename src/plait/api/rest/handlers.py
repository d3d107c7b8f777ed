"""Requests that run a command: a resource, or a whole command line."""

import json
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Collection
from contextlib import aclosing
from typing import Any, TypeVar

import msgspec
from starlette.responses import Response, StreamingResponse

from plait.api.http import Exchange, json_response, problem_response
from plait.api.problems import Changed, Malformed, WrongMediaType, reworded
from plait.api.rest import pages
from plait.api.rest.operations import Operation, refuse_unknown
from plait.api.running.etags import Subject
from plait.api.running.runner import Ending, Frames, Order, Runner
from plait.cli.remote.protocol import Call, Output
from plait.model.slips import misspelt

T = TypeVar("T")
Frame = Output | Ending | None

_JSON = ("application/json", "application/merge-patch+json")
_DECODER = msgspec.json.Decoder(float_hook=lambda text: int(n) if (n := float(text)).is_integer() else n)
"""For JSON Schema, 1400.0 is an integer."""


async def resource(runner: Runner, operation: Operation, exchange: Exchange) -> Response:
    """Answer with the command's JSON; if it follows or watches, with an event for each line."""
    request, known = exchange.request, operation.query
    refuse_misplaced(exchange, query=known, body=operation.field_names if operation.has_body else None)
    query = {
        name: known[name].from_query(request.query_params.getlist(name)) for name in request.query_params
    }
    paging = {name: query.pop(name) for name in list(query) if name not in operation.fields}
    values = _body(exchange, dict[str, Any]) if operation.has_body else query
    call = operation.call(request.path_params, values)
    streams_by = [name for name in operation.streams_by if values.get(name)]
    if streams_by and paging:
        raise Malformed(
            f"the fields {streams_by[0]!r} and {min(paging)!r} exclude each other", "send only one"
        )
    subject = _subject(operation, exchange)
    page = pages.needed(**paging)
    frames = runner.run(Order(call, exchange.caller, exchange.address, subject, page))
    if streams_by:
        first = await anext(frames)
        if isinstance(first, Ending) and first.problem is not None:
            await frames.aclose()
            return problem_response(reworded(first.problem, operation.in_fields))
        return StreamingResponse(_encoded(first, frames, _events), media_type="text/event-stream")
    *printed, ending = [frame async for frame in frames]
    assert isinstance(ending, Ending)
    if ending.problem is not None:
        return problem_response(reworded(ending.problem, operation.in_fields))
    answer = msgspec.json.decode(
        b"".join(each.data for each in printed if isinstance(each, Output) and not each.is_error)
    )
    response = json_response(pages.answer(answer, page) if operation.is_list else answer, operation.status)
    if ending.revision is not None:
        response.headers["ETag"] = f'"{ending.revision}"'
    return response


async def command_line(runner: Runner, exchange: Exchange) -> Response:
    """Run a command line, as `plait` does with PLAIT_SERVER. Each line of the answer is one object."""
    refuse_misplaced(exchange, body=Call.__struct_fields__)
    _refuse_conditions(exchange, "If-Match", "If-None-Match")
    frames = runner.run(Order(_body(exchange, Call), exchange.caller, exchange.address))
    return StreamingResponse(_encoded(await anext(frames), frames, _line), media_type="application/x-ndjson")


def refuse_misplaced(
    exchange: Exchange, *, query: Collection[str] = (), body: Collection[str] | None = None
) -> None:
    """Raise Malformed for input where the request reads none. `body` is None if the request takes no body."""
    request = exchange.request
    if body is None:
        if exchange.body.strip() not in (b"", b"{}"):
            remedy = f"put its fields into the query, which takes {', '.join(query)}"
            raise Malformed("this request takes no body", remedy if query else "it has no fields")
        refuse_unknown(request.query_params, query)
        return
    for name in request.query_params:
        meant = name if name in body else next(iter(misspelt(name, body)), name)
        refuse_unknown([meant], body)
        raise Malformed(f"field {name[:60]!r} is in the query", f"put {meant!r} into the body")


def _refuse_conditions(exchange: Exchange, *headers: str) -> None:
    for header in headers:
        if header in exchange.request.headers:
            raise Changed(f"this request can't check {header}", "only If-Match on a single object is checked")


def _subject(operation: Operation, exchange: Exchange) -> Subject | None:
    if not operation.resource.is_safe:
        _refuse_conditions(exchange, "If-None-Match", "If-Unmodified-Since")
    if_match = ",".join(exchange.request.headers.getlist("If-Match") or ["*"])
    if (collection := operation.resource.collection) is not None:
        return Subject(collection, exchange.request.path_params[operation.placeholders[0]], if_match)
    if if_match != "*":
        _refuse_conditions(exchange, "If-Match")
    return None


def _body(exchange: Exchange, kind: type[T]) -> T:
    media_type = exchange.request.headers.get("Content-Type", "").partition(";")[0].strip().lower()
    if exchange.body and media_type not in _JSON:
        raise WrongMediaType(
            f"the body is {media_type!r}", "send JSON, with 'Content-Type: application/json'"
        )
    try:
        text = exchange.body.decode("utf-8-sig") or "{}"
        value = msgspec.convert(_DECODER.decode(text), kind)
        # msgspec keeps the last value of a repeated key, and has no hook for it.
        json.loads(text, object_pairs_hook=_refuse_repeated_keys, parse_int=str)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise Malformed(f"the body can't be read ({error})", "send one JSON object in UTF-8") from None
    return value


def _refuse_repeated_keys(pairs: list[tuple[str, Any]]) -> None:
    for key, count in Counter(key for key, _ in pairs).items():
        if count > 1:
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
    return msgspec.json.encode(frame.exit if isinstance(frame, Ending) else frame) + b"\n"


def _events(frame: Frame) -> bytes:
    match frame:
        case Output(is_error=False):
            return b"".join(b"data: %s\n\n" % line for line in frame.data.splitlines())
        case Ending(problem=problem) if problem is not None:
            return b"event: problem\ndata: %s\n\n" % msgspec.json.encode(problem)
    return b":\n\n"
