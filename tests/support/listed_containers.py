"""Records of containers, as agents write them."""

import hashlib
from typing import Any

from plait.model.codec import encode
from plait.model.engines.container_records import ContainerRecord
from plait.model.entities import Health, Host, LiveHost
from plait.store import keys
from plait.store.api import Put

CONTROLS = "a\x1b[2J\x1b]0;title\x07\u202e\nb"


def container(name: str, host: str = "h1", **fields: Any) -> ContainerRecord:
    """Return a running container of the project `default`; one of Compose's if its name is like `a-b-1`."""
    application, service, _ = name.split("-") if name.count("-") == 2 else ("", "", "")
    usual = {"state": "running", "project": "default", "application": application, "service": service}
    id = hashlib.sha256(f"{name}@{host}".encode()).hexdigest()
    return ContainerRecord(host=host, name=name, **{"id": id, **usual, **fields})


def stored(*records: ContainerRecord) -> list[Put]:
    return [Put(keys.container(record.host, record.id), encode(record)) for record in records]


def with_agent(host: str) -> list[Put]:
    live = LiveHost(name=host, vtep="192.0.2.1")
    records = {keys.inventory: Host(name=host), keys.host: live, keys.health: Health(host=host)}
    return [Put(key(host), encode(record)) for key, record in records.items()]


def silent(host: str, since: float | None) -> list[Put]:
    return [Put(keys.inventory(host), encode(Host(name=host, silent_since=since)))]
