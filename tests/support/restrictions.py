"""An operator's own record of commands, and seeded histories for it. It imports nothing of Plait's.

The group `db` admits only the members of `clients`, and `clients` admits everybody.
"""

import random
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

GROUPS = (
    "group create db --isolated",
    "group create clients --isolated --ingress allow",
    "rule add db --group clients --protocol any",
)
HOSTS, NETWORKS = ("h1", "h2"), ("back", "front")
SERVICES = {"pg": "", "app": "", "shop-db-1": "shop/db"}
"""The containers by name, with their services of Compose."""


class Name(NamedTuple):
    name: str
    host: str = ""
    network: str = ""

    def __str__(self) -> str:
        return (
            f"container:{self.name}" + (self.host and f"@{self.host}") + (self.network and f":{self.network}")
        )

    def includes(self, other: "Name") -> bool:
        has_name = self.name in (other.name, SERVICES.get(other.name))
        return has_name and self.host in ("", other.host) and self.network in ("", other.network)


class Entry(NamedTuple):
    """`kind`: a group, "disabled", "limited" or "cut". Only a cut has two names."""

    kind: str
    names: tuple[Name, ...]

    @property
    def command(self) -> str:
        names = " ".join(map(str, self.names))
        others = {
            "disabled": f"port set {names} --disabled",
            "limited": f"qos set port {names} --egress 1mbit",
        }
        return (others | {"cut": f"disconnect {names}"}).get(
            self.kind, f"group member add {self.kind} {names}"
        )

    @property
    def undo(self) -> str:
        names = " ".join(map(str, self.names))
        others = {"disabled": f"port set {names} --enabled", "limited": f"qos unset port {names}"}
        others["cut"] = f"disconnect {names} --forget"
        return others.get(self.kind, f"group member remove {self.kind} {names}")

    def includes(self, other: "Entry") -> bool:
        return self.kind == other.kind and any(
            all(map(Name.includes, self.names, names)) for names in (other.names, other.names[::-1])
        )


@dataclass(eq=False)
class Box:
    """A container. `inherited`: the entries that named it before a rename, each with that name."""

    name: str
    host: str
    service: str = ""
    former_names: set[str] = field(default_factory=set)
    inherited: set[tuple[Entry, str]] = field(default_factory=set)

    def is_named(self, entry: Entry, name: Name, network: str, *, may_be: bool = False) -> bool:
        has_name = name.name in (self.name, self.service) or (entry, name.name) in self.inherited
        has_name |= may_be and name.name in self.former_names
        return has_name and name.host in ("", self.host) and name.network in ("", network)


class Record:
    """`entries` are in force. Since all hosts last had the store, `certain` were always, `possible` ever."""

    def __init__(self) -> None:
        self.entries: set[Entry] = set()
        self.certain: set[Entry] = set()
        self.possible: set[Entry] = set()
        self.renamed: list[Box] = []

    def add(self, entry: Entry) -> None:
        self.entries.add(entry)
        self.possible.add(entry)

    def end(self, ended: Entry) -> None:
        self.entries = {entry for entry in self.entries if not ended.includes(entry)}
        self.certain &= self.entries
        for box in self.renamed:
            box.inherited = {(entry, name) for entry, name in box.inherited if entry in self.entries}

    def reach_all_hosts(self) -> None:
        self.certain, self.possible = set(self.entries), set(self.entries)

    def rename(self, box: Box, name: str) -> None:
        box.inherited |= {
            (entry, box.name) for entry in self.entries if box.name in (n.name for n in entry.names)
        }
        box.former_names.add(box.name)
        box.name = name
        self.renamed.append(box)

    def has(self, kind: str, box: Box, network: str) -> bool:
        return any(e.kind == kind and box.is_named(e, e.names[0], network) for e in self.certain)

    def allows(self, sender: Box, receiver: Box, network: str) -> bool:
        if self.has("disabled", sender, network) or self.has("disabled", receiver, network):
            return False
        for cut in (entry for entry in self.certain if entry.kind == "cut"):
            for one, other in (cut.names, cut.names[::-1]):
                if sender.is_named(cut, one, network) and receiver.is_named(cut, other, network):
                    return False
        grants = (entry for entry in self.possible if entry.kind == "clients")
        is_client = any(sender.is_named(entry, entry.names[0], network, may_be=True) for entry in grants)
        return is_client or not self.has("db", receiver, network)


def some_entry(chance: random.Random, boxes: Iterable[Box], networks: Iterable[str] = NETWORKS) -> Entry:
    """Return a restriction of these containers. A cut needs two with different names."""
    by_name = {box.service or box.name: box for box in boxes}
    kind = chance.choice(("db", "db", "clients", "disabled", "limited", *["cut"] * 2 * (len(by_name) > 1)))
    chosen = chance.sample([*by_name.values()], 2 if kind == "cut" else 1)
    return Entry(kind, tuple(chance.choice([*_names(chance, box, networks)]) for box in chosen))


def _names(chance: random.Random, box: Box, networks: Iterable[str]) -> Iterator[Name]:
    name = chance.choice((box.name, box.service or box.name))
    yield from (Name(name), Name(name), Name(name, box.host))
    yield Name(name, box.host, chance.choice([*networks]))
