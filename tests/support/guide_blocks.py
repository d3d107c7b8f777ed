"""The code blocks of a guide, for labs that follow it."""

import re
from pathlib import Path

_GUIDES = Path(__file__).parents[2] / "docs/how-to"


def blocks_below(guide: str, heading: str) -> list[str]:
    """Return the blocks between a heading, which is given without its #, and the next one."""
    _, *sections = re.split(rf"^#+ {re.escape(heading)}\n", (_GUIDES / guide).read_text(), flags=re.M)
    assert len(sections) == 1, f"{guide} has no heading {heading!r}, or several"
    section = re.split(r"^##+ ", sections[0], flags=re.M)[0]
    return re.findall(r"^```[^\n]*\n(.*?)^```", section, re.M | re.S)
