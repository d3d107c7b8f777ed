"""Ansible's block in /etc/plait/plait.toml. All other lines belong to the operator. Pure."""

import json
import re
from collections.abc import Collection, Mapping

from .env_files import MASK, is_secret

PATH = "/etc/plait/plait.toml"
SECRETS = ("metadata_proxy_secret", "metrics_token")

_OF_THE_CLUSTER = ("encryption", "host", "reach", "store")
_BEGIN, _END = "# Begin of plait_options, which Ansible replaces.\n", "# End of plait_options.\n"
_BLOCK = re.compile(f"{re.escape(_BEGIN)}.*?{re.escape(_END)}", re.DOTALL)


def parsed(text: str) -> dict[str, object]:
    """Return the options in a file's text. Raises ValueError."""
    import tomllib  # The module `state` first has to refuse a Python that lacks it.

    return tomllib.loads(text)


def kept(text: str, version: str) -> dict[str, object]:
    """Return the options that stay in the file of a host with this version: 0.5.0 lacks their default."""
    is_set = version.startswith("0.5.") and parsed(text).get("image_labels") == "refuse"
    return {"image_labels": "refuse"} if is_set else {}


def with_options(text: str, options: Mapping[str, object], *, of_cluster: Collection[str] = ()) -> str:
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
    lines = [f"{name} = {_toml(options[name])}\n" for name in sorted(options.keys() - by_hand.keys())]
    return "".join((_BEGIN, *lines, _END, rest)) if lines else rest


def _toml(value: object) -> str:
    """Return a value as TOML, which is JSON with DEL escaped (TOML 1.0, "String")."""
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")


def shown(text: str) -> str:
    """Return the block for --diff, without its secrets."""
    block = "".join(_BLOCK.findall(text))
    return re.sub(
        r"(?m)^(\w+) = (.*)", lambda m: f"{m[1]} = {MASK}" if is_secret(*m.groups()) else m[0], block
    )
