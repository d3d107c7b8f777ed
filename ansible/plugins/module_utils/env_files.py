"""The user's part of an env file, and the masking of its values in a text. Pure.

Rule 1: a URL's password is hidden, and so is each variable whose name says that it is a secret.
Rule 2: any other value of an env file is hidden, too, unless it is names, small numbers and plain words.
"""

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any
from urllib.parse import quote, unquote

from .env_file import entries, without_plait

MASK = "********"
_SHORTEST_PART = 4
"""A shorter value, such as 1, is masked only where it is a whole word."""
_ESCAPES = {"n": "\n", "r": "\r", "t": "\t"}
_SECRET_NAME = re.compile(
    r"(?<!by)(?<!com)pass(?!enger|ive)|pwd|secret|token|key(?!cloak|board|word|db)|credential|salt"
    r"|(?<![a-z])(pw|pin|psk)(?![a-z])|(pw|auth|authorization)$",
    re.IGNORECASE,
)
_URL_PASSWORD = re.compile(
    r"://[^\s:/]*:(?!\d+/@)([^\s@]+(?:@[^\s@/]*)*)(?=@)|(?i:[?&;](?:password|pwd)=)([^\s&;'\"]+)"
)
"""Users leave a slash or an @ in a password unquoted. The exception is a port before a path like /@scope.

JDBC and libpq also take a password as a parameter.
"""
_PLAIN_PART = re.compile(r"(?:[A-Z]?[a-z]{1,14}|[A-Z]{1,10})\d{0,2}|\d{1,5}[A-Za-z]{0,2}|")
_SEPARATOR = re.compile(r"://|:(?=\d)|[-_./, ]")
_MOST_PARTS = 8
_VARIABLE = re.compile(r"\$\{(\w*)(?::?[-+?])?([^}]*)\}|\$(\w+)")


def users_text(text: str) -> str:
    """Return an env file without the lines of `plait docker move`, and without its last line breaks."""
    return without_plait(text).rstrip("\r\n")


def is_secret(name: str, value: object) -> bool:
    """Whether rule 1 hides a variable or an option, or a part of it."""
    return bool(_SECRET_NAME.search(name) or _URL_PASSWORD.search(str(value)))


def _url_passwords(text: str) -> set[str]:
    written = {"".join(groups) for groups in _URL_PASSWORD.findall(text)}
    return {*written, *map(unquote, written)}


def _is_plain(value: str) -> bool:
    parts = _SEPARATOR.split(value)
    return len(parts) <= _MOST_PARTS and all(map(_PLAIN_PART.fullmatch, parts))


def _readings(bare: str) -> set[str]:
    """Return the meanings of a value in each kind of quotes."""
    unescaped = re.sub(r"\\(.)", lambda escape: _ESCAPES.get(escape[1], escape[1]), bare)
    return {bare, bare.replace("\\'", "'"), unescaped}


def _parts(value: str) -> Iterator[str]:
    """Yield what programs may print of a value. Compose replaces its variables, and names unset ones."""
    pieces = _VARIABLE.sub(lambda variable: f"\n{variable[2] or variable[3] or ''}\n", value).splitlines()
    yield from (part.strip() for part in (value, value.replace("$$", "$"), *value.splitlines(), *pieces))


class Secrets:
    """The values to hide, from the texts of env files."""

    def __init__(self, env_texts: Iterable[str]) -> None:
        self._certain, self._possible, inside_secrets = set[str](), set[str](), set[str]()
        # A value may be made of earlier variables.
        for name, written, bare in reversed([one for text in env_texts for one in entries(users_text(text))]):
            values = _readings(bare) | _readings(bare.strip("'\""))
            # Compose quotes a line that it can't parse.
            if not name or _SECRET_NAME.search(name) or name in inside_secrets:
                values.add(written)
            else:
                self._possible.update(
                    part for value in values for part in _parts(value) if not _is_plain(part)
                )
                values = {password for value in values for password in _url_passwords(value)}
            self._certain.update(part for value in values for part in _parts(value))
            inside_secrets.update(one[0] or one[2] for value in values for one in _VARIABLE.findall(value))

    def add_project(self, name: str, workloads: Mapping[str, Mapping[str, Any]]) -> None:
        """Take over the names in the JSON of `docker compose config`, and the secrets among its variables."""
        self._possible -= {name, *workloads}
        for workload in workloads.values():
            for variable, printed in (workload.get("environment") or {}).items():
                value = (printed or "").replace("$$", "$")
                self._certain.update(_url_passwords(value))
                self._certain.update((value, *value.splitlines()) if _SECRET_NAME.search(variable) else ())

    def masked(self, text: str) -> str:
        forms = {
            form
            for value in self._certain | self._possible
            for form in (value, json.dumps(value)[1:-1], quote(value, safe="", errors="surrogateescape"))
        }
        patterns = [
            re.escape(form) if len(form) >= _SHORTEST_PART else rf"(?<![\w.-]){re.escape(form)}(?![\w-]|\.\w)"
            for form in sorted(forms, key=len, reverse=True)
            if len(form) >= _SHORTEST_PART or re.search(r"\w", form)
        ]
        text = re.sub("|".join(patterns), MASK, text) if patterns else text
        return _URL_PASSWORD.sub(lambda url: url[0].removesuffix(url[1] or url[2]) + MASK, text)
