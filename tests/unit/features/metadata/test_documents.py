"""Documents that a guest reads about itself: each by its path, and nothing by another one."""

import json
import random

import msgspec
import pytest

from plait.features.metadata.documents import EC2_VERSIONS, OPENSTACK_VERSIONS, Guest, GuestInterface, find
from plait.model.entities import Ipv6Mode, Subnet

DHCP = Subnet(id="s1", name="s1", network="n", prefix="10.0.0.0/24", gateway="10.0.0.1")
STATIC = Subnet(id="s2", name="s2", network="n", prefix="10.2.0.0/16", dhcp=False, dns=("10.2.0.53",))
SLAAC = Subnet(id="s3", name="s3", network="n", prefix="fd00::/64", ipv6_mode=Ipv6Mode.SLAAC)
FIXED6 = Subnet(id="s4", name="s4", network="n", prefix="fd01::/64", ipv6_mode=Ipv6Mode.OFF)
KEYS = ("ssh-ed25519 AAAA anna@laptop", "ssh-rsa BBBB")
ETH0 = GuestInterface(
    "p1", "02:00:00:00:00:01", 1450, (("10.0.0.5", DHCP, "10.0.0.1"), ("fd00::5", SLAAC, None))
)
ETH1 = GuestInterface(
    "p2", "02:00:00:00:00:02", None, (("10.2.0.5", STATIC, "10.2.0.1"), ("fd01::5", FIXED6, None))
)
GUEST = Guest("i-1", "vm", "blue", KEYS, b"\x1f\x8b\x00user", (ETH0, ETH1))
PLAIN = msgspec.structs.replace(GUEST, ssh_keys=(), user_data=b"")


@pytest.mark.parametrize(
    ("path", "found"),
    [
        ("/", "1.0/\n2009-04-04/\nlatest/\nopenstack/"),
        ("/latest", "meta-data/\nuser-data"),
        ("/latest/user-data", "\x1f\x8b\x00user"),
        ("//latest//meta-data/instance-id", "i-1"),
        ("/2009-04-04/meta-data/local-hostname", "vm"),
        ("/1.0/meta-data/local-ipv4", "10.0.0.5"),
        ("/latest/meta-data/ipv6", "fd00::5"),
        ("/latest/meta-data/mac", "02:00:00:00:00:01"),
        ("/latest/meta-data/public-keys/", "0=key-0\n1=key-1"),
        ("/latest/meta-data/public-keys/1", "openssh-key"),
        ("/latest/meta-data/public-keys/0/openssh-key", KEYS[0]),
        ("/openstack", "2012-08-10/\n2015-10-15/\nlatest/"),
        ("/openstack/latest/user_data", "\x1f\x8b\x00user"),
        ("/openstack/latest/vendor_data.json", "{}"),
        ("/latest/meta-data/nothing", None),
        ("/latest/user-data/more", None),
        ("/latest/../latest", None),
        ("/2016-09-02/meta-data/instance-id", None),
    ],
)
def test_document_is_found_by_its_path(path: str, found: str | None) -> None:
    assert find(GUEST, path) == (None if found is None else found.encode("latin-1"))


def test_guest_without_user_data_and_keys_finds_neither() -> None:
    for path in ("/latest/user-data", "/openstack/latest/user_data", "/latest/meta-data/public-keys"):
        assert find(PLAIN, path) is None
    assert find(PLAIN, "/latest") == b"meta-data/"


def test_openstack_guest_reads_who_it_is() -> None:
    about = json.loads(find(GUEST, "/openstack/2012-08-10/meta_data.json") or b"")
    assert (about["uuid"], about["hostname"], about["project_id"]) == ("i-1", "vm", "blue")
    assert about["public_keys"] == {"key-0": KEYS[0], "key-1": KEYS[1]}


def test_addresses_are_automatic_where_the_network_gives_them_and_static_elsewhere() -> None:
    network = json.loads(find(GUEST, "/openstack/latest/network_data.json") or b"")
    assert [(each["id"], each["ethernet_mac_address"], each["mtu"]) for each in network["links"]] == [
        ("p1", "02:00:00:00:00:01", 1450),
        ("p2", "02:00:00:00:00:02", None),
    ]
    default = {"network": "0.0.0.0", "netmask": "0.0.0.0", "gateway": "10.2.0.1"}
    static = {"type": "ipv4", "ip_address": "10.2.0.5", "netmask": "255.255.0.0", "routes": [default]}
    fixed = {"type": "ipv6", "ip_address": "fd01::5", "netmask": "ffff:ffff:ffff:ffff::", "routes": []}
    assert network["networks"] == [
        {"id": "p1-0", "link": "p1", "type": "ipv4_dhcp"},
        {"id": "p1-1", "link": "p1", "type": "ipv6_slaac"},
        {"id": "p2-0", "link": "p2", **static},
        {"id": "p2-1", "link": "p2", **fixed},
    ]
    assert network["services"] == [{"type": "dns", "address": "10.2.0.53"}]


def test_each_name_in_a_list_leads_on_and_other_paths_lead_nowhere() -> None:
    rng = random.Random(1)
    waiting, documents = ["/"], 0
    while waiting:
        path = waiting.pop()
        found = find(GUEST, path)
        assert found is not None, path
        if path.endswith("/"):
            names = found.decode().split("\n")
            waiting += [path + (f"{name.partition('=')[0]}/" if "=" in name else name) for name in names]
        else:
            documents += 1
            broken = list(path)
            broken[rng.randrange(1, len(path))] = rng.choice("\0%?#é0/.")
            other = "".join(broken)
            assert find(GUEST, other) is None or other.replace("/", "") == path.replace("/", ""), other
    assert documents == len(EC2_VERSIONS) * (6 + len(KEYS) + 1) + len(OPENSTACK_VERSIONS) * 4
