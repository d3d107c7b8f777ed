"""Suggestions for a mistyped name."""

import re
from collections.abc import Iterable, Sequence
from difflib import SequenceMatcher

_MOST = 3
_LEAST_LIKENESS = 0.65
"""Just below the similarity of two names of three letters that differ in one."""
_LONG_KEYWORD = 7
"""The length from which a keyword may have two typos."""
_SHORTEST_ABBREVIATION = 3


def did_you_mean(written: str, known: Iterable[str]) -> str:
    """Return a question like "did you mean 'web'?" with the closest names; "" if none is close."""
    matcher = SequenceMatcher(b=written.lower(), autojunk=False)
    best, closest = _LEAST_LIKENESS, list[str]()
    for name in known:
        matcher.set_seq1(name.lower())
        if name == written or matcher.real_quick_ratio() < best or matcher.quick_ratio() < best:
            continue
        likeness = matcher.ratio()
        if likeness > best:
            best, closest = likeness, []
        if likeness == best:
            closest.append(name)
    return f"did you mean {' or '.join(map(repr, sorted(closest)[:_MOST]))}?" if closest else ""


def misspelt(written: str, known: Iterable[str]) -> list[str]:
    """Return the keywords (commands, options, fields) of which `written` is a typo or an abbreviation.

    This is stricter than `did_you_mean`, because similar keywords can mean the opposite: internal and
    external, ingress and egress, drain and undrain.
    """
    words = _words(written[:100])
    distances = {each: _typo_distance(words, _words(each)) for each in known if each != written}
    least = min((each for each in distances.values() if each is not None), default=-1)
    return sorted(name for name, distance in distances.items() if distance == least)[:_MOST]


def keyword_question(written: str, known: Iterable[str]) -> str:
    """Return a question like "did you mean 'list'?" for a misspelt keyword; "" if it resembles none."""
    meant = misspelt(written, known)
    return f"did you mean {' or '.join(map(repr, meant))}?" if meant else ""


def _words(keyword: str) -> list[str]:
    return re.findall(r"[^\W_]+", keyword.lower())


def _typo_distance(written: Sequence[str], known: Sequence[str]) -> int | None:
    """Return how far apart two keywords are; None if one is not a typo of the other."""
    one, other = "".join(written), "".join(known)
    edits = _edits(one, other)
    has_same_initials = [word[0] for word in written] == [word[0] for word in known]
    if edits <= 1 or (edits == 2 and has_same_initials and len(other) >= _LONG_KEYWORD):
        return edits
    is_abbreviation = len(one) >= _SHORTEST_ABBREVIATION and other.startswith(one)
    return 3 if is_abbreviation else None


def _edits(one: str, other: str) -> int:
    """Return the optimal string alignment distance: letters added, dropped, changed, or swapped in pairs."""
    rows = [list(range(len(other) + 1))]
    for i, letter in enumerate(one):
        row = [i + 1]
        for j, theirs in enumerate(other):
            row.append(min(row[j] + 1, rows[i][j + 1] + 1, rows[i][j] + (letter != theirs)))
            if i and j and (letter, one[i - 1]) == (other[j - 1], theirs):
                row[-1] = min(row[-1], rows[i - 1][j - 1] + 1)
        rows.append(row)
    return rows[-1][-1]
