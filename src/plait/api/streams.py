"""The streams of features: server-sent events that are made only as fast as their client takes them.

They are GET requests, so the web UI's cookie counts. They end with their token, as all streams do.
"""

from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from typing import Any, ClassVar

from starlette.responses import Response, StreamingResponse

from plait.api.access.audit import AuditLog
from plait.api.http import AdmittedRequest
from plait.features import STREAMS, Hook
from plait.operations.operation import Context
from plait.store.api import Store


class StreamHandler(ABC):
    """A feature's stream at `path`. `fields`: the JSON Schemas of the fields of its query."""

    path: ClassVar[str]
    summary: ClassVar[str]
    fields: ClassVar[Mapping[str, Mapping[str, Any]]]
    required: ClassVar[tuple[str, ...]]

    def __init__(self, settings: Context, store: Store, audit: AuditLog) -> None:
        """`settings` are those of `plait api` itself."""
        self.settings = settings
        self.store = store
        self.audit = audit

    @abstractmethod
    def events(self, admitted: AdmittedRequest) -> AsyncGenerator[bytes, None]:
        """Yield the encoded events. Before the first one, an error of `EXPECTED` refuses the request."""

    async def respond(self, admitted: AdmittedRequest) -> Response:
        events = self.events(admitted)
        return StreamingResponse(_chained(await anext(events), events), media_type="text/event-stream")


async def _chained(first: bytes, rest: AsyncGenerator[bytes, None]) -> AsyncGenerator[bytes, None]:
    async with aclosing(rest):
        yield first
        async for event in rest:
            yield event


FEATURE_STREAMS: Hook[type[StreamHandler]] = Hook(STREAMS)
