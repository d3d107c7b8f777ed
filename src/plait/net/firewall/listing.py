"""The tables of this host's firewalls, read from the listings of iptables-save(8) and nft(8)."""

import re
import shutil
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path

from plait.net.devices.namespaces import NamespaceUnusable, output
from plait.net.firewall.address_lists import RuleIndex

NFT = "nft"
_IPTABLES = {4: "iptables", 6: "ip6tables"}
_LEGACY_TABLES = {4: "ip_tables_names", 6: "ip6_tables_names"}
_FAMILIES = {"ip": (4,), "ip6": (6,), "inet": (4, 6)}
_FOR_FRAMES = ("bridge", "netdev", "arp")
_LIST = NFT, "--terse", "--stateless", "--handle", "list", "ruleset"
_UNTYPED = re.compile(r"0x([0-9a-f]{1,8}) \[invalid type\]")
"""nft 1.0 lists a connection's port like this in a set, or behind a set of protocols."""
_OWN = re.compile(r"\w+ plait[-_]")


@dataclass
class Chain:
    """`hook`: input, output, ...; "" if only jumps lead to it. `default_drop`: the line of a policy drop.

    `handles`: for each rule, the number by which nft addresses it. `kind`: filter, nat or route.
    """

    name: str
    hook: str = ""
    default_drop: str = ""
    rules: list[str] = field(default_factory=list)
    handles: list[str] = field(default_factory=list)
    kind: str = "filter"

    @cached_property
    def index(self) -> RuleIndex:
        """Its rules by their addresses. They must not change afterwards."""
        return RuleIndex(self.rules)


@dataclass(slots=True)
class Table:
    """`tool`: the program that changes it. `name`: as that program takes it, "filter" or "inet filter".

    `error`: the reason why the tool can't list its rules. `declarations`: nft's lines that are no rules.
    """

    tool: str
    name: str
    versions: tuple[int, ...]
    chains: dict[str, Chain] = field(default_factory=dict)
    error: str = ""
    declarations: list[str] = field(default_factory=list)

    @property
    def is_for_ip(self) -> bool:
        return self.name.partition(" ")[0] not in _FOR_FRAMES

    @property
    def is_firewalld(self) -> bool:
        """Whether firewalld owns the table. It has a second one during a reload."""
        return self.name.startswith("inet firewalld")

    @property
    def is_of_docker(self) -> bool:
        """Whether Docker's nftables backend owns the table. Its rules concern only Docker's bridges."""
        return self.name.endswith(" docker-bridges")

    def at(self, hook: str, kind: str = "filter") -> list[Chain]:
        return [chain for chain in self.chains.values() if (chain.hook, chain.kind) == (hook, kind)]


def read() -> list[Table]:
    """Return the `filters` of `read_all`. Blocks."""
    return filters(read_all())


def filters(tables: Iterable[Table]) -> list[Table]:
    """Return the tables that may filter packets of IP."""
    return [table for table in tables if table.is_for_ip and table.name != "nat"]


def read_all() -> list[Table]:
    """Return all tables that are in force, but Plait's own. Blocks."""
    shared: list[Table] = []
    for version in _IPTABLES:
        # nft lists these tables, too, but not all of their matches.
        with suppress(NamespaceUnusable, UnicodeDecodeError):
            shared += _read_iptables(_tool(version, "nft"))
    legacy = [table for version in _IPTABLES for table in _read_legacy(version)]
    return [*shared, *legacy, *_read_nft(but=shared)]


def _tool(version: int, backend: str) -> str:
    """Return the name of iptables for a backend: the plain one, if that is its alternative."""
    plain = _IPTABLES[version]
    is_chosen = backend in Path(shutil.which(plain) or plain).resolve().name
    return plain if is_chosen else f"{plain}-{backend}"


def _read_iptables(tool: str) -> list[Table]:
    return list(of_iptables(tool, output(f"{tool}-save")))


def _read_legacy(version: int) -> list[Table]:
    try:
        names = Path("/proc/thread-self/net", _LEGACY_TABLES[version]).read_text().split()
    except OSError:
        return []
    tool = _tool(version, "legacy")
    try:
        return _read_iptables(tool) if names else []
    except (NamespaceUnusable, UnicodeDecodeError) as error:
        return [Table(tool, name, (version,), error=str(error)) for name in names]


def _read_nft(*, but: list[Table]) -> Iterator[Table]:
    """Yield the tables of nftables, without the hooks that iptables has listed."""
    try:
        listing = output(*_LIST) if shutil.which(NFT) else ""
    except (NamespaceUnusable, UnicodeDecodeError) as error:
        yield Table(NFT, "ruleset", (4, 6), error=str(error))
        return
    known = {(table.versions, table.name, chain) for table in but for chain in table.chains}
    for table in of_nft(listing):
        others = {name for name in table.chains if (table.versions, table.name.split()[1], name) not in known}
        for name in table.chains.keys() - others:
            table.chains[name].hook = ""
        if others and not _OWN.match(table.name):
            yield table


def of_iptables(tool: str, listing: str) -> Iterator[Table]:
    """Yield the tables in the output of `tool`-save."""
    table = None
    for line in listing.splitlines():
        first, *words = line.split() or [""]
        if first.startswith("*"):
            table = Table(tool, first[1:], (6 if "6" in tool else 4,))
        elif table is None:
            continue
        elif first == "COMMIT":
            yield table
        elif first.startswith(":") and words:
            hook = "" if words[0] == "-" else first[1:].lower()
            default_drop = f"{first} DROP" if words[0] == "DROP" else ""
            kind = "nat" if table.name == "nat" else "filter"
            table.chains[first[1:]] = Chain(first[1:], hook, default_drop, kind=kind)
        elif first == "-A" and words and words[0] in table.chains:
            table.chains[words[0]].rules.append(line)


def of_nft(listing: str) -> list[Table]:
    """Return the tables that are in force, from the output of `nft list ruleset`."""
    tables: list[Table] = []
    inside: list[Chain] = []
    listing = _UNTYPED.sub(lambda found: str(int(found[1], 16)), listing)
    for line, _, handle in (each.strip().partition(" # handle ") for each in listing.splitlines()):
        match line.split():
            case ["table", family, name, "{", *_]:
                tables.append(Table(NFT, f"{family} {name}", _FAMILIES.get(family, (4, 6))))
            case ["flags", flags] if tables and "dormant" in flags:
                tables[-1].versions = ()
            case ["chain", name, "{"] if tables:
                inside = [tables[-1].chains.setdefault(name, Chain(name))]
            case ["}", *_] if inside:
                inside.pop()
                if inside:
                    inside[-1].handles[-1] = handle
            case ["type", kind, "hook", hook, *_] if inside:
                tables[-1].declarations.append(line)
                inside[-1].hook, inside[-1].kind = hook, kind
                inside[-1].default_drop = line if "policy drop" in line else ""
            case [first, *_] if inside and first != "comment":
                chain = inside[-1]
                if line.endswith(("jump {", "goto {")):  # The rules of a chain without a name follow.
                    inside.append(Chain(f"{chain.name}/{len(chain.rules)}"))
                    tables[-1].chains[inside[-1].name] = inside[-1]
                    line = line[:-1] + inside[-1].name
                chain.rules.append(line)
                chain.handles.append(handle)
            case [_, *_] if tables and not inside:
                tables[-1].declarations.append(line)
    return [each for each in tables if each.versions]
