"""Errors of a lab. Each message is one line that names the remedy."""

import os
import shutil
from functools import cache

# The programs that a lab runs, and their Debian packages.
TOOLS = {
    "ip": "iproute2",
    "nsenter": "util-linux",
    "ovsdb-tool": "openvswitch-common",
    "ovsdb-server": "openvswitch-switch",
    "ovs-vswitchd": "openvswitch-switch",
    "ovs-vsctl": "openvswitch-switch",
    "ovs-ofctl": "openvswitch-common",
    "ovs-appctl": "openvswitch-common",
}


class LabError(Exception):
    """The lab cannot carry out a request. The message names the remedy."""


class CommandError(LabError):
    """A command that the lab ran ended with an error. `status` is its exit status."""

    def __init__(self, message: str, status: int) -> None:
        super().__init__(message)
        self.status = status


@cache
def missing_privileges() -> str:
    """Return why this process can't set up a network namespace, with the remedy; "" if it can.

    It makes the attempt, because root in a container lacks the capabilities, and can't write sysctls.
    """
    from plait.net.processes import programs  # Every command imports this module for its errors.

    if os.geteuid() != 0:
        return f"a lab needs root for its network namespaces, this is user {os.geteuid()}: run it with sudo"
    attempt = ("unshare", "--net", "--mount", "/bin/sh", "-c", "echo 0 >/proc/sys/net/ipv4/ip_forward")
    if shutil.which("unshare") and programs.run(*attempt).returncode:
        return (
            "a lab needs network namespaces, which root may not set up here: "
            "start this container with --privileged"
        )
    return ""


def require(*extra: str) -> None:
    """Raise LabError unless this process may create a lab, and its tools (and `extra`) are installed."""
    if reason := missing_privileges():
        raise LabError(reason)
    if reason := missing_programs(*extra):
        raise LabError(reason)


def missing_programs(*extra: str) -> str:
    """Return which of a lab's tools and `extra` are not installed, with the remedy; "" if all are."""
    packages = TOOLS | {
        "tcpdump": "tcpdump",
        "etcd": "etcd-server",
        "iperf3": "iperf3",
        "traceroute": "traceroute",
        "tracepath": "iputils-tracepath",
        "dhclient": "isc-dhcp-client",
        "dhcpcd": "dhcpcd-base",
        "dig": "bind9-dnsutils",
        "dnsperf": "dnsperf",
        "busybox": "busybox",
        "dockerd": "docker.io",
        "docker": "docker.io",
        "musl-gcc": "musl-tools",
        "gobgpd": "gobgpd",
        "wg": "wireguard-tools",
        "wg-quick": "wireguard-tools",
        "dnsmasq": "dnsmasq-base",
        "nft": "nftables",
        "vtysh": "frr",
    }
    missing = [tool for tool in (*TOOLS, *extra) if not shutil.which(tool)]
    wanted = sorted({packages.get(tool, tool) for tool in missing})
    return f"{', '.join(missing)} not found: apt-get install {' '.join(wanted)}" if missing else ""
