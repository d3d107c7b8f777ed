"""The addresses of a manager: those that it advertises, and those that its etcd binds.

Rule 1: if the operator names an address that the host has, only the named ones count.
Rule 2: a named address that the host lacks is that of its NAT, and counts beside those of all NICs.
Rule 3: a cluster whose managers are only in a private network stays there.
"""

from collections.abc import Sequence
from ipaddress import ip_address, ip_network
from typing import Any

import msgspec

from plait.cluster import options
from plait.cluster.files import Files
from plait.cluster.services import MachineError
from plait.model.underlay.mesh import MOST_ADDRESSES
from plait.net.devices import links
from plait.net.ip import own_addresses
from plait.net.ip.netlink import device_with_address
from plait.net.ip.source_address import ANY_HOST, source_towards

_ADVERTISED, _UNDERLAY = "advertised_addresses", "underlay_address"


class Addresses(msgspec.Struct, frozen=True):
    """`bound` is empty if etcd listens at any address, so that it starts although one of them is gone."""

    advertised: tuple[str, ...]
    bound: tuple[str, ...]
    named: tuple[str, ...] = ()

    def __str__(self) -> str:
        return ", ".join(self.advertised)

    @classmethod
    def only(cls, address: str) -> "Addresses":
        return cls((address,), (address,))

    @property
    def first(self) -> str:
        return self.advertised[0]

    @property
    def local(self) -> str:
        """The address for this host's own connections, because a NAT may not support hairpins."""
        return next(filter(device_with_address, self.advertised), self.first)

    @property
    def for_peers(self) -> list[str]:
        """The first of each IP version: etcd tries a leader's URLs in turn for each renewal of a lease."""
        return sorted(
            {":" in address: address for address in reversed(self.advertised)}.values(),
            key=self.advertised.index,
        )


def choose(files: Files, named: Sequence[str], source: str | None, *, is_encrypted: bool) -> Addresses:
    """Return this host's addresses; `source` is that of its route to the store. Raises MachineError."""
    if local := tuple(filter(device_with_address, named)):
        return Addresses(tuple(named), local, tuple(named))
    if source is None and not named:
        raise MachineError("this host has no route to other hosts: give its address with --address")
    is_private = not _is_default(source) and all(
        len(manager) == 1 for manager in options.manager_addresses(files)
    )
    # Plain tunnels have one address, which follows from the route to the store.
    discovered = own_addresses.discover() if named or (is_encrypted and not is_private) else []
    # The source may be a temporary IPv6 address.
    is_covered = source is None or (":" in source and any(":" in address for address in discovered))
    advertised = tuple(dict.fromkeys((*named, *discovered, *([] if is_covered else [str(source)]))))[
        :MOST_ADDRESSES
    ]
    return Addresses(advertised, advertised if len(advertised) == 1 else (), tuple(named))


def of_etcd(files: Files) -> Addresses | None:
    """Return the addresses in the settings of this host's etcd; None without one."""
    member = files.read()
    if member.etcd is None or not member.etcd.advertised:
        return None
    return Addresses(member.etcd.advertised, member.etcd.bound, member.named_addresses)


def named_before(files: Files) -> list[str]:
    """Return the addresses that the operator has named, without those that this host has lost since."""
    member = files.read()
    bound = member.etcd.bound if member.etcd else ()
    underlay = [member.underlay_address] if member.underlay_address else []
    # Without a record, etcd's settings show the address that `init` got.
    named = member.named_addresses or [address for address in bound if not _is_default(address)] or underlay
    return [
        address for address in named if device_with_address(address) or address not in (*bound, *underlay)
    ]


def as_options(named: Sequence[str], *, sets_underlay: bool) -> dict[str, Any]:
    """Return the agent's options for the named addresses; None removes one."""
    if not sets_underlay:
        return {_ADVERTISED: list(named) or None}
    local = next(filter(device_with_address, named), None)
    return {_UNDERLAY: local, _ADVERTISED: None if list(named) in ([], [local]) else list(named)}


def check(own: Addresses) -> None:
    """Raise MachineError for an address that is neither this host's, nor can be that of its NAT."""
    on_link = [ip_network(route.prefix) for route in links.reached() if route.is_on_link]
    versions = {":" in address for address in own.advertised if device_with_address(address)}
    for address in (address for address in own.advertised if not device_with_address(address)):
        if (":" in address) not in versions or any(ip_address(address) in prefix for prefix in on_link):
            raise MachineError(
                f"no device of this host has the address {address}: name one that 'ip address' shows, or the "
                "public address of its NAT"
            )


def _is_default(address: str | None) -> bool:
    return address in map(source_towards, ANY_HOST)
