"""Features and limits of a host that only the kernel's datapath has."""

import struct

import pytest
from tests.lab.conftest import lab_name

from plait.lab import netns
from plait.lab.host import LabHost
from plait.lab.lab import Lab, uses_kernel_datapath
from plait.lab.waiting import wait_until
from plait.net.ip import netlink
from plait.net.ip.netlink_messages import ask, attribute

pytestmark = pytest.mark.skipif(
    not uses_kernel_datapath(), reason="this kernel has no Open vSwitch: see `make kernel`"
)
SET, ACKNOWLEDGE = 4, 4
NAME, USER_FEATURES, PER_CPU_PIDS = 1, 5, 8
"""Attributes OVS_DP_ATTR_* of include/uapi/linux/openvswitch.h."""
FEATURES = 1 << 3 | 1
"""Sockets by processor; unaligned messages."""


def test_the_hosts_of_a_cluster_report_the_datapath_and_the_wireguard_of_the_kernel() -> None:
    with Lab.up(lab_name(), hosts=2, cluster=True) as lab:
        lab.start_agents(datapath=None)  # The agents choose, as on servers.
        hosts = [state.live for state in lab.frontend.run(lambda intent: intent.hosts.list())]
        assert [(host.datapath, host.encryption) for host in hosts] == [("system", "wireguard (kernel)")] * 2


def test_an_open_vswitch_that_takes_no_packets_from_the_kernel_is_named_with_the_way_out() -> None:
    with Lab.up(lab_name(), hosts=1) as lab:
        lab.start_agents()
        lab.network("red", "10.0.0.0/24")
        one, two = (lab.endpoint(name, network="red", host="h1") for name in ("one", "two"))
        host = lab.host("h1")
        # So the kernel is left by an Open vSwitch 3.1.0 that starts in the first seconds of the machine.
        netns.inside(host.namespace, give_packets_to_nobody)
        lab.endpoint("three", network="red", host="h1")
        wait_until(lambda: "restart openvswitch-switch" in state(host), "the status names the way out")
        host.restart_vswitchd()
        wait_until(lambda: state(host) == "ok", "all is well again")
        wait_until(lambda: one.reaches(two.v4), "the switch forwards again")


def state(host: LabHost) -> str:
    return str(host.ask("status")["components"].get("kernel datapath"))


def give_packets_to_nobody() -> None:
    body = struct.pack("=BBHi", SET, 2, 0, 0) + attribute(NAME, b"ovs-system\0")
    body += attribute(USER_FEATURES, struct.pack("=I", FEATURES)) + attribute(PER_CPU_PIDS, bytes(4))
    for _ in ask(netlink._NETLINK_GENERIC, netlink._datapath_family(), ACKNOWLEDGE, body):
        pass
