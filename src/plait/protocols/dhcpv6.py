"""Answers to a DHCPv6 client, by RFC 8415, section 18.3.

SOLICIT               ADVERTISE, or with rapid commit REPLY, with all addresses of the port
REQUEST               REPLY with them; NotOnLink for an address of another link
RENEW, REBIND         the same; addresses that the port has no more count for 0 seconds; NoBinding
CONFIRM               REPLY: Success, or NotOnLink unless all are the port's own
RELEASE, DECLINE      REPLY: Success
INFORMATION-REQUEST   REPLY with options
for another server, or with what must not be in it (section 16): nothing

Section 16 has a server discard what names another server. But a RENEW, RELEASE or DECLINE of the port's own
address is answered whichever server it names, because Plait has replaced the server that leased the address.
"""

import ipaddress
from collections.abc import Iterator

import msgspec

from plait.protocols.assignment import Assignment
from plait.protocols.dhcp import options_that_fit
from plait.wire.datagram import Datagram, encode_datagram
from plait.wire.dhcpv6 import (
    CLIENT_PORT,
    HTTP_BOOT,
    SERVER_PORT,
    Association,
    Dhcpv6MessageType,
    Message,
    Option,
    Status,
    encode_address,
    encode_association,
    encode_message,
    encode_option,
    encode_status,
)

MAX_ASSOCIATIONS = 8
"""Associations of one message that are answered."""
MAX_ADDRESSES = 32
"""Addresses of one association, the port's own first."""
MAX_MESSAGE_BYTES = 1280 - 40 - 8
"""Size that every IPv6 link carries (RFC 8200, section 5); options that don't fit are left out."""

_LEAST_REFRESH_S = 600
"""RFC 8415, section 7.6, IRT_MINIMUM."""
_WITHOUT_SERVER = frozenset({Dhcpv6MessageType.SOLICIT, Dhcpv6MessageType.CONFIRM, Dhcpv6MessageType.REBIND})
_WITH_SERVER = frozenset(
    {Dhcpv6MessageType.REQUEST, Dhcpv6MessageType.RENEW, Dhcpv6MessageType.RELEASE, Dhcpv6MessageType.DECLINE}
)


class Dhcpv6Outcome(msgspec.Struct, frozen=True, gc=False):
    """The frame for the client, if any; addresses that it declined because another host uses them."""

    frame: bytes | None = None
    declined: tuple[bytes, ...] = ()


NOTHING = Dhcpv6Outcome()


def answer(assignment: Assignment, message: Message, *, mac: bytes, source: bytes) -> Dhcpv6Outcome:
    """Return the answer to a `message` from the port's endpoint, which came from `source` at `mac`."""
    if assignment.for_ipxe is not None and message.is_from_ipxe:
        assignment = assignment.for_ipxe
    if mac != assignment.mac or not _is_valid(assignment, message):
        return NOTHING
    kind, inner = _inner(assignment, message)
    if inner is None:
        return NOTHING
    options = [encode_option(Option.SERVER_ID, assignment.duid), *inner]
    if message.client_id is not None:
        options.insert(0, encode_option(Option.CLIENT_ID, message.client_id))
    payload = encode_message(kind, message.xid, options_that_fit(MAX_MESSAGE_BYTES - 4, options))
    frame = encode_datagram(
        Datagram(assignment.server_mac, mac, assignment.server, source, SERVER_PORT, CLIENT_PORT, payload)
    )
    return Dhcpv6Outcome(
        frame, _own_addresses(assignment, message) if message.kind == Dhcpv6MessageType.DECLINE else ()
    )


def _is_valid(assignment: Assignment, message: Message) -> bool:
    """RFC 8415, section 16."""
    if message.kind in _WITHOUT_SERVER:
        return message.client_id is not None and message.server_id is None
    if message.kind in _WITH_SERVER:
        is_inherited = message.kind != Dhcpv6MessageType.REQUEST and _own_addresses(assignment, message)
        is_ours = message.server_id == assignment.duid or (message.server_id is not None and is_inherited)
        return message.client_id is not None and bool(is_ours)
    if message.kind == Dhcpv6MessageType.INFORMATION_REQUEST:
        return message.server_id in (None, assignment.duid) and not message.associations
    return False


