"""The request for a port, and the settings that can be changed later.

A new setting of ports is declared here, in `PortSettings`, `PortSpec` and `_PLAIN`, and as a field of
`Port`. Commands, REST and manifests have it once it is in the table in `plait.fields.ports`.
"""

from collections.abc import Callable, Mapping
from typing import Any, TypedDict

import msgspec

from plait.model import checks, spelling
from plait.model.checks import Invalid
from plait.model.entities import (
    ANNEX_FLAGS,
    AddressPair,
    DhcpOption,
    FormerNames,
    OtherNames,
    Port,
    PortAnnex,
)
from plait.model.networks.qos import Qos

MAX_ADDRESSES = 32
MAX_GROUPS = 64
MAX_POLICY_GROUPS = 16
MAX_PAIRS = 16
MAX_ALIASES = 500
"""Limit of one port: a change must fit into one commit with all claims before and after it."""


class PortSettings(TypedDict, total=False):
    """The settings of a port that can be changed; those left out stay as they are.

    The meaning is that of `PortSpec`. None takes the port off its host, or removes its device or host name.
    """

    name: str
    title: str
    mac: str
    host: str | None
    device: str | None
    addresses: tuple[str, ...]
    security: bool
    has_unknown_addresses: bool
    is_bare_metal: bool
    multicast: tuple[str, ...]
    groups: tuple[str, ...]
    address_pairs: tuple[AddressPair, ...]
    hostname: str | None
    dhcp_options: tuple[DhcpOption, ...]
    aliases: tuple[str, ...]
    namespace: str | None
    enabled: bool
    parent: str | None
    vlan: int
    other_names: OtherNames
    workload: str | None
    labelled: tuple[str, ...]
    foreign_networks: tuple[str, ...]
    has_foreign_egress: bool
    is_secondary: bool
    lacks_host_uplink: bool
    migration: tuple[str, ...]
    tenant: str | None
    qos: Qos | None
    former_names: FormerNames


class PortSpec(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A requested port: `network` and `subnets` by name or id; Plait chooses the fields that are left out.

    `addresses` None: without `subnets` the port gets one address of each IP version that the network has
    subnets of; (): none. `subnets` asks for one more address out of each. `name` None: the id serves as the
    name. `groups` (names or ids) are those whose rules filter it; `multicast` those whose packets it wants.
    It is found by its name, `hostname` and `aliases`, and finds the names of all networks that its
    `namespace` is in. With `parent` (name or id) it is a subport, by the VLAN tag `vlan`, where its parent
    is.
    `metadata`: the `Metadata` (`plait.features.metadata.model`) that its host serves to the guest, if any.
    `preferred`: addresses that are chosen before others, if they are free and in a pool. `avoided`: addresses
    that are not chosen. `workload`, `labelled` and `pod`: see `Port`.
    """

    network: str
    name: str | None = None
    title: str = ""
    host: str | None = None
    device: str | None = None
    addresses: tuple[str, ...] | None = None
    subnets: tuple[str, ...] = ()
    mac: str | None = None
    security: bool = True
    has_unknown_addresses: bool = False
    is_bare_metal: bool = False
    multicast: tuple[str, ...] = ()
    groups: tuple[str, ...] = ()
    address_pairs: tuple[AddressPair, ...] = ()
    hostname: str | None = None
    dhcp_options: tuple[DhcpOption, ...] = ()
    aliases: tuple[str, ...] = ()
    qos: Qos | None = None
    namespace: str | None = None
    enabled: bool = True
    parent: str | None = None
    vlan: int | None = None
    metadata: PortAnnex | None = None
    other_names: OtherNames = OtherNames.FORWARD
    preferred: tuple[str, ...] = ()
    is_auxiliary: bool = False
    workload: str | None = None
    labelled: tuple[str, ...] = ()
    pod: str | None = None
    foreign_networks: tuple[str, ...] = ()
    has_foreign_egress: bool = False
    is_secondary: bool = False
    lacks_host_uplink: bool = False
    tap_owner: int | None = None
    migration: tuple[str, ...] = ()
    tenant: str | None = None
    former_names: FormerNames = ()
    avoided: tuple[str, ...] = ()

    @property
    def annexes(self) -> list[PortAnnex]:
        """The annexes that are given."""
        return [annex for kind in ANNEX_FLAGS if (annex := getattr(self, kind)) is not None]


def check_counts(addresses: int, groups: int) -> None:
    """Raises Invalid if a port would have more addresses or multicast groups than one can have."""
    for count, most, what in (
        (addresses, MAX_ADDRESSES, "addresses"),
        (groups, MAX_GROUPS, "multicast groups"),
    ):
        if count > most:
            raise Invalid(
                f"{count} {what} are too many for one port", f"{most} is the most; use several ports"
            )


def check_policy(port: Port) -> None:
    """Raises Invalid if the port's groups or address pairs are too many, or have no port security."""
    for count, most, what in (
        (len(port.groups), MAX_POLICY_GROUPS, "groups"),
        (len(port.address_pairs), MAX_PAIRS, "address pairs"),
    ):
        if count > most:
            raise Invalid(f"port {port.name!r} would have {count} {what}", f"{most} is the most")
        if count and not port.security:
            raise Invalid(
                f"port {port.name!r} has no port security, which {what} need",
                "turn it on with --port-security, or leave them out",
            )


def check_aliases(aliases: tuple[str, ...]) -> tuple[str, ...]:
    """Each once, in their order. Raises Invalid for too many, or one that is no name in the DNS."""
    if len(aliases) > MAX_ALIASES:
        raise Invalid(f"{len(aliases)} aliases are too many for one port", f"{MAX_ALIASES} is the most")
    return tuple(dict.fromkeys(map(spelling.alias, aliases)))


def plain(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings that a port has as they are given, in canonical form. Raises Invalid.

    The others depend on the store (`groups`, `addresses`) or on the port (`name`, `address_pairs`).
    """
    return {
        name: settings[name] if check is None or settings[name] in (None, ()) else check(settings[name])
        for name, check in _PLAIN.items()
        if name in settings
    }


def _check_multicast(groups: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(str(checks.multicast(group)) for group in groups)


def _check_options(options: tuple[DhcpOption, ...]) -> tuple[DhcpOption, ...]:
    # Every command imports this module, and few need the DHCP options.
    from plait.intent.ports.dhcp_options import check_options

    return check_options(options)


_PLAIN: Mapping[str, Callable[[Any], object] | None] = {
    "title": None,
    "host": None,
    "device": None,
    "security": None,
    "has_unknown_addresses": None,
    "is_bare_metal": None,
    "multicast": _check_multicast,
    "hostname": spelling.domain,
    "dhcp_options": _check_options,
    "aliases": check_aliases,
    "qos": None,
    "namespace": None,
    "enabled": None,
    "other_names": None,
    "is_auxiliary": None,
    "workload": checks.workload,
    "labelled": None,
    "pod": None,
    "is_secondary": None,
    "lacks_host_uplink": None,
    "foreign_networks": None,
    "has_foreign_egress": None,
    "tap_owner": None,
    "migration": None,
    "tenant": None,
    "former_names": None,
}
"""Setting -> its check and canonical form; None: `Port` checks it."""
