"""Figures: measured values with what they are of."""

import statistics
from collections.abc import Sequence
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Figure:
    """The `values` of `what` for the contender `who`, under the conditions `at`, in `unit`."""

    what: str
    at: str
    who: str
    unit: str
    values: tuple[float, ...]

    @property
    def median(self) -> float:
        return statistics.median(self.values)

    def row(self) -> str:
        """A line of a table in Markdown, whose columns are `HEAD`."""
        spread = f"{number(min(self.values))} – {number(max(self.values))}" if len(self.values) > 1 else ""
        p95 = number(percentile(self.values, 95)) if len(self.values) >= 10 else ""
        cells = (
            self.what,
            self.at,
            self.who,
            self.unit,
            str(len(self.values)),
            number(self.median),
            p95,
            spread,
        )
        return f"| {' | '.join(cells)} |"


HEAD = "| what | at | who | unit | n | median | p95 | min – max |\n|---|---|---|---|---:|---:|---:|---|"


def percentile(values: Sequence[float], percent: float) -> float:
    """By linear interpolation between the nearest ranks."""
    ordered = sorted(values)
    place = (len(ordered) - 1) * percent / 100
    below = int(place)
    above = min(below + 1, len(ordered) - 1)
    return ordered[below] + (ordered[above] - ordered[below]) * (place - below)


def number(value: float) -> str:
    """Three significant digits, thousands separated; whole numbers from 100 on."""
    if value == int(value) or abs(value) >= 100:
        return f"{value:,.0f}"
    return f"{value:.1f}" if abs(value) >= 10 else f"{value:.2f}" if abs(value) >= 1 else f"{value:.2g}"
