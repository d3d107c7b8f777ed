"""Secrets removed from a store's records, and from the output of programs. Pure.

Rule 1: only kinds with the trait BUNDLED leave the cluster, so a new kind stays out until it is reviewed.
Rule 2: text loses the secrets that this host knows, and everything that has the form of one.
Rule 3: that holds for every record. Only a short secret stays in a field of one word, because a password like
"web" may also be a name, without which the record can't be read.
"""

import json
import re
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from plait.migrations.engine_texts import without_engine_text
from plait.model.entities import ANNEX_FLAGS
from plait.store import keys
from plait.store.kinds import BUNDLED, folder_of, kind_at, kinds_with

HIDDEN = "***"

_FOLDERS = frozenset(kind.folder for kind in kinds_with(BUNDLED))
"""The first words of the keys that a bundle has. It lacks tokens, keys of gossip, and observed packets."""
_EMPTIED: Mapping[str, object] = {"user_data": "", "ssh_keys": [], "dhcp_options": [], "permit": ""}
"""Fields that may hold secrets, and that no flow depends on."""
_ANNEXES = tuple(keys.ROOT + f"{kind}/" for kind in ANNEX_FLAGS)
"""Records whose text may be a secret as a whole, if it is damaged."""
_WORD = re.compile(r"[\w.:/@-]*")
_SHORT = 12
_PASSWORD_HASH = re.compile(r"(?<=\$2[aby]\$\d\d\$)[./A-Za-z0-9]{53}")
"""Its replacement has the same form, so that the record stays valid."""
_FORMS = re.compile(
    r"""
    -----BEGIN\ [A-Z\ ]{0,30}PRIVATE\ KEY-----(?s:.*?)(?:-----END\ [A-Z\ ]{0,30}-----|\Z)
    | plait-1-[a-z2-7]{52}-[a-z2-7]{26} | plait_[\w.-]{1,63}_[0-9a-f]{32,}
    | (?<=://) [^\s'"]{1,1024} (?=@)
    | (?:(?<=password=) | (?<=passwd=) | (?<=\bpass=) | (?<=secret=) | (?<=token=) | (?<=bearer\ ))
      (?:"[^"\n]*" | '[^'\n]*' | [^\s'"&]+)
    """,
    re.VERBOSE | re.IGNORECASE,
)


def _is_bundled(key: str) -> bool:
    """Kinds with and without the trait may share a folder."""
    return folder_of(key) in _FOLDERS and ((kind := kind_at(key)) is None or BUNDLED in kind.traits)


class Redactor:
    """Removes the `known` secrets, private keys, tokens, logins in URLs, and values behind `password=`.

    It also removes the errors of Docker that old logs and journals quote.
    """

    def __init__(self, known: Iterable[str]) -> None:
        self._known = sorted(filter(None, known), key=len, reverse=True)
        self._long = [secret for secret in self._known if len(secret) >= _SHORT]

    def text(self, text: str) -> str:
        return _redacted(text, self._known)

    def document(self, value: Any) -> Any:
        """Return a JSON value with all its texts redacted; the names of fields stay."""
        return _with_texts(value, self.text)

    def records(self, stored: Mapping[str, bytes]) -> tuple[dict[str, str], Counter[str]]:
        """Return the records that may leave, and the number of the others by their kind."""
        kept: dict[str, str] = {}
        left_out = Counter[str]()
        for key, value in sorted(stored.items()):
            kind = folder_of(key)
            record = self._record(key, value.decode(errors="replace")) if _is_bundled(key) else None
            if record is None:
                left_out[kind] += 1
            elif key.startswith(keys.LOSSES):
                # The key ends in a digest, by which a guess at a secret could be checked.
                kept[f"{key.rpartition('/')[0]}/{len(kept)}"] = record
            else:
                kept[key] = record
        return kept, left_out

    def _record(self, key: str, text: str) -> str | None:
        """Return None for a record whose fields can't be read, and so can't be emptied."""
        if not text.startswith("{") and not key.startswith(_ANNEXES):
            return self._field(text)
        try:
            fields = json.loads(text)
        except (ValueError, RecursionError):
            return None
        if not isinstance(fields, dict):
            return None
        redacted = _with_texts(
            {name: _EMPTIED.get(name, value) for name, value in fields.items()}, self._field
        )
        return text if redacted == fields else json.dumps(redacted, separators=(",", ":"))

    def _field(self, text: str) -> str:
        return _redacted(text, self._long if _WORD.fullmatch(text) else self._known)


def _redacted(text: str, secrets: Iterable[str]) -> str:
    text = without_engine_text(text)
    for secret in secrets:
        text = text.replace(secret, HIDDEN)
    return _FORMS.sub(HIDDEN, _PASSWORD_HASH.sub("." * 53, text))


def _with_texts(value: Any, change: Callable[[str], str]) -> Any:
    match value:
        case str():
            return change(value)
        case list() | tuple():
            return [_with_texts(item, change) for item in value]
        case dict():
            return {name: _with_texts(item, change) for name, item in value.items()}
    return value
