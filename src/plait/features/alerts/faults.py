"""The faults of notifications, and those that keep an agent from reading the verdict."""

from plait.model.health.faults import FaultKind

UNDELIVERED = FaultKind(
    "notification-failed",
    "notifications can't be delivered ({reason}), and are sent again later",
    "run 'plait notify test' there, or set another URL",
    is_warning=True,
)
NO_HEARTBEAT = FaultKind(
    "heartbeat-failed",
    "the heartbeat can't be delivered ({reason})",
    "run 'plait notify test' there, or set another URL",
    is_warning=True,
)
STORE_UNREACHABLE = FaultKind("store-unreachable", "{host} can't reach the store{details}", "{remedy}")
NO_VERDICT = FaultKind("status-unreadable", "its health can't be read ({error})", "run 'plait audit'")
OVERFLOW = FaultKind(
    "notifications-overflow",
    "more than {count} problems are open, so further ones are not sent",
    "see 'plait status', and fix or accept some",
)
