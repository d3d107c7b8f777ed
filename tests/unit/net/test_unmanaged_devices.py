"""The package's files for systemd-networkd and NetworkManager match Plait's devices, and no others."""

import re
from fnmatch import fnmatchcase
from ipaddress import IPv4Network
from pathlib import Path

import pytest

from plait.features.encryption.kernel import mesh_path
from plait.features.fastpath.bpf import veth
from plait.features.fastpath.bpf.veth import FastPathLink
from plait.net.devices.host_services import digest_of, place_of
from plait.net.host_uplink import link

PACKAGING = Path(__file__).parents[3] / "packaging"
AGENT = {"ovsdb": "unix:db.sock", "bridge": "br-int", "host": "h1"}


@pytest.mark.parametrize(
    ("file", "pattern"),
    [("05-plait.network", r"Name=(\S+)"), ("85-plait-unmanaged.rules", r'KERNEL=="(.+?)"')],
)
def test_the_patterns_match_plaits_devices_only(file: str, pattern: str) -> None:
    way = mesh_path.MeshPath(digest_of(**AGENT), "", IPv4Network("198.19.0.0/18"), is_userspace=True)
    fast_link = FastPathLink("h1", "tap0")
    ours = [
        *(*way.devices, way.entry, way.link, link.DEVICE, link.TO_SWITCH, place_of(**AGENT).device),
        *(fast_link.inner, fast_link.to_switch, veth.CUTTER, veth.BEHIND_CUTTER, "p0a1b-0a1b2c3d4"),
        *("gre_sys", "ip6gre_sys", "vxlan_sys_7948", "genev_sys_7949"),
    ]
    others = ["eth0", "enp1s0", "wg0", "wg-internal", "br-ex", "tailscale0", "mesh-office", "vxlan0"]
    patterns = re.findall(pattern, (PACKAGING / file).read_text())
    assert [name for name in (*ours, *others) if any(fnmatchcase(name, each) for each in patterns)] == ours
