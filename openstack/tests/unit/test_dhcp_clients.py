"""The DHCP options of Neutron's real clients, from the API's names to the answer that a machine gets."""

from collections.abc import Iterable, Iterator, Mapping
from ipaddress import ip_address
from itertools import product
from typing import Any

import pytest
from neutron.common.ovn import constants as ovn

from plait.model.entities import FixedAddress, Network, Port, Subnet
from plait.protocols import dhcp, dhcpv6
from plait.protocols.assignment import assignment_of
from plait.protocols.identity import link_local
from plait.protocols.lease import leases_of
from plait.wire import dhcp as v4
from plait.wire import dhcpv6 as v6
from plait.wire.datagram import decode_datagram
from plait_neutron.kinds.dhcp_options import dhcp_options, foreign_addresses

MAC = bytes.fromhex("020000000005")
NETWORK = Network(id="n", name="n", vni=5000)
ADDRESSES = {4: "10.0.0.5", 6: "fd00::5"}
SUBNETS = (
    Subnet(id="s4", name="s4", network="n", prefix="10.0.0.0/24", gateway="10.0.0.1"),
    Subnet(id="s6", name="s6", network="n", prefix="fd00::/64", gateway="fd00::1"),
)
NEXT_SERVER = "siaddr"
SERVER = bytes([10, 0, 0, 9])


def extra(version: int, options: Mapping[str, str]) -> list[dict[str, Any]]:
    return [{"opt_name": name, "opt_value": value, "ip_version": version} for name, value in options.items()]


def offer(options: Iterable[dict[str, Any]], version: int, *, is_ipxe: bool = False) -> dict[Any, bytes]:
    """Return the options of the answer by code, and the header's next server; empty without an answer."""
    addresses = tuple(FixedAddress(f"s{each}", address) for each, address in ADDRESSES.items())
    port = Port(
        id="p",
        name="p",
        network="n",
        mac=MAC.hex(":"),
        addresses=addresses,
        dhcp_options=dhcp_options(options),
    )
    if version == 6:
        if (assignment := assignment_of(port, NETWORK, SUBNETS)) is None:
            return {}
        wanted = (v6.Association(v6.Option.IA_NA, bytes(4)),)
        solicit = v6.Message(1, bytes(3), MAC, None, wanted, frozenset(range(99)), is_from_ipxe=is_ipxe)
        frame = dhcpv6.answer(assignment, solicit, mac=MAC, source=link_local(MAC)).frame
        return dict(v6.decode_options(decode_datagram(frame or b"").payload[4:]))
    if (leases := leases_of(port, NETWORK, SUBNETS, (), 1450)) is None:
        return {}
    says = v4.encode_options({175: b"\1"} if is_ipxe else {})
    discover = v4.encode_message(v4.DhcpMessageType.DISCOVER, says, xid=bytes(4), mac=MAC, is_request=True)
    payload = decode_datagram(dhcp.answer(leases, v4.decode_message(discover)).frame or b"").payload
    return {**v4.decode_message(payload).options, NEXT_SERVER: payload[20:24]}


def _all(names: str, value: str, data: bytes) -> dict[str, tuple[str, bytes]]:
    return dict.fromkeys(names.split(), (value, data))


VALUES = {
    4: {
        **_all("router log_server lpr_server swap_server router_solicitation server_id", "10.0.0.9", SERVER),
        **_all("tftp_server_address next_server", "10.0.0.9", SERVER),
        **_all("dns_server nis_server ntp_server policy_filter", "{10.0.0.9, 10.0.0.9}", 2 * SERVER),
        **_all("arp_cache_timeout tcp_keepalive_interval lease_time T1 T2", "300", b"\0\0\1\x2c"),
        **_all("ip_forward_enable router_discovery ethernet_encap default_ttl tcp_ttl", "1", b"\1"),
        **_all("domain_name tftp_server bootfile_name bootfile_name_alt wpad path_prefix", '"a.b"', b"a.b"),
        **_all(
            "classless_static_route ms_classless_static_route", "{10.0.0.0/8,10.0.0.9}", b"\x08\x0a" + SERVER
        ),
        **_all("domain_search_list", '"a.b,c"', b"\1a\1b\0\1c\0"),
        **_all("netmask", "255.255.0.0", b"\xff\xff\0\0"),
        **_all("mtu", "1400", b"\x05\x78"),
    },
    6: {
        **_all("bootfile_name bootfile_name_alt", '"http://b/a"', b"http://b/a"),
        **_all("server_id", "02:00:00:00:00:09", bytes.fromhex("00030001020000000009")),
        **_all("dns_server", "{fd00::9}", ip_address("fd00::9").packed),
        **_all("domain_search", '"a.b"', b"\1a\1b\0"),
        **_all("ia_addr", ADDRESSES[6], ip_address(ADDRESSES[6]).packed),
    },
}
"""By IP version and OVN's own name: a value in OVN's notation, and its bytes in the answer."""


def _names() -> Iterator[tuple[int, str, str]]:
    for version in (4, 6):
        names = ovn.SUPPORTED_DHCP_OPTS_MAPPING[version] | ovn.SUPPORTED_BM_DHCP_OPTS_MAPPING[version]
        yield from ((version, name, meaning) for name, meaning in names.items())


