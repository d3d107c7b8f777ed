"""Only `migrations/` speaks of versions before the last release. Elsewhere, a remark names that release."""

import re
from pathlib import Path

import pytest

SOURCE = Path(__file__).parents[3] / "src" / "plait"
OF_CNI = ("frontends/cni/calls.py", "frontends/cni/request.py")
"""These name the versions of the CNI's specification."""
_IN_MESSAGES = re.compile(r"older versions? of Plait")
"""A message may tell an operator that another host is too old."""
_PAST = re.compile(
    r"\b(?:earlier|older|former) (?:version|release|build)s?\b"
    r"|\bversions? 0\.[1-4]\b|\bbefore (?:version )?0\.[1-5]\b|(?<![\d.])0\.[1-4]\.\d(?!\.?\d)",
    re.IGNORECASE,
)


def remarks(text: str) -> list[str]:
    """Return each remark on the past, also if it spans two lines."""
    return _PAST.findall(_IN_MESSAGES.sub("", re.sub(r"\n *(?:# )?", " ", text)))


def test_only_migrations_speak_of_versions_before_the_last_release() -> None:
    files = sorted(SOURCE.rglob("*.py"))
    assert len(files) > 500
    found = [
        f"{name}: {remark}"
        for path in files
        if not (name := str(path.relative_to(SOURCE))).startswith(("migrations/", *OF_CNI))
        for remark in remarks(path.read_text())
    ]
    assert not found, "\n".join(["move it to migrations/, or describe the data:", *found])


@pytest.mark.parametrize(
    ("text", "count"),
    [
        ("An earlier\n    # version wrote it. Version 0.4 too, as all before 0.5.0, like 0.3.0.", 4),
        ("Version 0.5.0 routes 10.0.1.0/24 and 0.1.0.0 after 0.2 s, and replaces an earlier route.", 0),
    ],
)
def test_remarks_are_found_across_lines_but_not_in_addresses(text: str, count: int) -> None:
    assert len(remarks(text)) == count
