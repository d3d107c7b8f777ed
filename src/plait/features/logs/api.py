"""The API's part: one stream of server-sent events (events.py) for each request.

Rule 1: logs can hold secrets, so they need the role that `plait forward` needs.
Rule 2: the audit log has one line for each request, at its end, also for a refused one.
"""

import json
import time
from collections.abc import AsyncGenerator
from contextlib import aclosing

from starlette.datastructures import QueryParams

from plait.api.access.audit import AuditEntry, AuditLog
from plait.api.access.authentication import OpenLimit
from plait.api.access.tokens import Role
from plait.api.http import AdmittedRequest
from plait.api.problems import Malformed, Unavailable
from plait.api.rest.handlers import refuse_misplaced
from plait.api.rights import check_writer
from plait.api.streams import StreamHandler
from plait.features.logs.query import PATH, LogQuery, since_ns, tail_of
from plait.features.logs.reading import MAX_CONTAINERS, Reading
from plait.features.logs.target import select
from plait.intent.cluster.containers import Scope
from plait.model.checks import Invalid
from plait.operations.operation import Context
from plait.store.api import Store, StoreError

MAX_REQUESTS_OF_TOKEN = 8
MAX_REQUESTS = 64
_FLAGS = "follow", "restarts", "timestamps"
_TEXT, _FLAG = {"type": "string"}, {"type": "boolean"}


class LogHandler(StreamHandler):
    path = PATH
    summary = "Read the logs of containers or services, as `plait logs` does."
    fields = {  # noqa: RUF012
        "name": {"type": "array", "items": _TEXT, "minItems": 1},
        **dict.fromkeys(("project", "tail", "since", "until"), _TEXT),
        **dict.fromkeys(_FLAGS, _FLAG),
    }
    required = ("name",)

    def __init__(self, settings: Context, store: Store, audit: AuditLog) -> None:
        super().__init__(settings, store, audit)
        self._open = OpenLimit("requests for logs", of_caller=MAX_REQUESTS_OF_TOKEN, in_all=MAX_REQUESTS)

    async def events(self, admitted: AdmittedRequest) -> AsyncGenerator[bytes, None]:
        refuse_misplaced(admitted, query=self.fields)
        caller, fields = admitted.caller, admitted.request.query_params
        query, project = _query(fields), fields.get("project") or caller.project or self.settings.project
        options = [f"--{name}={value}" for name, value in fields.items() if name not in ("name", "project")]
        entry = AuditEntry(caller, admitted.address, project, ["logs", *options, *query.names])
        entry.details["logs"] = []
        with self.audit.recording(entry), self._open.counted(caller.name):
            check_writer(caller, project)
            try:
                selection = await select(self.store, query.names, Scope(project, caller.role is Role.ADMIN))
            except StoreError:
                if caller.project is None:
                    raise
                # Its text has the store's address, which a project may not see.
                raise Unavailable("the store can't be read", "contact the cluster's operator") from None
            reading = Reading(self.store, query, selection, caller.name)
            entry.details["logs"] = reading.logs
            async with aclosing(reading.events()) as events:
                async for event in events:
                    frame = ":" if event is None else f"event: {event['type']}\ndata: {json.dumps(event)}"
                    yield f"{frame}\n\n".encode()


def _query(fields: QueryParams) -> LogQuery:
    """Raises Malformed, Invalid."""
    if "name" not in fields:
        raise Malformed("field 'name' is missing", "name a container or a service, like ?name=api")
    if len(fields.getlist("name")) > MAX_CONTAINERS:
        raise Invalid(f"the request has more than {MAX_CONTAINERS} names", "name their services")
    for name in fields:
        if name != "name" and len(fields.getlist(name)) > 1:
            raise Malformed(f"field {name!r} is given twice", "give it once")
        if name in _FLAGS and fields[name] not in ("true", "false"):
            raise Malformed(f"field {name!r} is {fields[name][:40]!r}", "write true or false")
    return LogQuery(
        names=tuple(fields.getlist("name")),
        follows=fields.get("follow") == "true",
        tail=tail_of(fields.get("tail", "all")),
        since_ns=since_ns(fields.get("since", "0"), now_ns=time.time_ns()),
        until_ns=since_ns(fields.get("until", "0"), now_ns=time.time_ns()),
        has_timestamps=fields.get("timestamps") == "true",
        follows_restarts=fields.get("restarts") == "true",
    )


STREAM = LogHandler
