"""The one reader of env files."""

import re

from hypothesis import given
from hypothesis import strategies as st

from plait.docker.compose.env_file import entries, with_plait, without_plait

PIECES = ("A", "export ", "=", ":", "\n", "\r\n", "'", '"', "\\", " ", "#", "${A}", "\udcfc")
TEXTS = st.lists(st.sampled_from(PIECES), max_size=16).map("".join)


def test_a_value_is_read_as_written_and_without_its_quotes_and_comment() -> None:
    text = "# A=no\nexport A = a#b # c\r\nB='1\nC=2' # d\nD=\nno variable\n"
    assert list(entries(text)) == [
        ("A", "a#b # c", "a#b"),
        ("B", "'1\nC=2' # d", "1\nC=2"),
        ("D", "", ""),
        ("", "no variable", "no variable"),
    ]


@given(TEXTS)
def test_no_variable_outside_a_comment_is_dropped(text: str) -> None:
    text = text.replace("#", "")
    assert sum(entry.written.count("${A}") for entry in entries(text)) == len(re.findall(r"\$", text))


@given(TEXTS)
def test_any_text_is_restored_after_two_moves(text: str) -> None:
    assert (
        without_plait(
            with_plait(with_plait(text, "a b:compose.plait.yaml", "shop"), "compose.plait.yaml", "")
        )
        == text
    )
