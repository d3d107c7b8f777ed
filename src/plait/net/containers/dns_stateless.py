"""Rules that rewrite the port of each DNS packet in place of NAT, so that a container needs no tracker.

The kernel tracks a namespace's connections while any rule needs it. A query to 127.0.0.11:53 passes:

    inet plait-dns        a client's query --> the resolver's port; it has the owner of the `Redirect`
    the tracker and NAT   only if the container, or a restarted dockerd, adds rules
    ip plait-dns-docker   any other query  --> Docker's port

Rule 1: `plait-dns-docker` does what Docker's NAT did, has no owner, and is never removed. Any later NAT comes
first: Docker's after a live restore, or that of `dns_redirect.py`.
Rule 2: a query and its response are rewritten on the same side of the tracker, which so sees one connection.
Rule 3: a filter sees a query with its final port, as behind NAT.
Rule 4: no query is lost in the change, and a refusal changes nothing. Current kernels refuse to rewrite
packets in a user namespace.
"""

import socket
from collections.abc import Iterator
from contextlib import suppress

from plait.net.containers import docker_nat, nft
from plait.net.containers.dns_redirect import (
    BEFORE_TRACKER,
    DIVERTED,
    DOCKER,
    PROTOCOLS,
    REDIRECT,
    RELAYS,
    Ports,
    diverted_set,
    question_keys,
)
from plait.net.firewall import legacy
from plait.net.ip.netlink_messages import ACKNOWLEDGE, Request, ask

_TO_PLAIT, _TO_DOCKER = nft.Table(REDIRECT.name, nft.INET), nft.Table(b"plait-dns-docker\0")
_QUERIES, _INTERIM = b"queries\0", b"interim\0"
_BEHIND_NAT, _BEHIND_INTERIM = (b"filter", 3, -99), (b"filter", 3, -98)
_ON_LOOPBACK = b"filter", nft.LOOPBACK, 0
_EXEMPT, _EXEMPT_MS = b"exempt\0", 3_600_000
"""The set of the clients' ports whose connections have begun while one was `DIVERTED`."""
_ASKING, _ASKING_MS = b"asking\0", 30_000
"""The set of the clients' ports whose queries `_TO_DOCKER` has rewritten."""
_FLUSH_TRACKER = 1 << 8 | 2  # IPCTNL_MSG_CT_DELETE

_ADDRESS, _DNS_PORT = socket.inet_aton(DOCKER[0]), DOCKER[1]
_ACCEPT = nft.verdict(nft.ACCEPT)
_IS_IPV4 = nft.expression(b"meta", {1: nft.REGISTER, 2: 15}) + nft.compare(bytes([socket.AF_INET]))
_IS_SYN = nft.read((nft.TRANSPORT, 13), 1)
_IS_SYN += nft.expression(
    b"bitwise", {1: nft.REGISTER, 2: nft.REGISTER, 3: 1, 4: {1: b"\x12"}, 5: {1: b"\0"}}
)
_IS_SYN += nft.compare(b"\x02")
_RELAYED = b"\0pl\0"
"""The priority of a relayed query. NAT may change its source, and its mark belongs to the container."""
_PRIORITY = 2  # NFT_META_PRIORITY
_READ_PRIORITY = nft.expression(b"meta", {1: nft.REGISTER, 2: _PRIORITY})
_SET_RELAYED = nft.load(_RELAYED) + nft.expression(b"meta", {2: _PRIORITY, 3: nft.REGISTER})
_CLIENT = nft.read(nft.SOURCE_PORT, 2)
_QUOTED_PROTOCOL, _QUOTED_PORT = (nft.TRANSPORT, 17), (nft.TRANSPORT, 30)
"""The protocol and the destination port of the packet in an ICMP error."""


def replace_nat(owner: socket.socket, ports: Ports) -> None:
    """Replace the NAT of a `Redirect` and Docker's, unless the namespace has other rules. Call this inside.

    A repeated call changes only what is left to do. Raises OSError; ERESTART if the rules change meanwhile.
    """
    generation, rules = nft.generation(), docker_nat.read()
    tables = {rule.table for rule in rules}
    others = [rule for rule in rules if not rule.table.name.startswith(REDIRECT.name[:-1])]
    if legacy.is_in_use():  # No transaction covers both iptables-legacy and nftables.
        return
    if (dockers := docker_nat.ports_in(others)) is not None:
        requests = [*docker_nat.removal(others[0].table), *_TO_DOCKER.removal(), *_to_docker(dockers)]
    elif _TO_DOCKER in tables and docker_nat.is_removed(others):
        requests = []
    else:
        return
    if REDIRECT in tables:
        requests += *REDIRECT.removal(), *_to_plait(ports)
    if requests:
        nft.commit(owner, requests, generation=generation)
        with suppress(OSError):  # Without ctnetlink, the entries expire.
            list(ask(nft.NETLINK, _FLUSH_TRACKER, ACKNOWLEDGE, bytes(4)))
    # The tracker runs for some more milliseconds. While it has a connection's NAT, it would take that
    # connection's rewritten packets for another one, and change their port. So the chain moves only now.
    if REDIRECT in tables or any(rule.chain == _INTERIM for rule in rules):
        interim = _TO_PLAIT.request(nft.DELETE_CHAIN, {3: _INTERIM})
        nft.commit(owner, [interim, *_TO_PLAIT.chain(_QUERIES, BEFORE_TRACKER, _client_queries(ports))])


