"""An agent's reports stay small under any traffic."""

import pytest

from plait.apps.observing import SampleKind, sample_rate_meter
from plait.apps.taps import Tap, cause_digest
from plait.features.dns.resolver.outside_answers import RefusedName
from plait.features.observe.packets import EndpointIndex, TappedPacket
from plait.features.observe.watch import HostObservation
from plait.model.entities import FixedAddress, Network, Port
from plait.model.health.observation import Cause, Filter, Observation, Reason, Selector, Stage, Verdict
from plait.model.view.records import Change
from plait.model.view.view import View
from plait.wire.conversation import Conversation
from plait.wire.openflow.multipart import MeterStats


def watch_of(project: str) -> HostObservation:
    view = View("h1")
    view.apply([Change(Network, "n", Network(id="n", name="n", vni=1))])
    return HostObservation(
        Observation(id="o", number=0, project=project, samples=10), view, EndpointIndex(view)
    )


def dropped(reason: Reason, port: int) -> TappedPacket:
    high, low = divmod(cause_digest(Cause(reason)), 1 << 32)
    fields = {"reg4": int(Tap.DROP), "reg6": high, "reg7": low}
    return TappedPacket(b"", Conversation("10.0.0.1", "10.0.0.2", "udp", 40000, port), fields)


def test_a_host_without_the_project_changes_no_flow() -> None:
    assert watch_of("other").record() is None


def test_a_report_is_bounded_and_has_the_rare_cause_and_is_written_once() -> None:
    watch = watch_of("default")
    assert watch.record() is not None
    for port in range(1000):
        watch.receive(dropped(Reason.NO_ROUTE, port), SampleKind.DROP, 100)
    watch.receive(dropped(Reason.NO_ROUTE, 0), SampleKind.COUNTER, 100)
    watch.receive(dropped(Reason.TOO_BIG, 1), SampleKind.COUNTER, 100)
    report = watch.reported = watch.take_report(Stage.WATCH, "")
    assert report is not None
    found = [(each.cause.reason, each.packets) for each in report.samples]
    assert found == [*[(Reason.NO_ROUTE, 1)] * 9, (Reason.TOO_BIG, 1)]
    assert watch.take_report(Stage.WATCH, "") is None


def test_a_report_counts_the_allowed_packets_that_have_no_sample() -> None:
    watch = watch_of("default")
    observed = watch.record()
    for port in range(1, 13):
        packet = dropped(Reason.NO_GROUP, port)
        watch.receive(
            TappedPacket(b"", packet.headers, {**packet.fields, "reg4": int(Tap.ALLOW)}),
            SampleKind.DATAGRAM,
            100,
        )
    watch.receive(dropped(Reason.TOO_BIG, 1), SampleKind.DROP, 100)
    ids = [
        sample_rate_meter(watch.observation, each).id
        for each in (SampleKind.OPENING, SampleKind.STREAM, SampleKind.DATAGRAM)
    ]
    for over in (1, 101):
        watch.counters.read(View("h1"), observed, {id: MeterStats(id, 0, 0, over) for id in ids})
    report = watch.take_report(Stage.WATCH, "")
    assert report is not None
    assert (report.missed, report.unsampled) == (2 + 1 + 100, 200)


@pytest.mark.parametrize(
    ("project", "filter", "is_shown"),
    [
        ("default", Filter(), True),
        ("default", Filter(source=Selector(groups=("g",)), ports=(53, 53), protocol="udp"), True),
        ("default", Filter(endpoint=Selector(prefixes=("10.0.0.0/24",))), True),
        ("other", Filter(), False),
        ("default", Filter(verdict=Verdict.ALLOW), False),
        ("default", Filter(ports=(443, 443)), False),
        ("default", Filter(source=Selector(ports=("other",))), False),
        ("default", Filter(destination=Selector(groups=("g",))), False),
    ],
)
def test_a_refused_query_is_a_drop_for_the_observers_that_select_it(
    project: str, filter: Filter, is_shown: bool
) -> None:
    view, addresses = View("h1"), (FixedAddress("s", "10.0.0.2"),)
    port = Port(id="p", name="p", network="n", mac="02:00:00:00:00:01", addresses=addresses, groups=("g",))
    view.apply([Change(Port, "p", port)])
    observation = Observation(id="o", number=0, project=project, filter=filter)
    watch = HostObservation(observation, view, EndpointIndex(view))
    watch.receive_refusal(RefusedName("p", "evil.example", "g", by_tcp=False), 100)
    report = watch.take_report(Stage.WATCH, "")
    assert report is not None
    found = [(each.verdict, each.destination.domain) for each in report.samples]
    assert (found, len(report.drops)) == ([(Verdict.DROP, "evil.example")] * is_shown, is_shown)
