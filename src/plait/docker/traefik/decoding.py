"""Traefik's labels as a tree of checked options. Pure.

Traefik's HTTP provider refuses a whole configuration for one unknown option or wrong value. So every label is
checked here, and a mistake costs only its container's routes, as with the Docker provider.
Source: traefik/paerser, parser/labels_decode.go, nodes_metadata.go and element_fill.go.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from plait.docker.traefik.options import (
    OF_PROVIDER,
    ROOT,
    Named,
    Numbered,
    Option,
    Section,
    Value,
    first_version,
)
from plait.model.checks import Invalid
from plait.model.engines.traefik import FALSE, TRUE, Version
from plait.model.typos import misspelt

Tree = dict[str, Any]
"""Options as in Traefik's files, with their names in lower case."""

LONGEST_NAME = 250
_MOST_WORDS = 32
_PREFIXES = tuple(f"traefik.{word}" for word in (*ROOT.options, "enable", "docker.", "tls.stores.default"))
_ALL = Section({**ROOT.options, **OF_PROVIDER.options})
_WORD = re.compile(rf"([^][]{{1,{LONGEST_NAME}}})(\[[0-9]{{1,9}}\])?")
_NUMBER = re.compile(r"[-+]?[0-9]{1,19}")
_UNITS_S = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "ms": 1e-3, "s": 1, "m": 60, "h": 3600}
_SPAN = rf"([0-9]{{1,18}}(?:\.[0-9]{{0,18}})?|\.[0-9]{{1,18}})({'|'.join(_UNITS_S)})"
_LONGEST_S = 9e9
"""Go's durations are nanoseconds in 64 bits."""
_SEPARATOR = "║"
"""Traefik's reader of files joins the items of lists with it."""


@dataclass
class _Node:
    """A word of labels. `label` ends with it, and `children` are the next words in lower case."""

    name: str
    label: str
    value: str = ""
    children: dict[str, "_Node"] = field(default_factory=dict)
    is_off: bool = False

    def switch_off(self) -> None:
        """Below a label like `tls=false`, Traefik checks the names of options, but not their values."""
        self.is_off = True
        for child in self.children.values():
            child.switch_off()


def decode(labels: Iterable[tuple[str, str]], version: Version) -> Tree:
    """Return the routers, middlewares and services in labels, by protocol. Raises Invalid."""
    root = _Node("traefik", "traefik")
    for label, value in labels:
        if label.lower().startswith(_PREFIXES):
            _add(root, label, value)
    tree = _options(root, _ALL)
    _check_version(root, _ALL, "", version)
    return {protocol: options for protocol, options in tree.items() if protocol in ROOT.options}


def _check_version(node: _Node, option: Option, path: str, version: Version) -> None:
    """Raise Invalid for an option that this Traefik lacks. `path` has no names that the user chooses."""
    first = first_version(path, version[0])
    if node.value or not node.children:
        first = max(first, first_version(f"{path}=", version[0]))
    if first > version:
        release = ".".join(map(str, first))
        raise Invalid(
            f"label {node.label} needs Traefik {release}",
            f"remove it, upgrade Traefik, or name its real version, as in plait.traefik=8099:v{release}",
        )
    for name, child in node.children.items():
        if isinstance(option, Section):
            _check_version(child, option.options[name], f"{path}.{name}", version)
        elif isinstance(option, Named | Numbered):
            _check_version(child, option.entry, path, version)


def _add(node: _Node, label: str, value: str) -> None:
    words = [_WORD.fullmatch(word) for word in label.split(".")[1:]]
    if not all(words) or len(words) > _MOST_WORDS or not label.isprintable():
        raise Invalid(f"label {label[:200]!r} can't be read", "write it like traefik.http.routers.NAME.rule")
    if not label.startswith("traefik."):
        raise Invalid(f"label {label} has a capital in its first word", "begin it with traefik")
    if _SEPARATOR in value:
        raise Invalid(f"label {label} has the character {_SEPARATOR}", "remove it")
    for name in (name for word in words if word for name in word.groups() if name):
        path = node.label + (name if name.startswith("[") else f".{name}")
        node = node.children.setdefault(name.lower(), _Node(name, path))
    node.value = value


def _decoded(node: _Node, option: Option) -> object:
    children = node.children.values()
    if option is Value.ANYTHING:
        return {child.name: _decoded(child, option) for child in children} or node.value
    if isinstance(option, Value):
        if children:
            raise Invalid(f"label {node.label} has no options", f"set it to {option.value}")
        return None if node.is_off else _value(node, option)
    if isinstance(option, Section) and option.is_switch:
        if node.value.lower() not in ("", "true"):
            node.switch_off()
        options = _options(node, option)
        return False if node.is_off else options
    if not children:
        raise Invalid(f"label {node.label} takes no value", "set one of its options")
    if isinstance(option, Named):
        return {child.name: _decoded(child, option.entry) for child in children}
    if isinstance(option, Numbered):
        return [_decoded(child, option.entry) for child in children]
    return _options(node, option)


def _options(node: _Node, section: Section) -> Tree:
    for name, child in node.children.items():
        if name not in section.options:
            near = misspelt(name, section.options)
            remedy = f"did you mean {near[0]}?" if near else "see Traefik's reference for Docker labels"
            raise Invalid(f"label {child.label} is unknown", remedy)
    return {name: _decoded(child, section.options[name]) for name, child in node.children.items()}


def _value(node: _Node, kind: Value) -> object:
    text = node.value
    match kind:
        case Value.TEXT:
            return text
        case Value.TEXTS:
            return [item.strip() for item in text.split(",")] if text else []
        case Value.FLAG if text in (*TRUE, *FALSE):
            return text in TRUE
        case Value.NUMBER | Value.DURATION if _NUMBER.fullmatch(text) and abs(int(text)) < 1 << 63:
            return int(text)
        case Value.DURATION if _is_duration(text):
            return text
    raise Invalid(f"label {node.label} is {text[:60]!r}", f"write {kind.value}")


def _is_duration(text: str) -> bool:
    seconds = (float(count) * _UNITS_S[unit] for count, unit in re.findall(_SPAN, text))
    return re.fullmatch(rf"[-+]?(?:{_SPAN})+", text) is not None and sum(seconds) < _LONGEST_S
