"""The commands that only read, and the part of their answers that every later version has to keep."""

import json
import re
from collections.abc import Iterator
from operator import itemgetter
from typing import Any

READING = (
    *(f"{kind} list" for kind in ("network", "subnet", "port", "router", "floating", "published", "group")),
    *(f"{kind} list" for kind in ("rule", "addresses", "service", "host", "project")),
    *(f"{kind} list" for kind in ("function", "chain", "mirror", "device", "controller", "api token")),
    "http list",
    "problem list",
    "maintenance list",
    "proxy list",
    "network show web",
    "subnet show spare",
    "port show web-1",
    "router show edge",
    "router peer list edge",
    "floating show shop",
    "published show http",
    "group show servers",
    "addresses show office",
    "service show shop",
    "host show h1",
    "qos show port web-1",
    "qos show network web",
    "qos show floating shop",
    "qos show router edge",
    "function show firewall",
    "chain show inspect",
    "mirror show watch",
    "metadata show web-1",
    "host-uplink show",
    "connections",
    "restrictions",
    "why web-1 db-1 --port 5432",
    "who web-1",
    "status",
    "audit",
)
_RANDOM = re.compile(
    r"(?:[0-9a-f]{2}:){5}[0-9a-f]{2}|\b[0-9a-f]{8,}\b|[0-9a-f]*:[0-9a-f]{0,2}ff:fe[0-9a-f:]+"
)
"""MACs, ids, and the part of an IPv6 address that follows from a MAC."""


def without_chance(answer: Any) -> Any:
    """Return a JSON answer with a star for each value that Plait draws at random."""
    match answer:
        case dict():
            return {name: without_chance(each) for name, each in answer.items()}
        case list():
            return [without_chance(each) for each in answer]
    return _RANDOM.sub("*", answer) if isinstance(answer, str) else answer


def answer_of(line: str, printed: str) -> Any:
    """Return what a command line has printed for programs; None if its text is for people."""
    if line.endswith("-o json"):
        return without_chance(json.loads(printed))
    return printed.split() if line.endswith("-q") else None


def changes(was: Any, now: Any, path: str) -> Iterator[str]:
    """Yield each value of an earlier answer that is missing or different now. New fields don't count."""
    if isinstance(was, dict) and isinstance(now, dict):
        for name in was:
            yield from changes(was[name], now.get(name, "missing"), f"{path}.{name}")
    elif isinstance(was, list) and isinstance(now, list) and len(was) == len(now):
        if path.endswith(".kept"):  # Its order follows from random ids.
            was, now = (sorted(each, key=itemgetter("kind", "owner", "name")) for each in (was, now))
        for index, pair in enumerate(zip(was, now, strict=True)):
            yield from changes(*pair, f"{path}[{index}]")
    elif was != now:
        yield f"{path} was {was!r}, and is {now!r}"


def fields_of(answer: Any, path: str = "") -> Iterator[str]:
    """Yield the path of each field of a JSON answer; names and ids with their value."""
    if isinstance(answer, list):
        for each in answer:
            yield from fields_of(each, f"{path}[]")
    elif isinstance(answer, dict):
        for name, value in answer.items():
            yield f"{path}.{name}={value}" if name in ("id", "name") else f"{path}.{name}"
            yield from fields_of(value, f"{path}.{name}")
