"""The DHCP options of subnets and ports that apply to one client."""

from collections.abc import Iterable

from plait.model.entities import DhcpOption, Port, Subnet

SERVER_ID = {4: 54, 6: 2}
"""By IP version. Without a server's identifier there is no answer, so an empty one turns DHCP off."""

SIZES_BYTES = {
    **{(4, code): range(4, 5) for code in (1, 51, 54, 58, 59)},
    (6, 2): range(3, 131),
    (6, 32): range(4, 5),
}
"""By IP version and code: the options that Plait computes unless they are given, and their valid sizes."""


def turned_off(version: int) -> DhcpOption:
    """Return the option by which a port gets no answer to DHCP of an IP version."""
    return DhcpOption(version, SERVER_ID[version], "")


def is_turned_off(option: DhcpOption) -> bool:
    return option.code == SERVER_ID[option.version] and not option.data


def is_served(port: Port, subnet: Subnet) -> bool:
    """Return whether Plait answers a port's DHCP requests for its IPv4 addresses in a subnet."""
    is_off = turned_off(4) in (*subnet.dhcp_options, *port.dhcp_options)
    return subnet.dhcp and subnet.version == 4 and not is_off


def has_valid_size(option: DhcpOption) -> bool:
    sizes = SIZES_BYTES.get((option.version, option.code))
    return sizes is None or is_turned_off(option) or len(bytes.fromhex(option.data)) in sizes


def options_for(version: int, *owners: Iterable[DhcpOption], is_ipxe: bool = False) -> dict[int, bytes]:
    """Return the values, by code, that a client gets of the options of several owners.

    A later owner's option replaces an earlier one's. Of one owner's, that for this kind of client replaces
    that for all.
    """
    return {
        option.code: bytes.fromhex(option.data)
        for options in owners
        for option in sorted(options, key=lambda option: option.for_ipxe is not None)
        if option.version == version and option.for_ipxe in (None, is_ipxe) and has_valid_size(option)
    }