def _to_docker(ports: Ports) -> Iterator[Request]:
    # Each packet that the container sends passes these chains, so their first rule ends most visits.
    early = [nft.match(nft.SOURCE, _ADDRESS, differs=True) + _ACCEPT]
    late = [nft.match(nft.SOURCE, _ADDRESS, differs=True) + _is_for_others() + _ACCEPT]
    for protocol, port in zip(PROTOCOLS, ports, strict=True):
        # After a live restore, Docker may get the same port. Its responses then belong to its new NAT.
        is_awaited = nft.read(nft.DESTINATION_PORT, 2) + nft.is_in(_ASKING)
        early.append(_is_response(protocol, port) + is_awaited + _rewrite(nft.SOURCE_PORT, _DNS_PORT))
        late.append(_is_query(protocol) + _CLIENT + nft.remember(_ASKING))
        late.append(_is_query(protocol) + _rewrite(nft.DESTINATION_PORT, port))
        late.append(_is_response(protocol, port) + _rewrite(nft.SOURCE_PORT, _DNS_PORT))
    late.append(_refusal(ports[0]))
    yield _TO_DOCKER.creation()
    yield _TO_DOCKER.timed_set(_ASKING, key_bytes=2, timeout_ms=_ASKING_MS)
    yield from _TO_DOCKER.chain(b"responses\0", BEFORE_TRACKER, early)
    yield from _TO_DOCKER.chain(_QUERIES, _BEHIND_INTERIM, late)


def _to_plait(ports: Ports) -> Iterator[Request]:
    # The relay connects to the listener's own port.
    rules = [nft.match(nft.DESTINATION, RELAYS[0]) + _ACCEPT]
    for protocol, port in zip(PROTOCOLS, ports, strict=True):
        rules.append(_IS_IPV4 + _is_response(protocol, port) + _rewrite(nft.SOURCE_PORT, _DNS_PORT))
        diverted = _IS_IPV4 + _READ_PRIORITY + nft.compare(_RELAYED) + _is_for_others() + _carries(protocol)
        diverted += _IS_SYN if protocol == socket.IPPROTO_TCP else b""
        rules += (diverted + key + nft.remember(DIVERTED) + _ACCEPT for key in question_keys(protocol))
    yield _TO_PLAIT.creation(nft.OWNER)
    yield diverted_set(_TO_PLAIT)
    yield _TO_PLAIT.timed_set(_EXEMPT, key_bytes=2, timeout_ms=_EXEMPT_MS)
    is_unrelated = nft.match(nft.SOURCE, _ADDRESS, differs=True)
    is_unrelated += _READ_PRIORITY + nft.compare(_RELAYED, differs=True) + _ACCEPT
    yield from _TO_PLAIT.chain(b"responses\0", _ON_LOOPBACK, [is_unrelated, *rules])
    yield from _TO_PLAIT.chain(_INTERIM, _BEHIND_NAT, _client_queries(ports))


def _client_queries(ports: Ports) -> Iterator[bytes]:
    yield _is_for_others() + _ACCEPT
    yield from (nft.match(nft.SOURCE, relay) + _SET_RELAYED + _ACCEPT for relay in RELAYS)
    udp, tcp = (_IS_IPV4 + _is_query(protocol) for protocol in PROTOCOLS)
    yield from (udp + key + nft.is_in(DIVERTED) + _ACCEPT for key in question_keys(socket.IPPROTO_UDP))
    yield udp + _rewrite(nft.DESTINATION_PORT, ports[0])
    (key,) = question_keys(socket.IPPROTO_TCP)
    yield tcp + _IS_SYN + key + nft.is_in(DIVERTED) + _CLIENT + nft.remember(_EXEMPT) + _ACCEPT
    yield tcp + _IS_SYN + _CLIENT + nft.forget(_EXEMPT)
    yield tcp + _CLIENT + nft.is_in(_EXEMPT) + nft.remember(_EXEMPT) + _ACCEPT
    yield tcp + _rewrite(nft.DESTINATION_PORT, ports[1])


def _is_for_others() -> bytes:
    return nft.match(nft.DESTINATION, _ADDRESS, differs=True)


def _carries(protocol: int) -> bytes:
    return nft.match(nft.PROTOCOL, bytes([protocol]))


def _is_query(protocol: int) -> bytes:
    to_dns = nft.match(nft.DESTINATION_PORT, _DNS_PORT.to_bytes(2))
    return nft.match(nft.DESTINATION, _ADDRESS) + _carries(protocol) + to_dns


def _is_response(protocol: int, port: int) -> bytes:
    return nft.match(nft.SOURCE, _ADDRESS) + _carries(protocol) + nft.match(nft.SOURCE_PORT, port.to_bytes(2))


def _rewrite(field: nft.Field, port: int, *, checksum: nft.Fields | None = None) -> bytes:
    """Without `checksum`, the kernel updates that of UDP or TCP: NFT_PAYLOAD_L4CSUM_PSEUDOHDR."""
    written: nft.Fields = {5: nft.REGISTER, 2: field[0], 3: field[1], 4: 2, **(checksum or {8: 1})}
    return nft.load(port.to_bytes(2)) + nft.expression(b"payload", written)


def _refusal(port: int) -> bytes:
    """Return the rule for ICMP's "port unreachable", by which a query fails at once while dockerd is down."""
    is_error = nft.match(nft.SOURCE, _ADDRESS) + _carries(socket.IPPROTO_ICMP)
    is_error += nft.match((nft.TRANSPORT, 0), b"\x03")
    quotes = nft.match(_QUOTED_PROTOCOL, bytes([socket.IPPROTO_UDP])) + nft.match(
        _QUOTED_PORT, port.to_bytes(2)
    )
    return is_error + quotes + _rewrite(_QUOTED_PORT, _DNS_PORT, checksum={6: 1, 7: 2})
