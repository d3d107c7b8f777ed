"""The NAT rules by which Docker leads port 53 of 127.0.0.11 to its resolver's ports, as nftables has them.

Source: moby 20.10 to 29, libnetwork/resolver_unix.go.
"""

import socket
import struct
from collections import Counter
from collections.abc import Collection, Iterator
from typing import NamedTuple

from plait.net.containers import nft
from plait.net.containers.dns_redirect import DOCKER, PROTOCOLS, Ports
from plait.net.ip.netlink_messages import Request

_IPTABLES, _NFTABLES = nft.Table(b"nat\0"), nft.Table(b"docker-dns\0")
_CHAINS = {
    _IPTABLES: (b"DOCKER_OUTPUT\0", b"DOCKER_POSTROUTING\0"),
    _NFTABLES: (b"dns-dnat\0", b"dns-snat\0"),
}
"""The chains for DNAT and SNAT of each firewall back end."""
_ADDRESS, _DNS_PORT = socket.inet_aton(DOCKER[0]), DOCKER[1].to_bytes(2)
_DNAT, _SNAT = b"DNAT\0", b"SNAT\0"
_PORT_RANGES = struct.Struct("=4H")  # xt_udp and xt_tcp: the first and last source port and destination port
_FIRST_NAT_RANGE, _NAT_RANGE = struct.Struct("=8x4s4x2s"), struct.Struct("=4x4s28x2s")
"""The first address and port in nf_nat_ipv4_multi_range_compat (revision 0), and in nf_nat_range."""


class Rule(NamedTuple):
    """`terms`: its values and targets, sorted, because each version of iptables encodes them differently."""

    table: nft.Table
    chain: bytes
    terms: tuple[bytes, ...]


def _rule(table: nft.Table, chain: bytes, *terms: bytes) -> Rule:
    return Rule(table, chain, tuple(sorted(terms)))


_JUMPS = [_rule(_IPTABLES, to.removeprefix(b"DOCKER_"), _ADDRESS, to) for to in _CHAINS[_IPTABLES]]
_EXEMPTION = _rule(_IPTABLES, _CHAINS[_IPTABLES][0], nft.ACCEPT.to_bytes(4))


def read() -> list[Rule]:
    """Return all rules of nftables in this thread's namespace. Raises OSError."""
    return [
        _rule(table, chain, *(term for name, fields in expressions for term in _terms(name, fields)))
        for table, chain, expressions in nft.rules()
    ]


def ports_in(rules: Collection[Rule]) -> Ports | None:
    """Return the ports of Docker's resolver, if `rules` are all of Docker's rules and no others."""
    targets = {
        protocol: term
        for rule in rules
        for protocol in PROTOCOLS
        for term in rule.terms
        if {_DNAT, bytes([protocol])} <= set(rule.terms) and len(term) == 2 and term != _DNS_PORT
    }
    if len(targets) != len(PROTOCOLS):
        return None
    for table, (dnat, snat) in _CHAINS.items():
        expected = [*_JUMPS] if table == _IPTABLES else []
        for protocol, port in targets.items():
            common = _ADDRESS, bytes([protocol]), _DNS_PORT, port
            expected += _rule(table, dnat, *common, _DNAT, _ADDRESS), _rule(table, snat, *common, _SNAT)
        if Counter(rules) == Counter(expected):
            return int.from_bytes(targets[socket.IPPROTO_UDP]), int.from_bytes(targets[socket.IPPROTO_TCP])
    return None


def removal(table: nft.Table) -> list[Request]:
    """Return the requests that remove the NAT from Docker's table.

    The chains of iptables stay, and accept the queries. So a rule that is appended later still misses them.
    """
    if table == _NFTABLES:
        return table.removal()
    flushes = (table.request(nft.DELETE_RULES, {2: chain}) for chain in _CHAINS[table])
    return [*flushes, table.rule(_EXEMPTION.chain, nft.verdict(nft.ACCEPT))]


def is_removed(rules: Collection[Rule]) -> bool:
    """Whether `rules` are what `removal` leaves, and no others."""
    return not rules or Counter(rules) == Counter([*_JUMPS, _EXEMPTION])


def _terms(name: bytes, fields: dict[int, bytes]) -> Iterator[bytes]:
    """Yield the terms of an expression. An unknown one yields its name."""
    match name:
        case b"payload" | b"meta" | b"counter":
            pass
        case b"cmp" if not any(fields[2]):  # The operator is "equals".
            yield nft.decoded(fields[3])[1]
        case b"immediate":
            data = nft.decoded(fields[2])
            verdict = nft.decoded(data.get(2, b""))
            yield data.get(1) or verdict.get(2) or verdict[1]  # A value, a chain or a code.
        case b"nat":
            yield _DNAT if any(fields[1]) else _SNAT
        case b"match" if fields[1] in (b"udp\0", b"tcp\0") and not any(fields[3][_PORT_RANGES.size :]):
            ports = _PORT_RANGES.unpack_from(fields[3])
            yield from {port.to_bytes(2) for port in ports if port not in (0, 0xFFFF)}
        case b"target" if fields[1] in (_DNAT, _SNAT):
            yield fields[1]
            layout = _NAT_RANGE if any(fields[2]) else _FIRST_NAT_RANGE
            yield from filter(any, layout.unpack_from(fields[3]))
        case _:
            yield name
