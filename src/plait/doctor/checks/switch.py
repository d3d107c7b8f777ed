"""Open vSwitch and the kernel below it: daemons, versions, settings, datapath and connection tracker."""

import os
import re
import shutil
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from plait.agent.host_uplink.ports import PID_FILE
from plait.agent.options.switch import Datapath
from plait.agent.switch.access import version_problem
from plait.agent.switch.conntrack import conntrack_usage
from plait.agent.switch.datapath import NOT_TAKEN
from plait.doctor import faults
from plait.doctor.facts import Facts, Finding, Results, Skipped
from plait.doctor.offload import offloaded_bytes
from plait.model.health import components
from plait.net.host_uplink import relay
from plait.net.ip.netlink import has_kernel_datapath, takes_missed_packets
from plait.net.ovs.appctl import appctl
from plait.net.ovs.vswitch.index import SwitchIndex
from plait.net.ovs.vswitch.plan import refuse_foreign_bridge
from plait.net.ovs.vswitch.types import USERSPACE, SwitchConfig, SwitchMisconfigured
from plait.net.processes.process_id import ProcessId
from plait.wire.ovsdb.values import as_map, optional

_TUNNELS_TAKE_TSO = (3, 3)
_LEAST_FLOW_LIMIT = 10_000
_NEARLY_FULL = 0.8
_USUAL_CONNECTIONS = 3_000_000
"""The limit with which the userspace datapath starts."""

_TUN = Path("/dev/net/tun")
_NEIGHBOURS = "/proc/sys/net/ipv{}/neigh/default/gc_thresh3"


async def switch(facts: Facts) -> Results:
    """Both daemons answer, and no setting or other controller interferes."""
    config, version = facts.config, facts.vswitchd
    if isinstance(facts.database, Exception):
        yield Finding(faults.OVSDB_SILENT(error=facts.database))
    if isinstance(version, Exception):
        yield Finding(faults.VSWITCHD_SILENT(error=version))
    if isinstance(facts.database, Exception) or isinstance(version, Exception):
        return
    yield f"Open vSwitch {version or 'on another machine'}"
    if too_old := version_problem(version):
        yield Finding(faults.SWITCH_TOO_OLD.quoting(too_old))
    bridges = () if facts.is_agentless else _bridges(facts, facts.database)  # Its controllers check them.
    for finding in (*_settings(facts.database, version), *bridges):
        yield finding
    levels = await appctl(config.ovs_rundir, "vlog/list") if facts.is_switch_local else ""
    if "DBG" in levels and re.search(r"^\w+ .*\bDBG\b", levels, re.M):
        yield Finding(faults.SWITCH_DEBUG_LOG())


def crowded_relay(state_dir: Path) -> Iterator[Finding]:
    """Count the relay's clients without waking it: a TCP client takes two of its descriptors."""
    process = ProcessId.read(state_dir / PID_FILE)
    if process is None or not process.alive:
        return
    with suppress(OSError):
        count = len(os.listdir(f"/proc/{process.pid}/fd")) // 2
        if count >= _NEARLY_FULL * relay.MOST_CONNECTIONS:
            yield Finding(faults.RELAY_FILLING(count=count, limit=relay.MOST_CONNECTIONS))


async def conntrack(facts: Facts) -> Results:
    """The connection tracker and the relay of published ports have capacity for new connections."""
    rundir, is_userspace = str(facts.config.ovs_rundir), facts.is_userspace()
    if not facts.is_switch_local:
        yield "on another machine"
        return
    for finding in crowded_relay(facts.config.state_dir):
        yield finding
    room = await conntrack_usage(rundir, is_userspace=is_userspace)
    if room is None:
        raise Skipped("the number of connections can't be read")
    count, limit = room
    yield f"{count:,} of {limit:,} connections"
    if count < _NEARLY_FULL * limit or not limit:
        return
    kind = faults.CONNTRACK_FULL if count >= limit else faults.CONNTRACK_FILLING
    if is_userspace:
        command = "dpctl/ct-set-maxconns", str(max(2 * limit, _USUAL_CONNECTIONS))
        # More than Open vSwitch takes by itself may be more than the machine's memory.
        fix = partial(appctl, rundir, *command) if 2 * limit <= _USUAL_CONNECTIONS else None
        yield Finding(kind(count=count, limit=limit, command=f"ovs-appctl {' '.join(command)}"), fix)
    else:
        sysctl = f"sysctl net.netfilter.nf_conntrack_max={2 * limit}, also in /etc/sysctl.d"
        yield Finding(kind(count=count, limit=limit, command=sysctl))


def _other_config(index: SwitchIndex) -> Mapping[Any, object]:
    return as_map(index.root[1].get("other_config")) if index.root else {}


