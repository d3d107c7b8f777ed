"""The text of samples, sums that only grow, the cluster's room, and the files that name metrics."""

import re
from pathlib import Path

import pytest

from plait.agent.feeds.known_store import Histogram
from plait.features.metrics import catalogue
from plait.features.metrics.agent import Totals
from plait.features.metrics.cluster import cluster_samples
from plait.features.metrics.exposition import Metric, histogram_samples, text
from plait.intent import Intent
from plait.intent.ports.port_spec import PortSpec
from plait.store.open import open_store

ROOT = Path(__file__).parents[4]
SIZE = Metric("size_bytes", "gauge", "The size.", ("of",))
AGE = Metric("age_seconds", "gauge", "The age.")


def test_samples_of_a_metric_stand_together_and_labels_stay_text() -> None:
    assert text([SIZE(2**40, "a"), AGE(0.25), SIZE(True, 'b"}\n\\')]).splitlines() == [
        "# HELP size_bytes The size.",
        "# TYPE size_bytes gauge",
        'size_bytes{of="a"} 1099511627776',
        r'size_bytes{of="b\"}\n\\"} 1',
        "# HELP age_seconds The age.",
        "# TYPE age_seconds gauge",
        "age_seconds 0.25",
    ]


def test_a_bucket_counts_all_durations_up_to_its_bound() -> None:
    histogram = Histogram()
    for took_s in (0.001, 0.002, 60):
        histogram.observe(took_s)
    assert {
        'plait_store_request_seconds_bucket{request="read",le="0.001"} 1',
        'plait_store_request_seconds_bucket{request="read",le="5"} 2',
        'plait_store_request_seconds_bucket{request="read",le="+Inf"} 3',
        'plait_store_request_seconds_sum{request="read"} 60.003',
        'plait_store_request_seconds_count{request="read"} 3',
    } <= set(text(histogram_samples(histogram, catalogue.STORE_REQUESTS, "read")).splitlines())


def test_a_sum_only_grows_when_counters_come_go_and_restart() -> None:
    totals = Totals()
    readings = [{1: 50, 2: 70}, {1: 53, 2: 70}, {1: 53}, {1: 53, 3: 4}, {1: 2, 3: 4}]
    sums = [
        totals.after({("drop", port): count for port, count in each.items()})["drop"] for each in readings
    ]
    assert sums == [0, 3, 3, 7, 9]


async def test_the_fullest_subnet_is_measured_by_its_pool(tmp_path: Path) -> None:
    store = open_store(f"sqlite:///{tmp_path}/plait.db")
    try:
        intent = Intent(store)
        await intent.networks.create("wide", subnets=("fd00::/64",))
        await intent.networks.create("narrow", subnets=("10.0.0.0/29",))
        for name in ("a", "b"):
            await intent.ports.create(PortSpec(name=name, network="narrow"))
        lines = text(await cluster_samples(store)).splitlines()
    finally:
        await store.close()
    assert {"plait_cluster_addresses_used_ratio 0.4", "plait_cluster_vnis 2"} <= set(lines)


@pytest.mark.parametrize("file", ["alerts.yml", "dashboard.json"])
def test_rules_and_panels_name_metrics_that_exist(file: str) -> None:
    written = (ROOT / "packaging" / "monitoring" / file).read_text()
    named = {name.removesuffix("_bucket") for name in re.findall(r"\bplait_\w+", written)}
    assert named
    assert named <= {metric.name for metric in catalogue.METRICS}
