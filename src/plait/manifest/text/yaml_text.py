"""The writer of all YAML. Readers of versions 1.1 and 1.2, and Compose's, understand it alike."""

import json
import re
from typing import Any

import yaml

_OTHERS_TYPES = re.compile(
    r"""(?: y | n | yes | no | on | off | true | false | null
      | [-+]?_*0_*[box][-+0-9a-f_]+
      | (?=[-+.0-9]) [-+]?[0-9_:]*\.?[0-9_]*(?:e[-+0-9_]+)?
      | [0-9]{4}-[0-9]{1,2}-[0-9]{1,2}(?:[t ].*)?
    )\Z""",
    re.IGNORECASE | re.VERBOSE,
)
"""Booleans, numbers and dates of other readers, such as the id 1234e567. PyYAML quotes only its own.

Source: YAML 1.2, section 10.3.2; go-yaml, resolve.go.
"""
_ESCAPE = re.compile(r"\\\\|\\[0U]([0-9A-F]{8})")


class _Dumper(getattr(yaml, "CSafeDumper", yaml.SafeDumper)):  # type: ignore[misc]
    def represent_text(self, text: str) -> Any:
        """libyaml refuses surrogates and leaves bidi controls raw, so it gets a NUL and the code of each."""
        if text.isprintable() and "\\" not in text:
            return self.represent_str(text)
        marked = (each if each.isprintable() or each in "\n\t\r" else f"\0{ord(each):08X}" for each in text)
        return self.represent_scalar(self.DEFAULT_SCALAR_TAG, "".join(marked), style='"')


_Dumper.add_representer(str, _Dumper.represent_text)
_Dumper.add_implicit_resolver("!other", _OTHERS_TYPES, None)


def to_yaml(value: Any, *, flow_style: bool = False) -> str:
    """Return the same data as JSON has, without anchors or tags. `flow_style`: in one line, with brackets."""
    text: str = yaml.dump(
        json.loads(json.dumps(value, ensure_ascii=False)),
        Dumper=_Dumper,
        default_flow_style=flow_style,
        sort_keys=False,
        allow_unicode=True,
        width=1 << 30,
    )
    return _ESCAPE.sub(_character, text).removesuffix("\n").removesuffix("\n...")


def yaml_scalar(text: str) -> str:
    """Return a text as a key or a value, which is valid also between brackets."""
    return to_yaml([text], flow_style=True)[1:-1]


def _character(escape: re.Match[str]) -> str:
    """Return a character that libyaml has written as a code, such as an emoji, or else its escape."""
    if not escape[1]:
        return escape[0]
    if chr(code := int(escape[1], 16)).isprintable():
        return chr(code)
    return f"\\u{code:04X}" if code <= 0xFFFF else f"\\U{code:08X}"
