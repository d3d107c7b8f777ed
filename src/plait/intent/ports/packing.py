"""Packing new ports into as few commits as the store's limits allow.

A commit holds `MAX_COMMIT_OPS` compares and as many writes. The counts here are upper bounds of
those that `creation.py` makes; a property test holds them to that.
"""

from collections.abc import Iterator, Sequence

from plait.intent.ports.draft import Draft
from plait.intent.ports.port_spec import PortSpec
from plait.model.codec import encode
from plait.store.api import MAX_COMMIT_BYTES, MAX_COMMIT_OPS

MAX_CURSORS = 4
"""Cursors of one network, which store where the next searches of its subnets begin."""
_BYTES_OF_A_WRITE = MAX_COMMIT_BYTES // MAX_COMMIT_OPS
"""A record that is larger than this counts as several."""


def pack(specs: Sequence[PortSpec]) -> Iterator[list[Draft]]:
    """Yield the drafts of each commit; those that share network and host are adjacent."""
    places: dict[tuple[str, str | None], int] = {}
    ranks = [places.setdefault((spec.network, spec.host), len(places)) for spec in specs]
    packed: list[Draft] = []
    size = _CommitSize()
    for position in sorted(range(len(specs)), key=ranks.__getitem__):
        draft = Draft(specs[position], position)
        size.add(draft.spec)
        if packed and not size.fits:
            yield packed
            packed, size = [], _CommitSize()
            size.add(draft.spec)
        packed.append(draft)
    if packed:
        yield packed


class _CommitSize:
    """The operations of a commit. Networks, hosts, groups and cursors count once for all its ports."""

    def __init__(self) -> None:
        self._compares = 0
        self._writes = 0
        self._compared: set[tuple[str, str]] = set()
        self._searched: set[str] = set()

    @property
    def fits(self) -> bool:
        compares = self._compares + len(self._compared)
        writes = self._writes + MAX_CURSORS * len(self._searched)
        return max(compares, writes) <= MAX_COMMIT_OPS

    def add(self, spec: PortSpec) -> None:
        claims = _claims(spec)
        self._compares += claims + _checks(spec)
        self._writes += claims + _copies(spec)
        self._compared.add(("network", spec.network))
        for group in spec.groups:
            self._compared.add(("group", group))
        if spec.host is not None:
            self._compared.add(("host", spec.host))
        if spec.parent is not None:
            self._compared |= {("parent", spec.parent), ("subports", spec.parent)}
        if spec.addresses is None or spec.subnets:
            self._searched.add(spec.network)


def _claims(spec: PortSpec) -> int:
    """Count the keys that are compared and written: record, name, MAC, addresses, device and VLAN tag."""
    one_of_each_family = spec.addresses is None and not spec.subnets
    addresses = 2 if one_of_each_family else len(spec.addresses or ()) + len(spec.subnets)
    return 3 + addresses + (spec.device is not None) + (spec.parent is not None)


def _checks(spec: PortSpec) -> int:
    """Count the keys that are only compared: other spellings of the name, MAC and address of each pair."""
    return (spec.name is not None) + _has_capitals(spec) + 2 * len(spec.address_pairs)


def _copies(spec: PortSpec) -> int:
    """Count the keys that are only written; address pairs also write the network's record."""
    names = bool(spec.title) + _has_capitals(spec) + (spec.hostname is not None) + len(spec.aliases)
    is_bound = spec.host is not None or spec.parent is not None
    annexes = sum(1 + len(encode(each)) // _BYTES_OF_A_WRITE for each in spec.annexes)
    options = 2 * sum(len(option.data) for option in spec.dhcp_options) // _BYTES_OF_A_WRITE
    return names + is_bound + len(spec.groups) + 2 * bool(spec.address_pairs) + annexes + options


def _has_capitals(spec: PortSpec) -> bool:
    return spec.name is not None and spec.name != spec.name.lower()
