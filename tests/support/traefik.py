"""Traefik's program, random labels for it, and the definitions that its providers have made."""

import json
import random
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from plait.docker.traefik.options import OF_PROVIDER, ROOT, Named, Numbered, Option, Section, Value

TRAEFIK = shutil.which("traefik") or shutil.which("traefik", path=Path(sys.prefix, "traefik/bin"))
ALL_TRAEFIKS = [TRAEFIK, *map(str, sorted(Path(sys.prefix).glob("traefik-*/bin/traefik")))]
"""The current one, and the other releases of `make proxies`."""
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


def version_of(program: str) -> tuple[int, ...]:
    shown = subprocess.check_output([program, "version"], text=True)
    return tuple(map(int, re.findall(r"(\d+)\.(\d+)\.(\d+)", shown)[0]))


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


def guarded_site(chance: random.Random, name: str) -> dict[str, str]:
    """Return the labels of a site that may have a password, a zone, and mistakes of any shape."""
    labels = {"traefik.enable": "true", "zone": chance.choice(("", "", "public", "private", "Lab-7"))}
    if chance.random() < 0.8:
        labels[f"traefik.http.routers.{name}.rule"] = f"Host(`{name}`)"
    if chance.random() < 0.5:
        labels[f"traefik.http.routers.{name}.middlewares"] = f"{name}-auth"
        labels[f"traefik.http.middlewares.{name}-auth.basicauth.users"] = "ann:secret"
    # No router uses these middlewares, so that Traefik sends no request to a random address.
    unused = [entry for entry in all_labels(name) if ".middlewares." in entry[0]]
    plugins = [entry for entry in unused if ".plugin." in entry[0]]
    of_provider = [entry for entry in all_labels("default", OF_PROVIDER) if "stores" not in entry[0]]
    for _ in range(chance.randrange(3)):
        label, kind = chance.choice(chance.choice((unused, unused, plugins, of_provider)))
        labels[label] = chance.choice(RIGHT[kind])
    label = chance.choice([label for label in labels if label != "zone"])
    words = label.split(".")
    at = chance.randrange(len(words))
    match chance.randrange(12):
        case 0:
            words[0] = "Traefik"
        case 1:
            words[at] = words[at].upper()
        case 2:
            words[at] += "d"
        case 3:
            words[at] = words[at].partition("[")[0] + "[0]"
        case 4:
            del words[at]
        case 5:
            del words[-1]
        case 6:
            labels[label] = chance.choice(WRONG)
    labels[".".join(words)] = labels.pop(label) if chance.random() < 0.7 else labels[label]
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
