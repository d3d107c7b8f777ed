"""The OpenAPI 3.1 document, generated from the operations: their help, parameters and results."""

import inspect
import re
from collections.abc import Iterable, Iterator
from types import UnionType
from typing import Any, Union, get_args, get_origin

import msgspec

from plait import __version__
from plait.api import problems
from plait.api.access.tokens import Caller
from plait.api.live import Topology, Verdict
from plait.api.protocol import Call
from plait.api.resources import ROOT
from plait.api.rest.operations import RestOperation
from plait.api.streams import FEATURE_STREAMS, StreamHandler

Json = dict[str, Any]

_TEXT = {"type": "string"}
_BASE64 = "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?$"
_EVENTS: Json = {"text/event-stream": {}}
_ERRORS = {status: {"$ref": "#/components/responses/Problem"} for status in ("4XX", "503")}


def document(operations: Iterable[RestOperation]) -> Json:
    """Return the description of these operations, and of the server's own."""
    types = _Schemas()
    paths = _own_paths(types) | dict(map(_stream, FEATURE_STREAMS))
    for each in operations:
        path = each.resource.path.replace(":path", "")
        paths.setdefault(path, {})[each.resource.method.lower()] = _operation(each, types)
    problem = {problems.MEDIA_TYPE: {"schema": types.schema(problems.Problem)}}
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "Plait",
            "version": __version__,
            "description": "Each operation is a command of `plait`: it takes its options as fields, "
            "and answers with its JSON.",
        },
        "servers": [{"url": ROOT}],
        "security": [{"token": []}],
        "paths": paths,
        "components": {
            "schemas": types.resolve(),
            "responses": {
                "Problem": {"description": "The problem and its remedy (RFC 9457).", "content": problem}
            },
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
    }


class _Schemas:
    """Schemas that are filled in together at the end, so that they share their components."""

    def __init__(self) -> None:
        self._wanted: list[tuple[Any, Json]] = []

    def schema(self, kind: Any) -> Json:
        # msgspec describes only the unions that it can decode.
        if get_origin(kind) in (Union, UnionType):
            return {"anyOf": [self.schema(each) for each in get_args(kind)]}
        self._wanted.append((kind, {}))
        return self._wanted[-1][1]

    def resolve(self) -> Json:
        """Fill in all schemas, and return their components."""
        kinds = [kind for kind, _ in self._wanted]
        schemas, components = msgspec.json.schema_components(
            kinds, ref_template="#/components/schemas/{name}"
        )
        for (_, empty), schema in zip(self._wanted, schemas, strict=True):
            empty.update(schema)
        # contentEncoding is only an annotation: validators need a pattern.
        components["File"]["prefixItems"][1]["pattern"] = _BASE64
        return components


def _operation(operation: RestOperation, types: _Schemas) -> Json:
    resource = operation.resource
    summary, _, more = inspect.cleandoc(operation.command.help or "").replace("\b\n", "").partition("\n\n")
    answer = types.schema(operation.answer)
    if operation.is_list:
        answer = _object({"items": answer, "next": {"type": ["string", "null"]}}, ["items", "next"])
    content = _json(answer) | (_EVENTS if operation.streams_by else {})
    described = _described(resource.command, summary, content, operation.status)
    described["description"] = f"Equivalent to `plait {resource.command}`.\n\n{more}".strip()
    described["parameters"] = list(_parameters(operation))
    if resource.collection is not None:
        tag = {"description": f"The revision of the {operation.placeholders[0]}.", "schema": _TEXT}
        described["responses"][str(operation.status)]["headers"] = {"ETag": tag}
    if operation.has_body:
        required = [name for name, field in operation.fields.items() if field.is_required]
        body = _object(_properties(operation, types), required)
        described["requestBody"] = {"required": bool(required), "content": _json(body)}
    return described


def _properties(operation: RestOperation, types: _Schemas) -> Json:
    """Return the schemas of a body's fields, with their synonyms."""
    schemas = {name: field.schema() for name, field in operation.fields.items()}
    for name, synonym in operation.synonyms.items():
        own = schemas[synonym.of]
        if name == synonym.of:
            schemas[name] = {"anyOf": [own, types.schema(synonym.kind)], "description": own["description"]}
        elif synonym.kind is None:
            schemas[name] = own | {"description": f"{own['description']} The same as `{synonym.of}`."}
        else:
            schemas[name] = {"anyOf": [types.schema(synonym.kind)], "description": f"Sets `{synonym.of}`."}
    for name, schema in schemas.items():
        field_name = operation.synonyms[name].of if name in operation.synonyms else name
        if operation.takes_null_as_default(operation.fields[field_name]):
            about = schema.pop("description")
            choices = schema["anyOf"] if list(schema) == ["anyOf"] else [schema]
            schemas[name] = {"anyOf": [*choices, {"type": "null"}], "description": about}
    return schemas


def _parameters(operation: RestOperation) -> Iterator[Json]:
    for name in re.findall(r"\{(\w+)", operation.resource.path):
        yield {"name": name, "in": "path", "required": True, "schema": _TEXT}
    for name, field in operation.query.items():
        yield {"name": name, "in": "query", "required": field.is_required, "schema": field.schema()}
    if operation.resource.collection is not None and not operation.resource.is_safe:
        about = "Refuse with 412 unless the object still has this ETag."
        yield {"name": "If-Match", "in": "header", "description": about, "schema": _TEXT}


def _stream(handler: type[StreamHandler]) -> tuple[str, Json]:
    path = handler.path.removeprefix(ROOT)
    parameters = [
        {"name": name, "in": "query", "required": name in handler.required, "schema": schema}
        for name, schema in handler.fields.items()
    ]
    return path, {"get": _described(path[1:], handler.summary, _EVENTS) | {"parameters": parameters}}


def _own_paths(types: _Schemas) -> dict[str, Json]:
    caller = _json(types.schema(Caller))
    after = {"name": "after", "in": "query", "schema": {"type": "integer", "minimum": 0}}
    return {
        "/session": {
            "get": _described("session show", "Show the token's name, role and project.", caller),
            "post": _described(
                "session begin", "Store the token in a cookie, which authenticates GET requests.", caller
            ),
            "delete": _described("session end", "Remove the cookie.", caller),
        },
        "/topology": {
            "get": _described(
                "topology", "Show a summary of all objects, at one revision.", _json(types.schema(Topology))
            )
        },
        "/problems": {
            "get": _described(
                "problems",
                "List the problems of `plait status` that the caller may see.",
                _json(types.schema(Verdict)),
            )
        },
        "/events": {
            "get": _described(
                "topology events", "Follow the changes after a revision, or after Last-Event-ID.", _EVENTS
            )
            | {"parameters": [after]}
        },
        "/commands": {
            "post": _described(
                "commands", "Run a command line, as `plait` does.", {"application/x-ndjson": {}}
            )
            | {"requestBody": {"required": True, "content": _json(types.schema(Call))}}
        },
    }


def _described(name: str, summary: str, content: Json, status: int = 200) -> Json:
    return {
        "operationId": re.sub(r"\W+", "_", name),
        "tags": name.split()[:1],
        "summary": summary,
        "responses": {str(status): {"description": "Done.", "content": content}, **_ERRORS},
    }


def _object(properties: Json, required: list[str]) -> Json:
    return {"type": "object", "properties": properties, "required": required, "additionalProperties": False}


def _json(schema: Json) -> Json:
    return {"application/json": {"schema": schema}}
