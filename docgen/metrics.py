"""Generates docs/reference/metrics.md: every metric, as declared."""

from plait.features.metrics.catalogue import METRICS

HEAD = """\
# Metrics

Generated from `src/plait/features/metrics/catalogue.py` by `make docs`: change that file, not this page.
[Monitoring](../how-to/monitoring.md) explains how to scrape these metrics with Prometheus.

| metric | type | labels | meaning |
|---|---|---|---|
"""


def document() -> str:
    """Return the metrics reference as Markdown."""
    rows = (f"| `{one.name}` | {one.kind} | {', '.join(one.labels)} | {one.meaning} |\n" for one in METRICS)
    return HEAD + "".join(rows)
