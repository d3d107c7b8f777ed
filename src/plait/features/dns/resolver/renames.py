"""The check that a container of this host still has its name. Docker calls no plugin for a rename.

    a query for such a name, or for its address --> Docker gets a query for the address's reverse name
        a name that the entries lack --> Docker answers the first query, too
        anything else                --> Plait answers

A query for the name itself would not do: Docker orders a plugin's networks differently, and forwards a former
name. Aliases outlast a rename, so they need no check.
"""

from collections.abc import Callable, Iterable
from ipaddress import ip_address
from typing import NamedTuple

from plait.features.dns.resolver.name_index import address_of
from plait.features.dns.resolver.network_names import NOTHING, NameTable
from plait.model.container_dns import JoinedNetwork
from plait.wire.dns import IN, Labels, Type, encode_labels, labels_of

_ONE_QUESTION = bytes((1, 0, 0, 1, 0, 0, 0, 0, 0, 0))
"""A header without its id: recursion is desired, and the counts."""


class RenameCheck(NamedTuple):
    """A packed address of a container, and all of its known names there, as NAME.NETWORK."""

    address: bytes
    names: tuple[Labels, ...]

    def query(self, id: bytes) -> bytes:
        name = labels_of(ip_address(self.address).reverse_pointer) or ()
        return id + _ONE_QUESTION + encode_labels(name) + Type.PTR.to_bytes(2) + IN.to_bytes(2)

    def is_renamed(self, answer: bytes | None) -> bool:
        """Docker compresses no short answer, so its name is at the end, behind its length."""
        if answer is None or not any(answer[6:8]):
            return False
        return not any(
            answer.lower().endswith((len(name).to_bytes(2) + name).lower())
            for name in map(encode_labels, self.names)
        )


def check_for(
    name: Labels, networks: Iterable[JoinedNetwork], table: Callable[[str], NameTable]
) -> RenameCheck | None:
    """Return the check that the answer for a name needs, if any."""
    asked = address_of(name)
    for joined in networks:
        if not joined.network or joined.is_of_swarm:
            continue
        local, suffix = table(joined.id), labels_of(joined.name) or ()
        own = name[: -len(suffix)] if suffix and name[-len(suffix) :] == suffix else name
        records = local.find(own) or NOTHING
        for address in (asked,) if asked else (*records.v4, *records.v6):
            names = local.all_names_of(address)
            if names and (asked or names[0] == own):
                return RenameCheck(address, tuple((*each, *suffix) for each in names))
    return None
