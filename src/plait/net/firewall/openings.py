"""A port or device that a firewall is to allow, and the commands of each firewall that do so. Pure.

Source: ufw(8), firewall-cmd(1), iptables(8), nft(8).
"""

import re
import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from plait.net.firewall.listing import NFT, Table
from plait.net.firewall.matches import Packet
from plait.net.firewall.rules import Drop, drops, insertion
from plait.wire.internet import PROTO_GRE

Command = tuple[str, ...]

_ZONE = re.compile(r"(?:filter_)?IN_(.+?)(?:_(?:pre|log|deny|allow|post))?")


@dataclass(frozen=True, slots=True)
class Opening:
    """All packets of a `device`; or those of a `protocol` ("udp", "tcp", "gre") to `port` up to `last_port`.

    `is_authenticated`: Plait checks the sender of these packets, so any address may send them.
    `address`: the local address that they are for, if that is not the underlay's.
    """

    protocol: str = ""
    port: int = 0
    last_port: int = 0
    device: str = ""
    is_authenticated: bool = True
    address: str = ""

    def __str__(self) -> str:
        if self.device:
            return f"device {self.device}"
        return f"{self.protocol.upper()} {self.ports(' to ')}" if self.port else "IP protocol 47"

    def ports(self, separator: str) -> str:
        return f"{self.port}{separator}{self.last_port}" if self.last_port else str(self.port)


Needs = Mapping[Opening, Sequence[Packet]]
"""Openings, each with the packets that pass it."""


class Change(NamedTuple):
    """A command that makes a firewall allow an opening, and the command that undoes it."""

    do: Command
    undo: Command


class Block(NamedTuple):
    """An opening that a firewall lacks."""

    opening: Opening
    drop: Drop

    @property
    def is_firewalld(self) -> bool:
        return self.drop.table.is_firewalld or "INPUT_ZONES" in self.drop.table.chains

    @property
    def is_ufw(self) -> bool:
        return self.drop.is_ufw

    @property
    def changes(self) -> list[Change]:
        """The changes of the firewall that has the rule. Those of iptables and nft last until a reboot."""
        if self.is_firewalld:
            zone = _ZONE.fullmatch(self.drop.chain.name)
            return by_firewalld(self.opening, zone[1] if zone else None)
        if self.is_ufw:
            return [by_ufw(self.opening, "out" if self.drop.is_outgoing else "in")]
        by = _by_nft if self.drop.table.tool == NFT else _by_iptables
        return [Change(by(self.opening, self.drop), undo=())]


def blocks(tables: Sequence[Table], needs: Needs) -> list[Block]:
    """Return one block for each opening and each hook's chain that drops one of its packets."""
    found: dict[object, Block] = {}
    for opening, packets in needs.items():
        for drop in (each for packet in packets for each in drops(tables, packet)):
            key = opening, drop.table.tool, drop.table.name, drop.base.name
            if key not in found or drop.decision.position < found[key].drop.decision.position:
                found[key] = Block(opening, drop)
    return list(found.values())


def commands(blocked: Iterable[Block]) -> Iterator[str]:
    """Yield the commands that remove these blocks, for a shell."""
    yield from dict.fromkeys(shlex.join(change.do) for block in blocked for change in block.changes)


def by_ufw(opening: Opening, direction: str = "in") -> Change:
    if opening.device:
        what = "on", opening.device
        rule: Command = "allow", direction, *what
    elif opening.port:
        rule = "allow", direction, f"{opening.ports(':')}/{opening.protocol}"
    else:
        rule = "allow", direction, "proto", opening.protocol, "from", "any"
    return Change(("ufw", *rule, "comment", "Plait"), ("ufw", "delete", *rule))


def by_firewalld(opening: Opening, zone: str | None) -> list[Change]:
    """Change the running and the saved rules, because a reload would discard the operator's unsaved ones."""
    if opening.device:
        zone, what = "trusted", f"interface={opening.device}"
    elif opening.port:
        what = f"port={opening.ports('-')}/{opening.protocol}"
    else:
        what = f"protocol={opening.protocol}"
    verb = "change" if opening.device else "add"
    where = () if zone is None else (f"--zone={zone}",)
    tools = ("firewall-cmd", *where), ("firewall-cmd", "--permanent", *where)
    return [Change((*tool, f"--{verb}-{what}"), (*tool, f"--remove-{what}")) for tool in tools]


def _by_iptables(opening: Opening, drop: Drop) -> Command:
    if opening.device:
        match: Command = "-o" if drop.is_outgoing else "-i", opening.device
    elif opening.port:
        match = "-p", opening.protocol, "--dport", opening.ports(":")
    else:
        match = "-p", str(PROTO_GRE)  # iptables and nft know the name only from /etc/protocols.
    return *insertion(drop.table, drop.decision), *match, "-j", "ACCEPT"


def _by_nft(opening: Opening, drop: Drop) -> Command:
    if opening.device:
        match: Command = "oifname" if drop.is_outgoing else "iifname", opening.device
    elif opening.port:
        match = opening.protocol, "dport", opening.ports("-")
    else:
        match = "meta", "l4proto", str(PROTO_GRE)
    return *insertion(drop.table, drop.decision), *match, "accept"
