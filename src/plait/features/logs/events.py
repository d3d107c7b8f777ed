"""The events of a request for logs. The API sends each as JSON, under its `type`."""

from typing import Literal, TypedDict

Stream = Literal["stdout", "stderr"]


class Start(TypedDict):
    """The first event. `is_single`: the request has named one container, and no service.

    `containers`: the present ones, as NAME@HOST. `notes`: the containers that a name might also have meant.
    """

    type: Literal["start"]
    is_single: bool
    containers: list[str]
    notes: list[str]


class Text(TypedDict):
    """Whole lines, or a part of a long or unfinished one. A byte that is not UTF-8 is U+DC80 to U+DCFF."""

    type: Literal["text"]
    host: str
    container: str
    stream: Stream
    text: str


class FailedCheck(TypedDict):
    """The last run of a health check that fails. `at`: its end, by RFC 3339."""

    at: str
    exit_code: int
    output: str


class Check(FailedCheck):
    """A container's check fails when its log is opened. It follows the log, or precedes a followed one."""

    type: Literal["check"]
    host: str
    container: str


class Failure(TypedDict):
    """A log is missing or incomplete, and the others go on. `detail` has the problem and the remedy."""

    type: Literal["failure"]
    detail: str


class Recovery(TypedDict):
    """The `Failure` with this `detail` has ended."""

    type: Literal["recovery"]
    detail: str


class End(TypedDict):
    """The last event. A stream without it was cut."""

    type: Literal["end"]


Event = Start | Text | Check | Failure | Recovery | End
