"""YAML that readers of versions 1.1 and 1.2 understand alike.

The data is JSON's, so a few lines write it. PyYAML's dumper takes twenty times as long as JSON, and leaves
the id 1234e567 without quotes, which is a number in YAML 1.2.
"""

import json
import re
from typing import Any

_KEYWORDS = frozenset(("y", "n", "yes", "no", "on", "off", "true", "false", "null"))
_ENDS_PLAIN_TEXT = re.compile(r": | #|[: ]\Z")
_ESCAPES = {"\n": "\\n", "\t": "\\t", "\r": "\\r"}
_NOT_FINITE = {"inf": ".inf", "-inf": "-.inf", "nan": ".nan"}
_LONGEST_SIMPLE_KEY = 1000
"""A longer key needs the indicator "?" (YAML 1.2, section 7.4.2)."""


def to_yaml(value: Any) -> str:
    """Return the same data as JSON has, in block style, without anchors or tags."""
    return _block(json.loads(json.dumps(value, ensure_ascii=False)), "\n")


def _block(value: Any, newline: str) -> str:
    """Return a value's lines. `newline` ends a line and indents the next one."""
    if not value or not isinstance(value, dict | list):
        return _scalar(value)
    inner = f"{newline}  "
    if isinstance(value, list):
        return newline.join([f"- {_block(each, inner)}" for each in value])
    lines = []
    for name, each in value.items():
        key = _text(name)
        if len(key) > _LONGEST_SIMPLE_KEY:
            key = f"? {key}{newline}"
        if not each or not isinstance(each, dict | list):
            lines.append(f"{key}: {_scalar(each)}")
        else:
            below = inner if isinstance(each, dict) else newline
            lines.append(f"{key}:{below}{_block(each, below)}")
    return newline.join(lines)


def _scalar(value: Any) -> str:
    if isinstance(value, str):
        return _text(value)
    if value is None:
        return "null"
    text = str(value).lower()
    if isinstance(value, float) and "." not in text:
        # In YAML 1.1 a float needs a point: 1e-05 is text.
        return _NOT_FINITE.get(text) or text.replace("e", ".0e")
    return text


def _text(text: str) -> str:
    is_printable = text.isprintable()
    is_word = is_printable and text[:1].isalpha() and text.lower() not in _KEYWORDS
    if is_word and not _ENDS_PLAIN_TEXT.search(text):
        return text
    text = text.replace("\\", "\\\\").replace('"', '\\"')
    if not is_printable:
        text = "".join(map(_visible, text))
    return f'"{text}"'


def _visible(character: str) -> str:
    if character.isprintable():
        return character
    code = ord(character)
    return _ESCAPES.get(character) or (f"\\u{code:04X}" if code <= 0xFFFF else f"\\U{code:08X}")
