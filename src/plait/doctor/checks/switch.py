"""Open vSwitch and the kernel below it: daemons, versions, settings, datapath and connection tracker."""

import re
import shutil
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from plait.agent.options.switch import Datapath
from plait.agent.switch.access import version_problem
from plait.agent.switch.conntrack import conntrack_usage
from plait.agent.switch.datapath import NOT_TAKEN
from plait.doctor.facts import Facts, Finding, Results, Skipped, error, error_of, warning
from plait.net.appctl import appctl
from plait.net.netlink import has_kernel_datapath, takes_missed_packets
from plait.net.vswitch.index import SwitchIndex
from plait.net.vswitch.plan import refuse_foreign_bridge
from plait.net.vswitch.types import USERSPACE, SwitchConfig, SwitchMisconfigured
from plait.wire.ovsdb.values import as_map, optional

_RESTART = "systemctl restart openvswitch-switch"
_TUNNELS_TAKE_TSO = (3, 3)
_LEAST_FLOW_LIMIT = 10_000
_NEARLY_FULL = 0.8
_USUAL_CONNECTIONS = 3_000_000
"""The limit with which the userspace datapath starts."""

_TUN = Path("/dev/net/tun")
_NEIGHBOURS = "/proc/sys/net/ipv{}/neigh/default/gc_thresh3"
_FOR_BUDGETS = (
    "see what they need in docs/reference/port-limits.md and restart the agent, "
    "or set option port_first_packets_per_s = 0"
)


async def switch(facts: Facts) -> Results:
    """Both daemons answer, and no setting or other controller interferes."""
    config, version = facts.config, facts.vswitchd
    if isinstance(facts.database, Exception):
        yield error(f"ovsdb-server gives no answer ({facts.database})", f"{_RESTART}, or correct ovs_rundir")
    if isinstance(version, Exception):
        yield error(f"ovs-vswitchd gives no answer ({version})", f"{_RESTART}, or correct ovs_rundir")
    if isinstance(facts.database, Exception) or isinstance(version, Exception):
        return
    yield f"Open vSwitch {version or 'on another machine'}"
    if too_old := version_problem(version):
        yield error_of(too_old)
    for finding in (*_settings(facts.database, version), *_bridges(facts, facts.database)):
        yield finding
    if facts.is_switch_local and re.search(
        r"^\w+ .*\bDBG\b", await appctl(config.ovs_rundir, "vlog/list"), re.M
    ):
        yield warning("ovs-vswitchd writes debug messages, which slows it down", "ovs-appctl vlog/set info")


async def conntrack(facts: Facts) -> Results:
    """The connection tracker has capacity for new connections."""
    rundir, is_userspace = str(facts.config.ovs_rundir), facts.is_userspace()
    if not facts.is_switch_local:
        yield "on another machine"
        return
    room = await conntrack_usage(rundir, is_userspace=is_userspace)
    if room is None:
        raise Skipped("the number of connections can't be read")
    count, limit = room
    yield f"{count:,} of {limit:,} connections"
    if count < _NEARLY_FULL * limit or not limit:
        return
    finding = error if count >= limit else warning
    problem = f"the conntrack table has {count:,} of at most {limit:,} connections, and then drops new ones"
    if is_userspace:
        command = "dpctl/ct-set-maxconns", str(max(2 * limit, _USUAL_CONNECTIONS))
        # More than Open vSwitch takes by itself may be more than the machine's memory.
        fix = partial(appctl, rundir, *command) if 2 * limit <= _USUAL_CONNECTIONS else None
        yield finding(problem, f"ovs-appctl {' '.join(command)}", fix)
    else:
        yield finding(problem, f"sysctl net.netfilter.nf_conntrack_max={2 * limit}, also in /etc/sysctl.d")


def _settings(index: SwitchIndex, version: str) -> Iterator[Finding]:
    """Source: ovs-vswitchd.conf.db(5), table Open_vSwitch."""
    settings = as_map(index.root[1].get("other_config")) if index.root else {}
    remove = "ovs-vsctl remove open_vswitch . other_config"
    number = tuple(int(part) for part in re.findall(r"\d+", version)[:2])
    is_userspace = any(index.datapath_type(each) == USERSPACE for each in index.bridges)
    if (
        is_userspace
        and settings.get("userspace-tso-enable") == "true"
        and number
        and number < _TUNNELS_TAKE_TSO
    ):
        problem = f"userspace TSO is on, with which Open vSwitch {version} sends nothing into tunnels"
        yield error(problem, f"{remove} userspace-tso-enable, then {_RESTART}")
    if settings.get("flow-restore-wait") == "true":
        problem = "flow-restore-wait is set: a switch that starts with it forwards nothing"
        yield error(problem, f"{remove} flow-restore-wait")
    if (limit := str(settings.get("flow-limit", ""))).isdecimal() and int(limit) < _LEAST_FLOW_LIMIT:
        problem = f"the datapath caches at most {limit} flows, and all other packets pass the tables"
        yield warning(problem, f"{remove} flow-limit")


def _bridges(facts: Facts, index: SwitchIndex) -> Iterator[Finding]:
    name = facts.config.bridge
    for each in facts.config.bridge_mappings:
        if each.bridge not in index.bridges:
            problem = (
                f"there is no bridge {each.bridge}, which is mapped to physical network {each.physical!r}"
            )
            yield error(problem, f"ovs-vsctl add-br {each.bridge}, or correct option bridge_mappings")
    if name not in index.bridges:
        return
    row = index.bridges[name][1]
    try:
        refuse_foreign_bridge(index, SwitchConfig(name), row)
    except SwitchMisconfigured as refusal:
        yield error_of(str(refusal))
        return
    if optional(row.get("fail_mode")) != "secure":
        problem = f"bridge {name} joins all networks whenever ovs-vswitchd restarts, because it is not secure"
        yield error(problem, f"ovs-vsctl set-fail-mode {name} secure")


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
