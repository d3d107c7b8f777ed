"""All settings of a network namespace that may depend on a device, as the lines that operators know."""

import re
import shutil
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from plait.net.devices.namespaces import NamespaceUnusable, output
from plait.net.firewall import listing
from plait.net.firewall.listing import NFT, Table

_DEFAULT_QDISC = re.compile(r"qdisc \S+ 0: ")
_MODULES = Path("/sys/module")


@dataclass(frozen=True, slots=True, kw_only=True)
class Inventory:
    """`tables`: see `listing.read_all`. `failures`: the reason for each listing that is missing.

    `device_sets`: the elements of the sets and maps that hold devices, by the table's and their own name. An
    ipset has the table "". The others are lines of ip(8), tc(8) and ss(8); `groups` are those of multicast.
    `bridged_versions`: the IP versions in which the firewall sees the packets within a bridge.
    """

    tables: Sequence[Table] = ()
    device_sets: Mapping[tuple[str, str], str] = field(default_factory=dict)
    links: Sequence[str] = ()
    addresses: Sequence[str] = ()
    routes: Sequence[str] = ()
    routing_rules: Mapping[int, Sequence[str]] = field(default_factory=dict)
    neighbours: Sequence[str] = ()
    traffic_control: Sequence[str] = ()
    groups: Sequence[str] = ()
    sockets: Sequence[str] = ()
    bridged_versions: Sequence[int] = ()
    has_legacy_ebtables: bool = False
    failures: Sequence[str] = ()

    @property
    def rules(self) -> list[str]:
        """The rules of all tables."""
        return [rule for table in self.tables for chain in table.chains.values() for rule in chain.rules]


def read() -> Inventory:
    """Return the inventory of the calling thread's namespace. Blocks."""
    tools, tables = _Tools(), listing.read_all()
    addresses = tools.ip("address")
    versions = (4, 6) if any(" inet6 " in line for line in addresses) else (4,)
    return Inventory(
        tables=tables,
        device_sets=_nft_sets(tools, tables) | _ipsets(tools, tables),
        links=tools.ip("link"),
        addresses=addresses,
        routes=tools.ip("route show table all"),
        routing_rules={version: tools.ip(f"-{version} rule") for version in versions},
        neighbours=[*tools.ip("neighbour show nud permanent"), *tools.ip("neighbour show proxy")],
        traffic_control=_traffic_control(tools),
        groups=tools.ip("maddress"),
        sockets=tools.lines("ss", "--no-header", "--numeric", "--all", "--tcp", "--udp", "--raw", "--packet"),
        bridged_versions=[version for version in versions if _filters_bridges(version)],
        has_legacy_ebtables=_has_legacy_ebtables(tools),
        failures=[*(" ".join(table.error.split()) for table in tables if table.error), *tools.failures],
    )


def _filters_bridges(version: int) -> bool:
    setting = Path(f"/proc/sys/net/bridge/bridge-nf-call-{'ip6' if version == 6 else 'ip'}tables")
    return setting.exists() and setting.read_text().strip() == "1"


class _Tools:
    """Runs commands, and collects their `failures`."""

    def __init__(self) -> None:
        self.failures: list[str] = []

    def lines(self, *command: str) -> list[str]:
        try:
            listed = output(*command)
        except (NamespaceUnusable, UnicodeDecodeError) as error:
            # A kernel without a feature, such as routing rules, has no such settings.
            if "not supported" not in str(error):
                self.failures.append(" ".join(str(error).split()))
            return []
        return [" ".join(line.replace("\\", " ").split()) for line in listed.splitlines() if line.strip()]

    def ip(self, words: str) -> list[str]:
        return self.lines("ip", "-oneline", *words.split())


def _has_legacy_ebtables(tools: _Tools) -> bool:
    """Whether one of its chains has a rule, or drops. Listing a table that is not loaded would load it."""
    if shutil.which("ebtables-legacy") is None:
        return False
    for module in _MODULES.glob("ebtable_*"):
        listed = tools.lines("ebtables-legacy", "-t", module.name.removeprefix("ebtable_"), "-L")
        if any(re.search("entries: [1-9]|policy: DROP", line) for line in listed):
            return True
    return False


def _nft_sets(tools: _Tools, tables: Sequence[Table]) -> dict[tuple[str, str], str]:
    """Sets of addresses are not listed, because block lists are large."""
    sets = {}
    for table in tables:
        declared = "\n".join(table.declarations)
        for kind, name in re.findall(r"(set|map) (\S+) \{\ntype.*(?:ifname|iface_index|\b[io]if)", declared):
            listed = " ".join(tools.lines(NFT, "--stateless", "list", kind, *table.name.split(), name))
            sets[table.name, name] = "".join(re.findall(r"elements = (\{[^}]*\})", listed))
    return sets


def _ipsets(tools: _Tools, tables: Sequence[Table]) -> dict[tuple[str, str], str]:
    """Only the type hash:net,iface has devices, and a rule gives it two directions."""
    rules = "\n".join(rule for table in tables for chain in table.chains.values() for rule in chain.rules)
    sets = {}
    for name in sorted(set(re.findall(r"--match-set (\S+) \w+,\w+", rules))):
        pairs = re.findall(r"add \S+ (\S+),(?:physdev:)?(\S+)", "\n".join(tools.lines("ipset", "save", name)))
        elements = ", ".join(f'{prefix} . "{device}"' for prefix, device in pairs)
        sets["", name] = f"{{ {elements} }}"
    return sets


def _traffic_control(tools: _Tools) -> list[str]:
    """Return the queueing disciplines that somebody has added, and their filters' redirections."""
    qdiscs = [line for line in tools.lines("tc", "qdisc") if not _DEFAULT_QDISC.match(line)]
    redirections: list[str] = []
    for _, kind, handle, _, device, *_ in map(str.split, qdiscs):
        for place in (["ingress"], ["egress"]) if kind == "clsact" else (["parent", handle],):
            filters = tools.lines("tc", "filter", "show", "dev", device, *place)
            redirections += (f"filter dev {device} {line}" for line in filters if " to device " in line)
    return [*qdiscs, *redirections]
