"""The request for one container's log: `logs/<host>/<id>`, under the caller's lease.

The record exists only until the agent has connected. No byte of a log enters the store.
"""

import re
from typing import ClassVar

import msgspec

from plait.features.forward.records import CallbackRequest
from plait.features.logs.events import FailedCheck
from plait.model import checks
from plait.store.keys import KeyPattern
from plait.store.kinds import LOCAL, RecordKind

LARGEST_NUMBER = (1 << 63) - 1

request_key = KeyPattern[str, str]("logs/{host}/{id}")


class LogRequest(CallbackRequest, frozen=True, kw_only=True, gc=False):
    """A request for the log of `container` (an id). `tail` None: all lines. Times count from 1970."""

    kind: ClassVar[str] = "log request"

    container: str
    follows: bool = False
    tail: int | None = None
    since_ns: int = 0
    has_timestamps: bool = False
    until_ns: int = 0

    def __post_init__(self) -> None:
        super().__post_init__()
        if not re.fullmatch(r"[0-9a-f]{12,64}", self.container):
            raise checks.Invalid(f"{self.container[:64]!r} is no container's id", "see 'plait ps'")
        checks.in_range(self.tail or 0, 0, LARGEST_NUMBER, "number of lines")
        checks.in_range(self.since_ns, 0, LARGEST_NUMBER, "time")
        checks.in_range(self.until_ns, 0, LARGEST_NUMBER, "time")


class OpenedLog(msgspec.Struct, frozen=True):
    """The payload of the agent's READY. `opened_ns`: the host's time just before it asked Docker.

    `is_refused`: Docker has refused the log, so only the END with its reason follows.
    """

    is_tty: bool
    opened_ns: int
    failed_check: FailedCheck | None = None
    is_refused: bool = False


KINDS = (RecordKind(request_key.pattern, LOCAL),)
