"""The reports of `plait apply` and `plait diff` as lines for people."""

import json
from collections import Counter
from collections.abc import Iterator
from typing import Any

from plait.manifest.plan.changes import Change, Kept, Report, key_of
from plait.manifest.plan.desired import LEFT_OUT, UNLISTED
from plait.operations.results import Headline

NAMED_OF_A_KIND = 10
"""Objects that are named although the files lack them altogether. Other files may have thousands."""
_ONLY_COUNTED = ("port", "backend", "rule", "prefix")
"""Kinds of kept objects that are many, and no surprise if others use them."""
_COLOURS = {"create": "green", "update": "yellow", "replace": "red", "delete": "red"}


def applied(report: Report, note: str = "") -> Iterator[str]:
    """Yield each change with its effects, the remarks, and the counts. `note` follows the verbs."""
    for each in report["changes"]:
        yield f"{key_of(each)} {_verb(each)}d{note}"
        yield from _effects(each)
    yield from remarks(report)
    counts = Counter(f"{_verb(each)}d" for each in report["changes"]) + Counter(kept=len(report["kept"]))
    yield (
        ", ".join(f"{count} {what}" for what, count in (*counts.items(), ("unchanged", report["unchanged"])))
        + note
    )


def difference(change: Change) -> Iterator[str | Headline]:
    """Yield a change with its fields and its effects."""
    yield Headline(_verb(change), _COLOURS[_verb(change)], str(key_of(change)))
    sides = [side for side in (change["before"], change["after"]) if side]
    for name in change["before"] | change["after"]:
        yield f"    {name}: {' -> '.join(_json(side[name]) for side in sides)}"
    yield from _effects(change)


def planned(change: Change) -> Iterator[str]:
    """Yield a change that is still to be approved, with its effects."""
    yield f"{_verb(change)}: {key_of(change)}"
    yield from _effects(change)


def remarks(report: Report) -> Iterator[str]:
    """Yield all that is kept, the warnings, the disturbances, and the hosts that were late."""
    lacking: Counter[str] = Counter()
    for each in report["kept"]:
        is_lacking = each["reason"] == LEFT_OUT and not each["owner"]
        lacking[each["kind"]] += is_lacking
        is_drift = each["reason"] in (LEFT_OUT, UNLISTED) or "field" in each
        is_notable = bool(report["changes"]) and each["kind"] not in _ONLY_COUNTED
        if (is_drift or is_notable) and not (is_lacking and lacking[each["kind"]] > NAMED_OF_A_KIND):
            yield from _kept(each)
    for kind, count in lacking.items():
        if count > NAMED_OF_A_KIND:
            more = count - NAMED_OF_A_KIND
            yield f"{more} more of kind {kind} kept: the files do not have them; -o json names all"
    yield from warnings(report)
    yield from (f"needs --force: {each}" for each in report["readdressed"] if not report["commits"])
    if report["disturbance"] is not None:
        yield f"between two commits {report['disturbance']}"
    for host in report["unconfirmed"]:
        yield (
            f"host {host} did not confirm new security groups in time, so packets may be lost: see "
            "'plait status'"
        )


def warnings(report: Report) -> Iterator[str]:
    return (f"warning: {each}" for each in report["warnings"])


def _verb(change: Change) -> str:
    return "replace" if change.get("is_replaced") else change["action"]


def _effects(change: Change) -> Iterator[str]:
    opens, closes = change.get("opens", ()), change.get("closes", ())
    yield from (f"    opens: {each}" for each in opens)
    yield from (f"    closes: {each}" for each in closes)
    if "matches" in change and not opens and not closes:
        yield f"    still {change['matches']}"
    if "lost_addresses" in change:
        yield f"    loses: {', '.join(change['lost_addresses'])}"


def _kept(kept: Kept) -> Iterator[str]:
    value = f" {_json(kept['value'])}" if "value" in kept else ""
    field = f": {kept['field']}{value}" if "field" in kept else ""
    yield f"{key_of(kept)}{field} kept: {kept['reason']}"
    if "matches" in kept:
        yield f"    still {kept['matches']}"


def _json(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False)
