"""The tables of this host's firewalls, read from the listings of iptables-save(8) and nft(8)."""

import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field

from plait.net.namespaces import NamespaceUnusable, output

NFT = "nft"
_IPTABLES = {"iptables": 4, "ip6tables": 6, "iptables-legacy": 4, "ip6tables-legacy": 6}
_FAMILIES = {"ip": (4,), "ip6": (6,), "inet": (4, 6)}
_HOOK = re.compile(r"type filter hook (\w+)")


@dataclass(slots=True)
class Chain:
    """`hook`: input, output, ...; "" if only jumps lead to it. `default_drop`: the line of a policy drop."""

    name: str
    hook: str = ""
    default_drop: str = ""
    rules: list[str] = field(default_factory=list)


@dataclass(slots=True)
class Table:
    """`tool`: the program that changes it. `name`: as that program takes it, "filter" or "inet filter"."""

    tool: str
    name: str
    versions: tuple[int, ...]
    chains: dict[str, Chain] = field(default_factory=dict)


def read() -> list[Table]:
    """Return all tables but Plait's own. A tool that is missing or refuses has none. Blocks."""
    found: list[Table] = []
    for tool in _IPTABLES:
        # `iptables` may be `iptables-legacy`.
        tables = of_iptables(tool, _output(f"{tool}-save"))
        found += [new for new in tables if all(_content(new) != _content(each) for each in found)]
    # nft also lists the tables of iptables-nft, but not all of their matches.
    known = {(each.versions, each.name, chain) for each in found for chain in each.chains}
    for table in of_nft(_output(NFT, "--terse", "list", "ruleset")):
        name = table.name.partition(" ")[2]
        if not name.startswith("plait-") and not known >= {
            (table.versions, name, each) for each in table.chains
        }:
            found.append(table)
    return found


def of_iptables(tool: str, listing: str) -> Iterator[Table]:
    """Yield the tables that filter, from the output of `tool`-save."""
    table = None
    for line in listing.splitlines():
        first, *words = line.split() or [""]
        if first.startswith("*"):
            table = None if first == "*nat" else Table(tool, first[1:], (_IPTABLES[tool],))
        elif table is None:
            continue
        elif first == "COMMIT":
            yield table
        elif first.startswith(":") and words:
            hook = "" if words[0] == "-" else first[1:].lower()
            table.chains[first[1:]] = Chain(first[1:], hook, f"{first} DROP" if words[0] == "DROP" else "")
        elif first == "-A" and words and words[0] in table.chains:
            table.chains[words[0]].rules.append(line)


def of_nft(listing: str) -> list[Table]:
    """Return the tables for IP, from the output of `nft list ruleset`."""
    tables: list[Table] = []
    chain = None
    for line in map(str.strip, listing.splitlines()):
        match line.split():
            case ["table", family, name, "{", *_]:
                tables.append(Table(NFT, f"{family} {name}", _FAMILIES.get(family, ())))
            case ["chain", name, "{"] if tables:
                chain = tables[-1].chains[name] = Chain(name)
            case ["}"]:
                chain = None
            case ["type", *_] if chain is not None:
                chain.hook = hook[1] if (hook := _HOOK.match(line)) else ""
                chain.default_drop = line if "policy drop" in line else ""
            case [_, *_] if chain is not None:
                chain.rules.append(line)
    return [each for each in tables if each.versions]


def _content(table: Table) -> object:
    return table.name, table.versions, table.chains


def _output(*command: str) -> str:
    with suppress(NamespaceUnusable, UnicodeDecodeError):
        return output(*command)
    return ""
