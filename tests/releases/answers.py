"""The commands that only read, and the part of their answers that every later version has to keep."""

from collections.abc import Iterator
from typing import Any

READING = (
    *(f"{kind} list" for kind in ("network", "subnet", "port", "router", "floating", "published", "group")),
    *(f"{kind} list" for kind in ("rule", "addresses", "service", "host", "project")),
    *(f"{kind} list" for kind in ("function", "chain", "mirror", "device", "controller", "api token")),
    "http list",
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
    "function show firewall",
    "chain show inspect",
    "mirror show watch",
    "metadata show web-1",
    "host-uplink show",
    "connections",
    "why web-1 db-1 --port 5432",
    "who web-1",
    "status",
    "audit",
)


def fields_of(answer: Any, path: str = "") -> Iterator[str]:
    """Yield the path of each field of a JSON answer; names and ids with their value."""
    if isinstance(answer, list):
        for each in answer:
            yield from fields_of(each, f"{path}[]")
    elif isinstance(answer, dict):
        for name, value in answer.items():
            yield f"{path}.{name}={value}" if name in ("id", "name") else f"{path}.{name}"
            yield from fields_of(value, f"{path}.{name}")
