"""The part that counts of each record that a confined host writes without a manager. Pure.

Rule 1: a host speaks only of itself and of its own ports.
Rule 2: a key without a screen counts for nothing. A feature declares its screen in its `RecordKind`.
"""

from contextlib import suppress
from typing import TypeVar

from msgspec.structs import replace

from plait.model.checks import Invalid
from plait.model.cluster.grants import Confinement
from plait.model.codec import decode, encode
from plait.model.engines.container_records import ContainerRecord
from plait.model.engines.label_needs import LabelNeed, LabelReport
from plait.model.engines.traefik import TraefikReport
from plait.model.entities import Health, LiveHost, PortStatus, Problem
from plait.model.health.observation import Reason, Report, Sample, Verdict
from plait.model.security.policy import Direction
from plait.store import keys
from plait.store.identity import HeldHost
from plait.store.kinds import Screen, kind_at, screen_of, whole_record

_Own = TypeVar("_Own", HeldHost, PortStatus)
_MOST_TESTED, _LONGEST_LABEL = 16, 128
"""Other hosts add the labels that a host asks for to their own reports, whose size is limited."""


def _live_host(host: LiveHost, confinement: Confinement) -> LiveHost | None:
    """Views drop even more (`view/screening.py`), and `hosts_without` limits the effect of its abilities."""
    if host.name != confinement.host:
        return None
    vtep = confinement.mesh_address or host.vtep
    return replace(host, vtep=vtep, other_vtep="", direct=None, border="", misses=())


def _health(health: Health, confinement: Confinement) -> Health | None:
    """A problem of a project's object names its reporter, because an operator may run its remedy."""

    def attributed(problem: Problem) -> Problem:
        problem = replace(problem, alias="", is_news=False)  # Only the reader of the verdict sets these.
        if problem.kind in ("host", "path"):
            return replace(problem, name=health.host)
        return replace(problem, text=f"the confined host {health.host} reports: {problem.text}")

    if health.host != confinement.host:
        return None
    problems, notices = (tuple(map(attributed, reports)) for reports in (health.problems, health.notices))
    return replace(health, problems=problems, notices=notices)


def _if_own(record: _Own, confinement: Confinement) -> _Own | None:
    return record if record.host == confinement.host else None


def _traefik(report: TraefikReport, confinement: Confinement) -> TraefikReport:
    """Its labels are granted by the alias that is their digest. It gets only those of its own networks."""
    return TraefikReport(
        networks=tuple(network for network in report.networks if network in confinement.networks),
        offers=tuple(offer for offer in report.offers if offer.alias == offer.labels.alias),
        tested=tuple(name for name in report.tested[:_MOST_TESTED] if len(name) <= _LONGEST_LABEL),
    )


def _container(record: ContainerRecord, confinement: Confinement) -> ContainerRecord | None:
    """Only administrators see a container that claims a project in which its host has no network."""
    if record.host != confinement.host:
        return None
    is_granted = any(grant.project == record.project for grant in confinement.networks.values())
    own = {port for grant in confinement.networks.values() for port, _ in grant.ports}
    ports = tuple(port for port in record.ports if port in own)
    return replace(record, project=record.project if is_granted else "", ports=ports)


def _label_needs(report: LabelReport, confinement: Confinement) -> LabelReport:
    """It keeps only the services of its own networks from ending. Its grants keep its groups."""

    def granted(needs: tuple[LabelNeed, ...]) -> tuple[LabelNeed, ...]:
        grants = ((need, confinement.networks.get(need.network)) for need in needs)
        return tuple(need for need, grant in grants if grant is not None and grant.project == need.project)

    return LabelReport(host=confinement.host, needs=granted(report.needs), leaving=granted(report.leaving))


def _observed(value: bytes, confinement: Confinement) -> bytes:
    """A connectivity test has its reports at the same keys. They are the results of the host's own probes."""
    own = {port for grant in confinement.networks.values() for port, _ in grant.ports}

    def counts(sample: Sample) -> bool:
        if sample.destination.port in own or sample.hop is not None:
            return True
        # Suggested rules admit what a receiver has allowed, and what was dropped for the lack of a rule.
        lacks_rule = sample.verdict is Verdict.DROP and sample.cause.reason in (
            Reason.DEFAULT,
            Reason.NAME_REFUSED,
        )
        opens_receiver = sample.cause.direction is Direction.INGRESS or lacks_rule
        return sample.source.port in own and not (sample.destination.port and opens_receiver)

    with suppress(Invalid):
        report = decode(Report, value)
        lookups = tuple((port, name) for port, name in report.lookups if port in own)
        return encode(replace(report, samples=tuple(filter(counts, report.samples)), lookups=lookups))
    return value


_OF_CORE: dict[str, Screen] = {
    keys.host.pattern: screen_of(LiveHost, _live_host),
    keys.health.pattern: screen_of(Health, _health),
    keys.held.pattern: screen_of(HeldHost, _if_own),
    keys.status.pattern: screen_of(PortStatus, _if_own),
    keys.traefik.pattern: screen_of(TraefikReport, _traefik),
    keys.container.pattern: screen_of(ContainerRecord, _container),
    keys.label_needs.pattern: screen_of(LabelReport, _label_needs),
    keys.observed.pattern: _observed,
    # Gossip carries the same announcements, so each receiver judges them, by `view/screening.py`.
    keys.announced.pattern: whole_record,
    # These marks decide only which store the host itself follows, and whether it is listed with a copy.
    keys.written.pattern: whole_record,
    keys.epoch.pattern: whole_record,
    keys.accepted.pattern: whole_record,
    keys.standby.pattern: whole_record,
}


def screen_at(key: str) -> Screen | None:
    kind = kind_at(key)
    return None if kind is None else kind.screen or _OF_CORE.get(kind.pattern)
