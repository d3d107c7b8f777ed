"""The datapath, and the features of the kernel that the options need."""

import shutil
from collections.abc import Iterator
from pathlib import Path

from plait.agent.options.switch import Datapath
from plait.agent.switch.datapath import NOT_TAKEN
from plait.doctor.facts import Facts
from plait.doctor.finding import Finding, Results, error, error_of, warning
from plait.net.netlink import has_kernel_datapath, takes_missed_packets

_TUN = Path("/dev/net/tun")
_NEIGHBOURS = "/proc/sys/net/ipv{}/neigh/default/gc_thresh3"
_FOR_BUDGETS = (
    "see what they need in docs/reference/port-limits.md and restart the agent, "
    "or set option port_first_packets_per_s = 0"
)


async def datapath(facts: Facts) -> Results:
    """The bridge is on the fastest datapath that the options allow, and that one forwards."""
    config, is_userspace = facts.config, facts.is_userspace()
    yield "userspace" if is_userspace else "the kernel's"
    if not facts.is_switch_local:
        return
    if not is_userspace and not takes_missed_packets():
        yield error_of(NOT_TAKEN)
    if is_userspace and config.datapath is Datapath.AUTO and has_kernel_datapath():
        problem = f"bridge {config.bridge} is on the userspace datapath, although the kernel has a faster one"
        yield warning(problem, "set option datapath: 'system' to change over, 'netdev' to stay")
    here = facts.living.get(config.host)
    if is_userspace and here is not None and here.fast_path:
        yield f"fast path {here.fast_path}"
        if here.fast_path.startswith("off") and here.fast_path != "off":
            remedy = "modprobe openvswitch for the kernel's datapath, or set option fast_path = 'off'"
            yield warning(f"the fast path is {here.fast_path}", remedy)
    if here is not None and here.budgets:
        yield f"per-port frame limits {here.budgets}"
        if here.budgets not in ("on", "off"):
            yield warning(
                f"a flood can slow other ports: the per-port frame limits are {here.budgets}", _FOR_BUDGETS
            )


async def kernel(facts: Facts) -> Results:
    """Kernel and tools have all that the options need."""
    config = facts.config
    tools = {"ip": "iproute2"} | ({"wg": "wireguard-tools", "nft": "nftables"} if facts.is_encrypted else {})
    for tool, package in tools.items():
        if shutil.which(tool) is None:
            yield error(f"the command {tool} is missing", f"install {package}")
    if (here := facts.living.get(config.host)) is not None and here.encryption:
        yield here.encryption
    if not facts.is_switch_local:
        return
    has_module = config.datapath is not Datapath.NETDEV and has_kernel_datapath()
    if config.datapath is Datapath.SYSTEM and not has_module:
        problem = "option datapath is 'system', but the kernel has no module openvswitch"
        yield error(problem, "install the module, or set option datapath = 'auto'")
    elif not has_module and not _TUN.exists():
        yield error(f"the userspace datapath needs {_TUN}", "modprobe tun")
    for finding in _neighbours(facts):
        yield finding


def _neighbours(facts: Facts) -> Iterator[Finding]:
    """The table of neighbours needs an entry for each host of the link (ip-sysctl, gc_thresh3)."""
    version = 6 if ":" in str(facts.address) else 4
    limit, hosts = Path(_NEIGHBOURS.format(version)), len(facts.living)
    if limit.exists() and 2 * hosts > int(limit.read_text()):
        problem = f"{hosts} hosts may fill more than half of the kernel's neighbour table"
        yield warning(problem, f"sysctl net.ipv{version}.neigh.default.gc_thresh3={8 * hosts}")
