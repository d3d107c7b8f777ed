"""The README's table and the benchmarks' chart, both from bench/figures.md. `make docs` runs this."""

import re
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
README, CHART, FIGURES = ROOT / "README.md", ROOT / "bench/summary.svg", ROOT / "bench/figures.md"


class Row(NamedTuple):
    """`what` is a pattern for the ratios in a `section` of the figures. A ratio of times is inverted."""

    label: str
    peer: str
    section: str
    what: str
    is_time: bool = False


_BRIDGE, _COUNTED = "Docker's bridge", "instructions-trixie"
ROWS = (
    Row("A visitor's whole request", "bridges over WireGuard", _COUNTED, "visitor: the shop.*, against .*"),
    Row("Starting 20 Compose services", _BRIDGE, "bridge-run-compose", "compose up, ratio", is_time=True),
    Row("Starting one container", _BRIDGE, "bridge-run-compose", "docker run, ratio", is_time=True),
    Row("DNS lookup of a service", _BRIDGE, "bridge-dns", "DNS, a service, ratio", is_time=True),
    Row("Published ports and egress", _BRIDGE, _COUNTED, "(?:published port|egress): .*, against .*"),
    Row("Traffic within a host", _BRIDGE, _COUNTED, "within a host: .*, against .*"),
    Row("The same, filtered and balanced", _BRIDGE, _COUNTED, f"within a host with .*, against {_BRIDGE}"),
    Row(
        "Encrypted traffic between hosts",
        "plain WireGuard",
        _COUNTED,
        "encrypted between hosts: .*, against .*",
    ),
    Row(
        "Bare HTTPS requests, POST and GET", "Caddy on Docker's bridge", _COUNTED, "visitor: a .*, against .*"
    ),
    Row("Unencrypted traffic to a swarm's service", "Docker's overlay", _COUNTED, "swarm: .*, against .*"),
    Row("The same, by CPU time", "Docker's overlay", "swarm-kernel", "requests by .*ratio"),
)

_HEAD = "| task | compared with | Plait's speed | measured with |\n|---|---|---|---|\n"
_STYLE = """\
svg { --paper: #fff; --ink: #1f2937; --dim: #556070; --bar: #1d4ed8 }
@media (prefers-color-scheme: dark) {
  svg { --paper: #0d1117; --ink: #e6edf3; --dim: #9ea9b7; --bar: #7db1ff }
}
text { fill: var(--ink) } .dim { fill: var(--dim); font-size: 13px }
rect { fill: var(--bar) } .paper { fill: var(--paper) } path { stroke: var(--ink); stroke-dasharray: 4 }"""
_WIDTH, _LEFT, _BARS, _TOP, _LINE = 760, 320, 350, 34, 42


class Speed(NamedTuple):
    """The lowest and the highest median of a row's cases, where the peer has 1."""

    low: float
    high: float
    version: str

    def __str__(self) -> str:
        return (
            " to ".join(dict.fromkeys((f"{self.low:.2f}", f"{self.high:.2f}"))) + " \N{MULTIPLICATION SIGN}"
        )


def speed_of(row: Row) -> Speed:
    """Return a row's result by default, without the comparisons with earlier versions. Raises ValueError."""
    section = FIGURES.read_text().partition(f"\n## {row.section}\n")[2].partition("\n## ")[0]
    lines = (line[2:].split(" | ") for line in section.splitlines() if line.startswith("| "))
    ratios = [
        float(median)
        for what, at, who, _, _, median, *_ in lines
        if re.fullmatch(row.what, what) and not at.startswith("Plait at") and not who.endswith("fast path")
    ]
    if not ratios:
        raise ValueError(f"section {row.section} of {FIGURES} has no figure {row.what!r}")
    speeds = [1 / ratio if row.is_time else ratio for ratio in ratios]
    return Speed(min(speeds), max(speeds), re.findall(r"with Plait (\S+)", section)[0])


def readme() -> str:
    """Return the README with a current table."""
    before, after = README.read_text().split(_HEAD)
    lines = (
        f"| [{row.label}](bench/figures.md#{row.section}) | {row.peer} | {speed} | {speed.version} |\n"
        for row, speed in zip(ROWS, map(speed_of, ROWS), strict=True)
    )
    return before + _HEAD + "".join(lines) + re.sub(r"\A(?:\|.*\n)*", "", after)


def chart() -> str:
    """Return a bar for each row in SVG. The paler end of a bar is the range of its cases."""
    speeds = [speed_of(row) for row in ROWS]
    unit = _BARS / max(1, *(speed.high for speed in speeds))
    height, level = _TOP + _LINE * len(ROWS), round(_LEFT + unit)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {_WIDTH} {height}" width="{_WIDTH}" '
        'font-family="Helvetica, Arial, sans-serif" font-size="15" role="img">',
        "<title>The speed of Plait beside its alternatives</title>",
        f"<style>\n{_STYLE}\n</style>",
        f'<rect class="paper" width="{_WIDTH}" height="{height}"/>',
        f'<text x="{level - 10}" y="20" text-anchor="end">← Plait is slower</text>',
        f'<text x="{level + 10}" y="20">Plait is faster →</text>',
    ]
    for index, (row, speed) in enumerate(zip(ROWS, speeds, strict=True)):
        top = _TOP + _LINE * index
        bar = f'<rect x="{_LEFT}" y="{top + 5}" height="22"'
        parts += (
            f'<text x="10" y="{top + 14}">{row.label}</text>',
            f'<text x="10" y="{top + 30}" class="dim">compared with {row.peer}</text>',
            f'{bar} width="{speed.high * unit:.0f}" opacity="0.4"/>',
            f'{bar} width="{speed.low * unit:.0f}"/>',
            f'<text x="{_LEFT + max(1, speed.high) * unit + 10:.0f}" y="{top + 21}">{speed}</text>',
        )
    return "\n".join([*parts, f'<path d="M{level} 6V{height - 6}"/>', "</svg>\n"])


if __name__ == "__main__":
    README.write_text(readme())
    CHART.write_text(chart())
