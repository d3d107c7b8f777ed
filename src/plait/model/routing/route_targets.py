"""BGP route targets, as text like `65000:100`: wildcards, and the private ones of a cluster."""

from collections.abc import Collection, Iterator

from plait.model.entities import Network
from plait.model.messages import Message
from plait.model.routing.routers import Router

MAX_TARGETS = 500
"""More exported targets fit into no BGP message of 4,096 bytes, at 8 bytes each (RFC 4271, section 4)."""
_PRIVATE_AS, _PRIVATE_NUMBERS = "65535", 1 << 31
"""No router has this AS (RFC 7300). The numbers are above all VNIs, because FRR imports *:VNI of any AS."""
ANNOUNCES_ALL = f"{_PRIVATE_AS}:{_PRIVATE_NUMBERS}"
"""On a type 3 route: BGP has all addresses that this VTEP answers for, so it needs no ARP or ND request.

It looks like a private target, which reflectors pass on, and which no router or older agent imports.
"""
RETURNED = f"{_PRIVATE_AS}:{_PRIVATE_NUMBERS + 1}"
"""On a type 2 route: its port came with its host's boot, so it ranks below other routes of its address."""
ECHOES = f"{_PRIVATE_AS}:{_PRIVATE_NUMBERS + 2}"
"""On a type 3 route, or on the type 5 route of a gateway: this VTEP returns the border's echoes."""
PRIVATE_PATTERN = f"{_PRIVATE_AS}:[0-9]{{10}}"
"""A regular expression for all private targets."""


def private_target(id: str) -> str:
    """Return the route target that only this cluster's network or router with this id has."""
    from hashlib import blake2b  # Listings import this module, and would load OpenSSL.

    digest = int.from_bytes(blake2b(id.encode(), digest_size=4).digest())
    return f"{_PRIVATE_AS}:{_PRIVATE_NUMBERS | digest}"


def public_targets(targets: Collection[str]) -> list[str]:
    """Return the targets that are not private, sorted."""
    parts = (target.partition(":") for target in sorted(targets))
    return [
        f"{asn}:{number}" for asn, _, number in parts if asn != _PRIVATE_AS or int(number) < _PRIVATE_NUMBERS
    ]


def has_private_target(targets: Collection[str]) -> bool:
    """Whether these are the targets of a cluster's route, and not of a rack's."""
    return len(public_targets(targets)) < len(targets)


def excess_targets(owner: Network | Router) -> Iterator[Message]:
    """Yield a warning if no route can carry the targets that a network or router exports."""
    if (count := len({*owner.export_targets})) > MAX_TARGETS:
        yield Message(
            f"{owner.kind} {owner.name!r} exports {count} route targets, which fit into no BGP message",
            f"export at most {MAX_TARGETS}, or name all leaves as '*:VNI'",
        )


def is_wildcard(target: str) -> bool:
    """Whether a route target is like `*:100`."""
    return target.startswith("*:")
