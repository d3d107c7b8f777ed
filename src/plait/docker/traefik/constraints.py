"""The Docker provider's `constraints`, like ``!Label(`zone`, `private`)``. Pure.

Only the syntax that means the same in Go and in Python is accepted, because a guess could serve a private
container. Source: Traefik, pkg/provider/constraints/constraints_labels.go; RE2's syntax.
"""

import re
from collections.abc import Callable, Mapping
from itertools import pairwise
from math import comb

from plait.model.checks import Invalid

_Test = Callable[[Mapping[str, str]], bool]
_TEXT = r'`[^`\r]*`|"(?:[^"\\\n]|\\["\\])*"'
_CALL = re.compile(rf"(Label|LabelRegex)[ \t]*\(\s*({_TEXT})[ \t]*,\s*({_TEXT})[ \t]*\)")
_ESCAPE = r"\\[dDwWsS]|\\[^0-9A-Za-z]"
_CLASS = rf"\[(?!\^\])(?:{_ESCAPE}|(?!--|&&|~~|\|\|)[^][\\])+\]"
_REPEAT = r"(?:[*+?]|\{[1-9]?[0-9](?:,(?:[1-9]?[0-9])?)?\})\??(?![*+?{])"
_COMMON_SYNTAX = re.compile(rf"^\(\?i\)|{_ESCAPE}|\\b|{_CLASS}|\(\?:|\((?!\?)|{_REPEAT}|[^[\\(*+?{{]")
_LONGEST, _DEEPEST = 4096, 32
_MOST_STEPS = 2_000_000
_REMEDY = "use only Label and LabelRegex with plain texts, joined by !, && and ||"


class Constraints:
    """`names`: the labels that it tests. Raises Invalid."""

    def __init__(self, text: str) -> None:
        self.names: set[str] = set()
        self._rest = text
        self._test: _Test = self._either(0) if text else lambda _: True
        if self._rest.strip():
            raise self._mistake()

    def admit(self, labels: Mapping[str, str]) -> bool:
        """A missing label is empty. Raises Invalid for a value that Go might match differently."""
        return self._test(labels)

    def _either(self, depth: int) -> _Test:
        tests = [self._both(depth)]
        while self._takes("||"):
            tests.append(self._both(depth))
        return lambda labels: any(test(labels) for test in tests)

    def _both(self, depth: int) -> _Test:
        tests = [self._operand(depth)]
        while self._takes("&&"):
            tests.append(self._operand(depth))
        return lambda labels: all(test(labels) for test in tests)

    def _operand(self, depth: int) -> _Test:
        self._rest = self._rest.lstrip(" \t\r\n")
        if depth > _DEEPEST:
            raise self._mistake()
        if self._takes("!"):
            negated = self._operand(depth + 1)
            return lambda labels: not negated(labels)
        if self._takes("("):
            enclosed = self._either(depth + 1)
            if not self._takes(")"):
                raise self._mistake()
            return enclosed
        if (call := _CALL.match(self._rest)) is None:
            raise self._mistake()
        self._rest = self._rest[call.end() :]
        name, value = _unquoted(call[2]), _unquoted(call[3])
        self.names.add(name)
        if call[1] == "Label":
            return lambda labels: labels.get(name, "") == value
        return _matching(name, value)

    def _takes(self, token: str) -> bool:
        """In Go, a line break after an operand ends the expression."""
        self._rest = self._rest.lstrip(" \t")
        is_next = self._rest.startswith(token)
        self._rest = self._rest.removeprefix(token)
        return is_next

    def _mistake(self) -> Invalid:
        return Invalid(f"its constraints can't be read at {self._rest[:40]!r}", _REMEDY)


def _unquoted(text: str) -> str:
    return text[1:-1] if text[0] == "`" else re.sub(r"\\(.)", r"\1", text[1:-1])


def _is_plain(text: str) -> bool:
    return text.isascii() and text.isprintable() and len(text) <= _LONGEST


def _matching(name: str, expression: str) -> _Test:
    refusal = Invalid(
        f"its constraints have the regular expression {expression[:60]!r}, which Plait can't apply",
        "write it with plain classes, and repeat no group",
    )
    if not _is_plain(expression) or _COMMON_SYNTAX.sub("", expression):
        raise refusal
    # Python backtracks, unlike Go. A repeated group could take exponential time, and so stop the agent.
    tokens = _COMMON_SYNTAX.findall(expression)
    repeated = [token for token, following in pairwise(tokens) if following[0] in "*+{"]
    if ")" in repeated:
        raise refusal
    try:
        pattern = re.compile(expression, re.ASCII)
    except (re.error, RecursionError):
        raise refusal from None

    def matches(labels: Mapping[str, str]) -> bool:
        value = labels.get(name, "")
        if not _is_plain(value) or comb(len(value) + len(repeated) + 1, len(value)) > _MOST_STEPS:
            raise Invalid(
                f"Plait can't match its label {name} with LabelRegex", "give it one short line of ASCII"
            )
        return pattern.search(value) is not None

    return matches
