"""Comments and docstrings name their subject first: the port, the agent, the store."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
_TEXT = re.compile(r'^ *(?:r?"""(.*?)"""$|((?:# .*\n *)+))', re.MULTILINE | re.DOTALL)
"""Docstrings and the comments that have lines of their own."""
_END = re.compile(r"\n\s*\n|(?<=[.!?:])\s+(?=[A-Z`])")
_WITHOUT_SUBJECT = re.compile(r"(What|Whatever|Who|Whoever|Whose|Whom|Of|That)\b(?!.*\?$)", re.DOTALL)


@pytest.mark.parametrize("folder", ["src", "kubernetes", "tests", "bench"])
def test_few_sentences_begin_without_their_subject(folder: str) -> None:
    """One in fifty may; the message lists them all."""
    sentences = [
        (path, sentence.strip("# \n"))
        for path in sorted((ROOT / folder).rglob("*.py"))
        for docstring, comment in _TEXT.findall(path.read_text())
        for sentence in _END.split(docstring or re.sub(r"\n *# ", "\n", comment))
    ]
    unnamed = [f"{path}: {text}" for path, text in sentences if _WITHOUT_SUBJECT.match(text)]
    assert len(sentences) > 100
    assert len(unnamed) * 50 <= len(sentences), "\n".join(unnamed)
