"""The devices of machines outlive Plait on their host, as after a migration back to ML2/OVS."""

import subprocess
import sys

_LEAVE = """
import socket
from plait.features.fastpath.bpf.guard import Guard
from plait.features.fastpath.release import release_devices
for device in ("tap1", "shared", "other"):
    Guard.alone(is_kernel=True).attach(socket.if_nametoindex(device), is_kernel=True)
release_devices({"tap1", "shared", "gone"})
"""
_STEPS = """
for device in tap1 shared other; do ip link add $device type veth peer name $device-peer; done
tc qdisc add dev shared clsact
tc filter add dev shared egress pref 1 u32 match u32 0 0
"$0" -c "$1"
tc qdisc add dev tap1 ingress
for device in shared other; do
    echo $device $(tc filter show dev $device egress | grep -oE ' (u32|bpf) ' | uniq)
done
"""


def test_a_released_device_takes_the_switchs_qdisc_and_keeps_other_programs_filters() -> None:
    command = ("unshare", "--net", "sh", "-ec", _STEPS, sys.executable, _LEAVE)
    assert subprocess.check_output(command, text=True).splitlines() == ["shared u32", "other bpf"]