def _settings(index: SwitchIndex, version: str) -> Iterator[Finding]:
    """Source: ovs-vswitchd.conf.db(5), table Open_vSwitch."""
    settings = _other_config(index)
    number = tuple(int(part) for part in re.findall(r"\d+", version)[:2])
    is_userspace = any(index.datapath_type(each) == USERSPACE for each in index.bridges)
    if (
        is_userspace
        and settings.get("userspace-tso-enable") == "true"
        and number
        and number < _TUNNELS_TAKE_TSO
    ):
        yield Finding(faults.SWITCH_TSO(version=version))
    if settings.get("flow-restore-wait") == "true":
        yield Finding(faults.SWITCH_RESTORE_WAIT())
    if (limit := str(settings.get("flow-limit", ""))).isdecimal() and int(limit) < _LEAST_FLOW_LIMIT:
        yield Finding(faults.SWITCH_FLOW_LIMIT(limit=limit))


def _bridges(facts: Facts, index: SwitchIndex) -> Iterator[Finding]:
    name = facts.config.bridge
    for each in facts.config.bridge_mappings:
        if each.bridge not in index.bridges:
            yield Finding(faults.BRIDGE_MISSING(bridge=each.bridge, physical=each.physical))
    if name not in index.bridges:
        return
    row = index.bridges[name][1]
    try:
        refuse_foreign_bridge(index, SwitchConfig(name), row)
    except SwitchMisconfigured as refusal:
        yield Finding(faults.BRIDGE_FOREIGN.quoting(refusal))
        return
    if optional(row.get("fail_mode")) != "secure":
        yield Finding(faults.BRIDGE_NOT_SECURE(bridge=name))


async def datapath(facts: Facts) -> Results:
    """The bridge is on the fastest datapath that the options allow, and that one forwards."""
    config, is_userspace = facts.config, facts.is_userspace()
    yield "userspace" if is_userspace else "the kernel's"
    if not facts.is_switch_local:
        return
    if not is_userspace and not takes_missed_packets():
        yield Finding(components.KERNEL_DATAPATH.quoting(NOT_TAKEN))
    if is_userspace and config.datapath is Datapath.AUTO and has_kernel_datapath():
        yield Finding(faults.DATAPATH_SLOW(bridge=config.bridge))
    is_offloading = not is_userspace and _other_config(facts.need_database()).get("hw-offload") == "true"
    if is_offloading:
        yield str(await offloaded_bytes(config.ovs_rundir))
    if is_offloading != config.offload:
        yield Finding(faults.OFFLOAD_UNPREPARED() if is_offloading else faults.OFFLOAD_OFF())
    here = facts.living.get(config.host)
    if (is_userspace or config.has_kernel_fast_path) and here is not None and here.fast_path:
        yield f"fast path {here.fast_path}"
        if is_userspace and here.fast_path.startswith("off") and here.fast_path != "off":
            yield Finding(faults.FAST_PATH_OFF(state=here.fast_path))
    if here is not None and here.budgets:
        yield f"per-port frame limits {here.budgets}"
        if here.budgets not in ("on", "off"):
            yield Finding(faults.PORT_LIMITS_OFF(state=here.budgets))


async def kernel(facts: Facts) -> Results:
    """Kernel and tools have all that the options need."""
    config = facts.config
    tools = {"ip": "iproute2"} | ({"wg": "wireguard-tools", "nft": "nftables"} if facts.is_encrypted else {})
    for tool, package in tools.items():
        if shutil.which(tool) is None:
            yield Finding(faults.COMMAND_MISSING(tool=tool, package=package))
    if (here := facts.living.get(config.host)) is not None and here.encryption:
        yield here.encryption
    if not facts.is_switch_local:
        return
    has_module = config.datapath is not Datapath.NETDEV and has_kernel_datapath()
    if config.datapath is Datapath.SYSTEM and not has_module:
        yield Finding(faults.MODULE_MISSING())
    elif not has_module and not _TUN.exists():
        yield Finding(faults.TUN_MISSING(file=_TUN))
    for finding in _neighbours(facts):
        yield finding


def _neighbours(facts: Facts) -> Iterator[Finding]:
    """The table of neighbours needs an entry for each host of the link (ip-sysctl, gc_thresh3)."""
    version = 6 if ":" in str(facts.address) else 4
    limit, hosts = Path(_NEIGHBOURS.format(version)), len(facts.living)
    if limit.exists() and 2 * hosts > int(limit.read_text()):
        yield Finding(faults.NEIGHBOUR_TABLE_SMALL(count=hosts, version=version, limit=8 * hosts))
