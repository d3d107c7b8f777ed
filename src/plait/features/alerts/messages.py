"""A notification as the request that each kind of receiver takes. No name becomes markup or a mention."""

import html
from collections.abc import Sequence
from typing import Literal, NamedTuple, TypedDict, assert_never

import msgspec

from plait.diagnose.problems import line_of
from plait.features.alerts.journal import one_line
from plait.features.alerts.model import Format, Incident, Stage
from plait.features.alerts.webhook import Request, parse
from plait.intent.cluster.silent_hosts import utc_text
from plait.intent.errors import counted
from plait.model.health.accepted_problems import object_of
from plait.model.messages import Message

HEARTBEAT = Request("GET", refusals=(b"OK (not found)",))
"""Healthchecks answers so, with status 200, for a check that does not exist."""
_JSON = {"Content-Type": "application/json"}
_LINE_BYTES = 1500


class IncidentRow(TypedDict):
    """A problem with its start and its end, which is null while it lasts.

    `maintenance`: the host or application whose maintenance has covered it, at least for a time.
    """

    started: str | None
    ended: str | None
    code: str
    object: str
    severity: Literal["error", "warning"]
    text: str
    remedy: str
    maintenance: str | None


def incident_row(incident: Incident) -> IncidentRow:
    problem = incident.problem
    return {
        "started": utc_text(incident.started),
        "ended": utc_text(incident.ended),
        "code": problem.code,
        "object": object_of(problem),
        "severity": "warning" if problem.is_warning else "error",
        "text": Message.ending_in(line_of(problem), problem.remedy).problem,
        "remedy": problem.remedy,
        "maintenance": incident.maintenance or None,
    }


class Notification(NamedTuple):
    """The news from the host `sender`. Without any, it is a test."""

    sender: str
    started: Sequence[IncidentRow] = ()
    ended: Sequence[IncidentRow] = ()

    @property
    def title(self) -> str:
        """A line of ASCII without names, which is safe in a header and as markup."""
        counts = ((len(self.started), "started"), (len(self.ended), "ended"))
        news = ", ".join(f"{counted(count, 'problem')} {verb}" for count, verb in counts if count)
        return f"Plait: {news or 'test'}"

    def lines(self) -> list[str]:
        lines = []
        for row in self.started:
            remedy = "" if row["remedy"] in row["text"] else f". Remedy: {row['remedy']}"
            lines.append(f"{row['severity'].upper()} {row['text']}{remedy} [{row['code']} {row['object']}]")
        lines += (f"ENDED {row['text']} (from {row['started']} to {row['ended']})" for row in self.ended)
        lines = lines or [f"This is a test from {self.sender}. Problems will be reported here."]
        return [one_line(line, _LINE_BYTES) for line in lines]


def notification_of(sender: str, unsent: Sequence[Incident]) -> Notification:
    """Return one notification for all unsent incidents, with the likely causes first."""
    ordered = sorted(unsent, key=lambda incident: incident.problem.kind != "host")
    started = [incident_row(incident) for incident in ordered if incident.due is Stage.START]
    ended = [incident_row(incident) for incident in ordered if incident.due is Stage.END]
    return Notification(sender, started, ended)


def format_of(url: str) -> Format:
    """Return the format that a URL's host suggests. Raises Invalid."""
    parts = parse(url)
    host = f".{parts.hostname}"
    if host.endswith((".discord.com", ".discordapp.com")):
        return Format.DISCORD
    if host.endswith(".slack.com"):
        return Format.SLACK
    return Format.NTFY if host.startswith(".ntfy.") else Format.JSON


def request_of(notification: Notification, format: Format) -> Request:
    match format:
        case Format.JSON:
            body = {"title": notification.title, "message": "\n".join(notification.lines())}
            return Request("POST", _JSON, msgspec.json.encode(body | notification._asdict()))
        case Format.NTFY:
            return _for_ntfy(notification)
        case Format.SLACK:
            return _for_slack(notification)
        case Format.DISCORD:
            return _for_discord(notification)
    assert_never(format)


def _for_ntfy(notification: Notification) -> Request:
    """A body is plain text, and becomes an attachment at 4,096 bytes. Source: docs.ntfy.sh/publish."""
    has_error = any(row["severity"] == "error" for row in notification.started)
    headers = {
        "Content-Type": "text/plain; charset=utf-8",
        "X-Title": notification.title,
        "X-Priority": "high" if has_error else "default",
        "X-Tags": "warning" if notification.started else "white_check_mark",
    }
    return Request("POST", headers, _fitted(notification.lines(), 4000).encode())


def _for_slack(notification: Notification) -> Request:
    """A text object has at most 3,000 characters, with entities for &, < and >.

    Source: docs.slack.dev, "Text object" and "Formatting text for app surfaces".
    """
    lines = [html.escape(line, quote=False) for line in notification.lines()]
    text = {"type": "plain_text", "text": _fitted([notification.title, *lines], 3000), "emoji": False}
    body = {"text": notification.title, "blocks": [{"type": "section", "text": text}]}
    return Request("POST", _JSON, msgspec.json.encode(body))


def _for_discord(notification: Notification) -> Request:
    """The content is Markdown of at most 2,000 characters. Without `wait`, a lost message is a success.

    Source: Discord's API reference, "Execute Webhook".
    """
    # Only a backtick can end a code block, and there is no escape for it.
    text = _fitted(notification.lines(), 1900).replace("`", "'")
    body = {"content": f"{notification.title}\n```\n{text}\n```", "allowed_mentions": {"parse": []}}
    return Request("POST", _JSON, msgspec.json.encode(body), "wait=true")


def _fitted(lines: Sequence[str], most_bytes: int) -> str:
    """Return the first lines that fit, and the number of the others."""
    text = "\n\n".join(lines)
    shown = len(lines)
    while len(text.encode()) > most_bytes:
        shown -= 1
        text = "\n\n".join([*lines[:shown], f"and {len(lines) - shown} more: see 'plait problem history'"])
    return text
