"""Ansible's block in /etc/plait/plait.toml. All other lines belong to the operator. Pure."""

import json
import re
from collections.abc import Collection, Mapping

PATH = "/etc/plait/plait.toml"
CHECKLIST = {"image_labels": "refuse"}
"""The options that docs/how-to/production.md gives every host."""
SECRETS = ("metadata_proxy_secret", "metrics_token")

_OF_THE_CLUSTER = ("encryption", "host", "reach", "store")
_BEGIN, _END = "# Begin of plait_options, which Ansible replaces.\n", "# End of plait_options.\n"
_HAS_CHECKLIST = "# This host has the settings of the production checklist.\n"
_BLOCK = re.compile(f"{re.escape(_BEGIN)}.*?{re.escape(_END)}", re.DOTALL)


def has_checklist(text: str) -> bool:
    return _HAS_CHECKLIST in text


def parsed(text: str) -> dict[str, object]:
    """Return the options in a file's text. Raises ValueError."""
    import tomllib  # The module `state` first has to refuse a Python that lacks it.

    return tomllib.loads(text)


def with_options(
    text: str, options: Mapping[str, object], *, checklist: bool, of_cluster: Collection[str] = ()
) -> str:
    """Return the file with a block of these options. Raises ValueError, without a value."""
    rest = _BLOCK.sub("", text)
    by_hand = parsed(rest)
    for name, value in options.items():
        if name in (*_OF_THE_CLUSTER, *of_cluster):
            raise ValueError(f"'plait cluster' sets the option {name}: remove it from plait_options")
        if not re.fullmatch(r"\w+", name) or value is None or isinstance(value, Mapping):
            raise ValueError(f"plait_options has no valid {name!r}: write it like 'log_level: debug'")
        if by_hand.get(name, value) != value:
            raise ValueError(
                f"{PATH} has another value for {name}: remove that line, or change plait_options"
            )
    wanted = {**(CHECKLIST if checklist else {}), **options}
    lines = [f"{name} = {_toml(wanted[name])}\n" for name in sorted(wanted.keys() - by_hand.keys())]
    if checklist:
        lines.insert(0, _HAS_CHECKLIST)
    return "".join((_BEGIN, *lines, _END, rest)) if lines else rest


def _toml(value: object) -> str:
    """Return a value as TOML, which is JSON with DEL escaped (TOML 1.0, "String")."""
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")


def shown(text: str) -> str:
    """Return the block for --diff, without its secrets."""
    block = "".join(_BLOCK.findall(text))
    return re.sub(rf"(?m)^({'|'.join(SECRETS)}) = .*", r"\1 = ********", block)