@pytest.mark.parametrize(("version", "name", "meaning"), list(_names()))
def test_each_name_of_ovns_driver_has_its_effect(version: int, name: str, meaning: str) -> None:
    value, data = VALUES[version][meaning]
    plain = ovn.SUPPORTED_DHCP_OPTS_MAPPING[version]
    (code,) = (
        int(each) for each in plain if each.isdecimal() and plain[each] == meaning.removesuffix("_alt")
    )
    usual, of_ipxe = (offer(extra(version, {name: value}), version, is_ipxe=each) for each in (False, True))
    if meaning == "ia_addr":
        assert data in usual[v6.Option.IA_NA]
        return
    place = NEXT_SERVER if meaning == "next_server" else code
    assert usual.get(place) == (None if name.startswith("tag:ipxe") else data)
    assert of_ipxe.get(place) == (None if meaning == "bootfile_name_alt" else data)


@pytest.mark.parametrize("version", [4, 6])
def test_ovns_option_turns_off_dhcp_of_one_version(version: int) -> None:
    off = extra(version, {ovn.DHCP_DISABLED_OPT: "True", "server-id": VALUES[version]["server_id"][0]})
    assert (offer(off, version), offer(off, 10 - version)) == ({}, offer([], 10 - version))
    assert dhcp_options(extra(version, {ovn.DHCP_DISABLED_OPT: "false"})) == ()


def ironic(version: int, loader: str, script: str | None, server: str) -> dict[str, str]:
    """Return the options of `dhcp_options_for_instance` in Ironic's common/pxe_utils.py."""
    code, tag = ("67", "ipxe") if version == 4 else ("59", "ipxe6")
    options = (
        {code: loader} if script is None else {f"tag:!{tag},{code}": loader, f"tag:{tag},{code}": script}
    )
    if version == 4 and loader.startswith("http"):
        options["60"] = "HTTPClient"
    if "://" not in loader:
        options |= dict.fromkeys(("66", "150", "255"), server)
    return options


@pytest.mark.parametrize(
    ("files", "script"),
    list(
        product(
            [
                {4: "undionly.kpxe", 6: "tftp://[fd00::9]/undionly.kpxe"},
                {4: "snponly.efi", 6: "tftp://10.0.0.9/snponly.efi"},
                {4: "tftp://10.0.0.9/bootx64.efi", 6: "tftp://[fd00::9]/bootx64.efi"},
                {4: "http://10.0.0.9:8080/snponly.efi", 6: "http://[fd00::9]:8080/snponly.efi"},
            ],
            [None, "http://10.0.0.9:8080/boot.ipxe"],
        )
    ),
)
def test_ironics_firmware_gets_the_loader_and_ipxe_the_script(
    files: dict[int, str], script: str | None
) -> None:
    options = [each for v, file in files.items() for each in extra(v, ironic(v, file, script, "10.0.0.9"))]
    options += extra(4, {"61": "ff:00:00:00:00:00:02:00:00:02:c9:00:f4:52:14:03:00:38:39:81"})  # InfiniBand
    for version, code in ((4, 67), (6, 59)):
        assert offer(options, version)[code] == files[version].encode()
        assert offer(options, version, is_ipxe=True)[code] == (script or files[version]).encode()
    answer = offer(options, 4)
    assert answer.get(60) == (b"HTTPClient" if files[4].startswith("http") else None)
    if "://" not in files[4]:
        assert (answer[66], answer[150], answer[NEXT_SERVER]) == (b"10.0.0.9", SERVER, SERVER)


@pytest.mark.parametrize("server", ["conductor.example", "fd00::9"])
def test_ironics_tftp_server_may_lack_an_ipv4_address(server: str) -> None:
    answer = offer(extra(4, ironic(4, "snponly.efi", None, server)), 4)
    assert (answer[66], answer.get(150)) == (server.encode(), None)


@pytest.mark.parametrize(
    "options",
    [
        {"!175,67": "loader", "67": "script"},
        {"bootfile-name-alt": "loader", "bootfile-name": "script"},
        {"67": "of an earlier deployment", "tag:!ipxe,67": "loader", "tag:ipxe,67": "script"},
        {"tag:ipxe,67": "script", "67": "loader", "bootfile-name": "of the operator"},
        {"tag:!ipxe,option:bootfile-name": "loader", "tag:ipxe,option:bootfile-name": "script"},
    ],
)
def test_other_forms_choose_the_same_files(options: dict[str, str]) -> None:
    assert [offer(extra(4, options), 4, is_ipxe=each)[67] for each in (False, True)] == [b"loader", b"script"]


def test_the_next_server_wins_over_the_tftp_servers() -> None:
    answer = offer(extra(4, {"tftp-server-address": "10.0.0.7", "server-ip-address": "10.0.0.9"}), 4)
    assert (answer[NEXT_SERVER], answer[150]) == (SERVER, SERVER + bytes([10, 0, 0, 7]))


@pytest.mark.parametrize(("address", "foreign"), [("fd00:0::5", []), ("fd00::6", ["fd00::6"])])
def test_an_address_that_the_port_lacks_is_reported(address: str, foreign: list[str]) -> None:
    port = {"fixed_ips": [{"ip_address": "fd00::5"}], "extra_dhcp_opts": extra(6, {"ia-addr": address})}
    assert list(foreign_addresses(port)) == foreign
