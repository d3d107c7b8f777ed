"""Traefik's program, random labels for it, and the definitions that its providers have made."""

import json
import random
import re
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from plait.docker.traefik.options import ROOT, Named, Numbered, Option, Section, Value

TRAEFIK = shutil.which("traefik") or shutil.which("traefik", path=Path(sys.prefix, "traefik/bin"))
needs_traefik = pytest.mark.skipif(TRAEFIK is None, reason="Traefik is not installed: see `make proxies`")

RIGHT = {
    Value.TEXT: ("a", "8080", 'ä "😀" \\ #: {{x}}\n\x7f\x85\u2028', "null", ""),
    Value.TEXTS: ("a", "a, b,c", ""),
    Value.FLAG: ("true", "False", "1"),
    Value.NUMBER: ("1", "+2", "010"),
    Value.DURATION: ("30", "1h1.5m"),
    Value.ANYTHING: ("a,b", "true"),
}
WRONG = ("yes", "", "1.5", "1d", "9" * 19, "9999999h", " 1", "٣", "false")


def all_labels(name: str, option: Option = ROOT, label: str = "traefik") -> Iterator[tuple[str, Value]]:
    """Yield each label that Plait knows, for a router, middleware or service with this name."""
    match option:
        case Section(options, is_switch):
            yield from [(label, Value.FLAG)] * is_switch
            for word, inner in options.items():
                yield from all_labels(name, inner, f"{label}.{word}")
        case Named(entry):
            yield from all_labels(name, entry, f"{label}.{name}")
        case Numbered(entry):
            for index in (0, 1):
                yield from all_labels(name, entry, f"{label}[{index}]")
        case Value.ANYTHING:
            yield from ((f"{label}.{rest}", option) for rest in ("Key", "list[0]", "rules[0].to.Host"))
        case _:
            yield label, option


def random_labels(chance: random.Random, name: str) -> dict[str, str]:
    """Return a container's labels, which have a mistake in about every third case."""
    known = list(all_labels(name))
    routing = [entry for entry in known if ".middlewares." not in entry[0]]
    labels = {}
    for label, kind in chance.sample(known, 2) + chance.sample(routing, chance.randrange(6)):
        rest, value = label.removeprefix("traefik."), chance.choice(RIGHT[kind])
        match chance.randrange(24):
            case 0 | 1:
                value = chance.choice(WRONG)
            case 2:
                rest += chance.choice(("x", ".", "..a"))
            case 3 | 4:
                rest = rest.upper()
            case 5 | 6:
                rest = rest.replace(name, f"{name}b")
        labels[f"traefik.{rest}"] = value
    return labels


def definitions(rawdata: dict[str, Any], provider: str) -> dict[str, object]:
    """Return a provider's part of Traefik's /api/rawdata, without states and the provider's name."""
    found = {}
    for kind, entries in rawdata.items():
        for name, entry in entries.items():
            if name.endswith(f"@{provider}"):
                states = "status", "error", "usedBy", "serverStatus"
                text = json.dumps({key: value for key, value in entry.items() if key not in states})
                # A cookie's default name is a digest of its service and its provider.
                plain = json.loads(re.sub(r'@docker|@http|(?<="name": ")_[0-9a-f]{5}', "", text))
                plain.get("loadBalancer", {}).get("servers", []).sort(key=str)
                found[f"{kind} {name.rpartition('@')[0]}"] = plain
    return found
