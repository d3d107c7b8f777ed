"""The report: for each kind of fault, who was silent for how long."""

from collections import defaultdict
from statistics import median

from tests.soak.witnesses import Heard

HEAD = (
    "| fault | n | its host silent, median / worst | other hosts, worst | stream stalled, worst "
    "| requests failed | pings lost as links changed |\n|---|---|---|---|---|---|---|"
)


class Report:
    """`breaches`: the outages of endpoints that the fault should not have affected."""

    def __init__(self) -> None:
        self._heard: dict[str, list[tuple[Heard, Heard]]] = defaultdict(list)
        self.breaches: list[str] = []

    def add(self, kind: str, near: Heard, far: Heard, *, is_heard: bool) -> str:
        """Take the result of a round; return it in words."""
        self._heard[kind].append((near, far))
        said = f"its host: {near}; others: {far}"
        spared = [far] if is_heard else [near, far]
        if near.broken or far.broken or any(each.silent_ms or each.failed for each in spared):
            said = "\n  ".join((said, *(line for each in spared for line in each.evidence)))
            self.breaches.append(f"{kind}: {said}")
            return f"BREACH {said}"
        return said

    def __str__(self) -> str:
        rows = (_row(kind, heard) for kind, heard in sorted(self._heard.items()))
        return "\n".join((HEAD, *rows, "", *self.breaches))


def _row(kind: str, heard: list[tuple[Heard, Heard]]) -> str:
    near_ms, both = [near.silent_ms for near, _ in heard], [each for pair in heard for each in pair]
    cells = (
        kind,
        len(heard),
        f"{median(near_ms):,.0f} / {max(near_ms):,} ms",
        f"{max(far.silent_ms for _, far in heard):,} ms",
        f"{max(each.stall_ms for each in both):,} ms",
        sum(each.failed for each in both),
        sum(each.at_changes for each in both),
    )
    return f"| {' | '.join(map(str, cells))} |"
