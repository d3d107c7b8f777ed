"""The user's part of an env file, and the masking of its values in a text. Pure."""

import json
import re
from collections.abc import Iterable, Iterator
from urllib.parse import quote

from .env_file import entries, without_plait

MASK = "********"
_SHORTEST_PART = 4
"""A shorter value, such as 1, is masked only where it is a whole word."""
_ESCAPES = {"n": "\n", "r": "\r", "t": "\t"}


def users_text(text: str) -> str:
    """Return an env file without the lines of `plait docker move`, and without its last line breaks."""
    return without_plait(text).rstrip("\r\n")


def _values(text: str) -> Iterator[str]:
    """Yield all that may be a value. Compose quotes a line that it can't parse, so that counts, too."""
    for _, written, bare in entries(text):
        yield from (written, written.strip("'\""), bare, bare.replace("\\'", "'"))
        yield re.sub(r"\\(.)", lambda escape: _ESCAPES.get(escape[1], escape[1]), bare)


def _forms(value: str) -> Iterator[str]:
    """Yield a value as programs print it. Compose replaces its variables, and names those that are unset."""
    parts = re.split(r"\$\{[^}]*\}|\$(\w+)", value)
    for form in (value, value.replace("$$", "$"), *value.splitlines(), *filter(None, parts)):
        form = form.strip()
        yield from (form, json.dumps(form)[1:-1], quote(form, safe="", errors="surrogateescape"))


def masked(text: str, env_texts: Iterable[str]) -> str:
    """Return a text without the values of these env files."""
    forms = {form for env in env_texts for value in _values(users_text(env)) for form in _forms(value)}
    patterns = [
        re.escape(form) if len(form) >= _SHORTEST_PART else rf"(?<![\w.-]){re.escape(form)}(?![\w-]|\.\w)"
        for form in sorted(forms, key=len, reverse=True)
        if len(form) >= _SHORTEST_PART or re.search(r"\w", form)
    ]
    return re.sub("|".join(patterns), MASK, text) if patterns else text
