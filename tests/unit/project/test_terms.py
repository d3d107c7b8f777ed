"""Help texts, messages, log events, comments and the manual use the terms that an operator searches for."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
SOURCES = (
    "src/**/*.py",
    "docgen/**/*.py",
    "src/**/*.js",
    "src/**/*.html",
    "openstack/src/**/*.py",
    "kubernetes/src/**/*.py",
    "stores/*/src/**/*.py",
    "examples/*/*.*",
)
MANUAL = ("README.md", "CONTRIBUTING.md", "docs/**/*.md")
GLOSSARY = ROOT / "docs/reference/glossary.md"

TERMS = {
    r"ways? out(?! of (?:date|order))": "egress, external gateway, or remedy",
    r"(?:a|the|its|their|no) ways? in(?! which)": "ingress",
    r"floating address(?:es)?": "floating IP",
    r"mend(?:s|ed|ing)?": "fix",
    r"a slip": "typo",
    r"make room": "free disk space",
    r"(?<!of )(?<!rows in )the page(?! of| cache| that| is full|'s rows)": "the web UI",
    r"see the module's docstring": "a sentence about this class or function",
}
"""Patterns of private phrases that have no other use here, and the terms to write instead."""

_PHRASE = re.compile(r"\b(?:" + "|".join(f"({each})" for each in TERMS) + r")\b")
_NAMES = re.compile(r'"floating address"')
"""A name that programs match, and that therefore stays: a kind of object in JSON."""
_LINE_BREAK = re.compile(r'"\n *f?"|\n *(?:#|//)? *')


def private_phrases(text: str) -> Iterator[str]:
    """Yield each private phrase with its replacement, also if it spans two lines."""
    joined = _LINE_BREAK.sub(lambda end: "" if end[0][0] == '"' else " ", _NAMES.sub("", text))
    for found in _PHRASE.finditer(joined.lower()):
        yield f"{found[0]!r}: write {list(TERMS.values())[(found.lastindex or 1) - 1]}"


@pytest.mark.ci
def test_source_and_manual_have_no_private_phrases() -> None:
    files = {path for pattern in (*SOURCES, *MANUAL) for path in ROOT.glob(pattern) if path.is_file()}
    assert len(files) > 500
    found = [
        f"{path.relative_to(ROOT)}: {phrase}"
        for path in sorted(files - {GLOSSARY})
        for phrase in private_phrases(path.read_text())
    ]
    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    ("text", "count"),
    [
        ('help="A Floating address."', 1),
        ('"it has no way "\n    f"out by {host}"', 1),
        ("# The router has a way\n    # out, to mend the page.", 3),
        ('way_out, kind = recommend(), "floating address"', 0),
        ('log.info("floating address announced")', 1),
    ],
)
def test_phrases_are_found_across_lines_but_not_in_names(text: str, count: int) -> None:
    assert len(list(private_phrases(text))) == count
