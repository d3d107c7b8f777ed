"""The events of the API that PLAIT_SERVER names, as server-sent events (HTML standard, 9.2)."""

import json
from collections.abc import Generator, Iterator
from contextlib import closing
from http.client import HTTPException, HTTPResponse
from urllib.parse import urlencode

import click

from plait.cli.remote import client
from plait.features.logs.events import Event
from plait.features.logs.query import PATH, SECOND_NS, LogQuery

_LONGEST_EVENT_BYTES = 16 << 20


def events(query: LogQuery, project: str | None) -> Generator[Event, None, None]:
    """Yield the events. Without a `project`, the server takes the token's. Raises ClickException."""
    fields = [("name", name) for name in query.names]
    fields += [("follow", "true")] * query.follows + [("timestamps", "true")] * query.has_timestamps
    fields += [("tail", str(query.tail))] * (query.tail is not None)
    for name, moment_ns in ("since", query.since_ns), ("until", query.until_ns):
        fields += [(name, "{}.{:09}".format(*divmod(moment_ns, SECOND_NS)))] * bool(moment_ns)
    fields += [("project", project)] if project else []
    url, headers = client.server_url(), client.authorization()
    with closing(client.connect(url)) as connection:
        try:
            target = f"{client.path_at(url, PATH)}?{urlencode(fields, errors='replace')}"
            connection.request("GET", target, headers=headers)
            response = connection.getresponse()
            if response.headers.get_content_type() != "text/event-stream":
                raise client.refusal(response.status, response.read(1 << 16))
            for event in _decoded(response):
                yield event
                if event["type"] == "end":
                    return
        except (OSError, HTTPException, ValueError):
            pass
    raise click.ClickException(
        "the connection to the server has ended before the logs did: check the token, and run this again"
    )


def _decoded(response: HTTPResponse) -> Iterator[Event]:
    while line := response.readline(_LONGEST_EVENT_BYTES):
        if line.startswith(b"data: "):
            yield json.loads(line.removeprefix(b"data: "))
