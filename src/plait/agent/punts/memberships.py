"""The multicast groups that endpoints join and leave, by their own reports (IGMP, MLD)."""

import structlog

from plait.agent.engine import Engine
from plait.agent.punts.punted import Punted
from plait.model.view.records import Change, Subscription
from plait.wire.membership import decode_reports

log = structlog.get_logger("plait.punts")

MAX_GROUPS = 64
"""Groups that one endpoint may ask for; as many as may be configured for a port."""


class Memberships:
    """Notes memberships as records. Sends no answers."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine

    def answer(self, punted: Punted) -> None:
        """Note the groups that an endpoint joins or leaves, `MAX_GROUPS` at most."""
        reports = decode_reports(punted.frame)
        view = self._engine.view
        port = view.port_at(punted.ofport)
        if port is None or not reports:
            return
        existing = view.get(Subscription, port)
        groups = set(existing.groups if existing else ())
        for report in reports:
            if not report.is_wanted:
                groups.discard(report.group)
            elif len(groups) < MAX_GROUPS:
                groups.add(report.group)
            elif report.group not in groups:
                log.warning("endpoint wants too many multicast groups", port=port, most=MAX_GROUPS)
                break
        value = Subscription(port, tuple(sorted(groups))) if groups else None
        self._engine.change([Change(Subscription, port, value)])