def _inner(assignment: Assignment, message: Message) -> tuple[Dhcpv6MessageType, list[bytes] | None]:
    """The kind of the answer and its options behind the identifiers; None: no answer."""
    match message.kind:
        case (
            Dhcpv6MessageType.SOLICIT
            | Dhcpv6MessageType.REQUEST
            | Dhcpv6MessageType.RENEW
            | Dhcpv6MessageType.REBIND
        ):
            inner = [*_associations(assignment, message), *_asked(assignment, message)]
            if message.kind != Dhcpv6MessageType.SOLICIT:
                return Dhcpv6MessageType.REPLY, inner
            if message.wants_rapid_commit:
                return Dhcpv6MessageType.REPLY, [encode_option(Option.RAPID_COMMIT, b""), *inner]
            return Dhcpv6MessageType.ADVERTISE, inner
        case Dhcpv6MessageType.CONFIRM:
            requested = [address for each in message.associations for address in each.addresses]
            if not requested:
                # RFC 8415, 18.3.3: without addresses there is nothing to confirm, and no answer.
                return Dhcpv6MessageType.REPLY, None
            own = {each.address for each in assignment.addresses}
            return Dhcpv6MessageType.REPLY, [
                encode_status(Status.SUCCESS if own.issuperset(requested) else Status.NOT_ON_LINK)
            ]
        case Dhcpv6MessageType.RELEASE | Dhcpv6MessageType.DECLINE:
            return Dhcpv6MessageType.REPLY, [encode_status(Status.SUCCESS), *_unbound(assignment, message)]
    return Dhcpv6MessageType.REPLY, list(_asked(assignment, message))


def _associations(assignment: Assignment, message: Message) -> Iterator[bytes]:
    """The first association for addresses gets all of them, because the port's addresses belong together."""
    is_first = True
    for association in message.associations[:MAX_ASSOCIATIONS]:
        if association.code == Option.IA_PD:
            yield encode_association(association, encode_status(Status.NO_PREFIX))
        elif association.code == Option.IA_TA or not is_first:
            yield encode_association(association, encode_status(Status.NO_ADDRESSES))
        else:
            is_first = False
            yield _own(assignment, association, message.kind)


def _own(assignment: Assignment, association: Association, kind: int) -> bytes:
    keeps = kind in (Dhcpv6MessageType.RENEW, Dhcpv6MessageType.REBIND)
    if not assignment.addresses:
        status = Status.NO_BINDING if keeps else Status.NO_ADDRESSES
        return encode_association(association, encode_status(status))
    requested = association.addresses[:MAX_ADDRESSES]
    if kind == Dhcpv6MessageType.REQUEST and not all(
        _is_on_link(assignment, address) for address in requested
    ):
        return encode_association(association, encode_status(Status.NOT_ON_LINK))
    own = {each.address for each in assignment.addresses}
    addresses = [
        encode_address(each.address, preferred_s=each.lease_s, valid_s=each.lease_s)
        for each in assignment.addresses[:MAX_ADDRESSES]
    ]
    if keeps:
        addresses += [encode_address(each, preferred_s=0, valid_s=0) for each in requested if each not in own]
    shortest_s = min(each.lease_s for each in assignment.addresses)
    # RFC 8415, section 21.4: half of the time, and four fifths.
    return encode_association(
        association,
        b"".join(addresses[:MAX_ADDRESSES]),
        renew_s=shortest_s // 2,
        rebind_s=shortest_s * 4 // 5,
    )


def _is_on_link(assignment: Assignment, address: bytes) -> bool:
    asked = ipaddress.IPv6Address(address)
    return any(asked in prefix for prefix in assignment.prefixes)


def _unbound(assignment: Assignment, message: Message) -> Iterator[bytes]:
    """Report unknown associations to the client as such (RFC 8415, 18.3.7)."""
    own = {each.address for each in assignment.addresses}
    for association in message.associations[:MAX_ASSOCIATIONS]:
        if own.isdisjoint(association.addresses):
            yield encode_association(association, encode_status(Status.NO_BINDING))


def _own_addresses(assignment: Assignment, message: Message) -> tuple[bytes, ...]:
    """Return the port's addresses that the message names."""
    requested = {address for each in message.associations for address in each.addresses}
    return tuple(each.address for each in assignment.addresses if each.address in requested)


def _asked(assignment: Assignment, message: Message) -> Iterator[bytes]:
    """The options that the client asks for (RFC 8415, section 21.7)."""
    for code, value in assignment.options.items():
        if code in message.requested:
            yield encode_option(code, value)
    if message.boots_by_http and assignment.options.get(Option.BOOT_FILE_URL, b"").startswith(b"http"):
        yield encode_option(Option.VENDOR_CLASS, HTTP_BOOT)
    if message.kind == Dhcpv6MessageType.INFORMATION_REQUEST and Option.REFRESH_TIME in message.requested:
        refresh_s = max(assignment.refresh_s, _LEAST_REFRESH_S)
        yield encode_option(Option.REFRESH_TIME, refresh_s.to_bytes(4, "big"))
