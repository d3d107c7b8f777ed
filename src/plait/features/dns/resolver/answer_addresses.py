"""The addresses that another server's answer gives for the name in its question."""

from collections.abc import Iterator
from ipaddress import ip_address
from typing import TYPE_CHECKING, NamedTuple

from plait.features.dns.resolver.upstream import MAX_TTL_S, UNREADABLE
from plait.wire.dns import IN, Type

if TYPE_CHECKING:
    import dns.rdata

MAX_ADDRESSES = 256
MAX_CNAMES = 16
ADDRESS_TYPES = frozenset({Type.A, Type.AAAA, Type.HTTPS, Type.SVCB, Type.ANY})
"""The types of questions whose answers have addresses."""


class AnswerAddresses(NamedTuple):
    """Canonical addresses in the answer's order, and the longest time for which a client may cache them."""

    addresses: tuple[str, ...] = ()
    ttl_s: int = 0


def addresses_in(answer: bytes) -> AnswerAddresses:
    """Return the addresses of the asked type behind the name's CNAME records; none for bad bytes.

    Records of other names and sections don't count. The hints of HTTPS and SVCB records do, because clients
    may connect to them (RFC 9460, section 7.3).
    """
    import dns.message  # As in `parse_answer`.
    from dns.rdatatype import AAAA, ANY, CNAME, A

    try:
        message = dns.message.from_wire(answer)
        (question,) = message.question
    except UNREADABLE:
        return AnswerAddresses()
    records = {(each.name, each.rdtype): each for each in message.answer if each.rdclass == IN and len(each)}
    name, ttl_s = question.name, 0
    for _ in range(MAX_CNAMES):
        if (alias := records.get((name, CNAME))) is None:
            break
        name, ttl_s = alias[0].target, max(ttl_s, alias.ttl)
    types = (A, AAAA) if question.rdtype == ANY else (question.rdtype,)
    found = [records[name, type] for type in types if (name, type) in records]
    addresses = [address for each in found for record in each for address in _addresses(record)]
    canonical = dict.fromkeys(str(ip_address(each)) for each in addresses[:MAX_ADDRESSES])
    return AnswerAddresses(tuple(canonical), min(MAX_TTL_S, max([ttl_s, *(each.ttl for each in found)])))


def _addresses(record: "dns.rdata.Rdata") -> Iterator[str]:
    from dns.rdatatype import AAAA, A
    from dns.rdtypes.svcbbase import ParamKey, SVCBBase

    if record.rdtype in (A, AAAA):
        yield record.to_text()
    elif isinstance(record, SVCBBase):
        for key in (ParamKey.IPV4HINT, ParamKey.IPV6HINT):
            yield from getattr(record.params.get(key), "addresses", ())
