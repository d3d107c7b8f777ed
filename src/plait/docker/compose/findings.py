"""The one refusal of a move because of data. Pure.

It has a line for each finding of all services, and ends with one command. That command adds no word of the
user's, so it is safe to paste.
"""

import shlex
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from plait.docker.compose.facts import Project
from plait.docker.compose.request import Choice, Request
from plait.model.checks import Invalid
from plait.model.compose.service_data import GUIDE
from plait.model.compose.volumes import NO_DATA
from plait.model.messages import Message


class Finding(NamedTuple):
    """A reason against a service's `paths`. `first`: the remedy with another command, which comes first.

    `leaves`: the hosts that the service has to leave first.
    """

    service: str
    paths: tuple[str, ...]
    message: Message
    first: str = ""
    leaves: str = ""


def option(service: str, path: str = "") -> str:
    """Return the user's word for a service, or for one of its paths, in quotes."""
    return f"'--accept-data {shlex.quote(f'{service}:{path}' if path else service)}'"


class DataRefusal(Invalid):
    """The command prints the `lines` and the `other_paths` before it."""

    def __init__(self, findings: Sequence[Finding], project: Project, request: Request) -> None:
        self.lines = [finding.message for finding in findings]
        self.other_paths = list(_other_paths(findings, project))
        if hosts := next((finding.leaves for finding in findings if finding.leaves), ""):
            removal = request.other(Choice.REMOVE, {f.service for f in findings if f.leaves == hosts})
            first = f"first run '{removal.command()}' on {hosts}"
            remedy = f"choose a remedy for each finding, or to move that data ({GUIDE}), {first}"
        else:
            remedy = next((finding.first for finding in findings if finding.first), "")
            remedy = (
                remedy or f"choose a remedy for each finding ({GUIDE}), and then run '{request.command()}'"
            )
        services = ", ".join(dict.fromkeys(finding.service for finding in findings))
        super().__init__(f"nothing has changed, because of the data of {services}", remedy)


def _other_paths(findings: Sequence[Finding], project: Project) -> Iterator[str]:
    """List the project's other data, so that one edit can declare all that is none.

    The line has no label to paste, because a database is among these paths.
    """
    listed = []
    for name in sorted(project.config.services):
        found = {path for finding in findings if finding.service == name for path in finding.paths}
        used = project.mounts_in(project.containers_of([name]))
        if others := sorted({mount.path for mount in (*project.data_mounts(name), *used)} - found):
            listed.append(f"{name} ({', '.join(others)})")
    if listed:
        yield f"the project's other data is in {', '.join(listed)}; logs or a cache there need {NO_DATA}, too"
