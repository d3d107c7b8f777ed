"""Metrics and their samples, and Prometheus's text format 0.0.4 for them.

Source: prometheus.io/docs/instrumenting/exposition_formats, "Text-based format".
"""

import math
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import accumulate
from typing import Literal, NamedTuple

from plait.agent.feeds.known_store import Histogram

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"

_ESCAPES = str.maketrans({"\\": r"\\", '"': r"\"", "\n": r"\n"})


@dataclass(frozen=True, slots=True)
class Metric:
    """A metric; its name ends with its unit. A call with a value and labels gives a sample."""

    name: str
    kind: Literal["gauge", "counter", "histogram"]
    meaning: str
    labels: tuple[str, ...] = ()

    def __call__(self, value: float, *labels: str) -> "Sample":
        return Sample(self, value, tuple(zip(self.labels, labels, strict=True)))


class Sample(NamedTuple):
    """One line of the text. `suffix` names a histogram's part."""

    metric: Metric
    value: float
    labels: tuple[tuple[str, str], ...]
    suffix: str = ""


def histogram_samples(histogram: Histogram, metric: Metric, *labels: str) -> Iterator[Sample]:
    """Yield the buckets, each with those below it, then the sum and the count."""
    named = metric(0, *labels).labels
    for bound_s, count in zip(histogram.BOUNDS_S, accumulate(histogram.counts), strict=True):
        yield Sample(metric, count, (*named, ("le", _number(bound_s))), "_bucket")
    yield Sample(metric, histogram.sum_s, named, "_sum")
    yield Sample(metric, sum(histogram.counts), named, "_count")


def text(samples: Iterable[Sample]) -> str:
    """Return the samples as text, grouped by metric as the format requires."""
    lines: dict[Metric, list[str]] = {}
    for metric, value, labels, suffix in samples:
        head = [f"# HELP {metric.name} {metric.meaning}", f"# TYPE {metric.name} {metric.kind}"]
        named = ",".join(f'{name}="{value.translate(_ESCAPES)}"' for name, value in labels)
        lines.setdefault(metric, head).append(
            f"{metric.name}{suffix}{named and f'{{{named}}}'} {_number(value)}"
        )
    return "".join(f"{line}\n" for of_metric in lines.values() for line in of_metric)


def _number(value: float) -> str:
    return "+Inf" if value == math.inf else repr(round(value, 6)) if value % 1 else str(int(value))
