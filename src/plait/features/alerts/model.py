"""The receivers of notifications, and the journal of problems. Times are in seconds since 1970."""

from enum import IntEnum, StrEnum
from typing import Annotated, ClassVar

import msgspec

from plait.model.entities import Entity, Problem

NOTIFIES = "notifies"
"""The ability of an agent that has this feature."""

Time = Annotated[float, msgspec.Meta(ge=0, le=1e11)]


class Format(StrEnum):
    JSON = "json"
    NTFY = "ntfy"
    SLACK = "slack"
    DISCORD = "discord"


class Receivers(Entity, frozen=True, kw_only=True, gc=False):
    """Both URLs are secrets, and either may be empty."""

    kind: ClassVar[str] = "receivers of notifications"

    url: str = ""
    message_format: Format = Format.JSON
    heartbeat_url: str = ""

    @property
    def has_url(self) -> bool:
        return bool(self.url or self.heartbeat_url)

    def __repr__(self) -> str:
        return "Receivers(...)"


class Stage(IntEnum):
    """The last event of an incident that a message has."""

    NONE = 0
    START = 1
    END = 2


class Incident(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A problem from its start to its end. The receiver is to get `due`, and has got `sent`.

    A problem that returns before its end is due continues its incident. `maintenance`: the last one that
    has covered it. `worsened`: when it got a cause that was neither planned nor in maintenance.
    """

    problem: Problem
    started: Time
    ended: Time | None = None
    due: Stage = Stage.NONE
    sent: Stage = Stage.NONE
    maintenance: str = ""
    worsened: Time | None = None


class JournalRecord(Entity, frozen=True, kw_only=True, gc=False):
    """The incidents, the oldest first, and the host that keeps them.

    `news` is a field of its own, because a reader that lacks it would send the end of such an incident.
    """

    kind: ClassVar[str] = "journal of problems"

    host: str = ""
    incidents: tuple[Incident, ...] = ()
    news: tuple[Incident, ...] = ()
