"""The remains of Neutron's ML2/OVS and of OVN on a host that has migrated to Plait.

Most of them do no harm until the next boot. Plait may also run beside these back ends, on another bridge, and
then nothing of theirs is reported. Source of the names: Neutron 26 to 29, and ovn-controller(8).
"""

import re
import shlex
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path

from plait.doctor import faults
from plait.doctor.checks.devices import remove_ports
from plait.doctor.facts import FAILURES, Facts, Finding, Results
from plait.intent.errors import counted, some
from plait.net.devices.namespaces import NAMED
from plait.net.ovs.appctl import appctl
from plait.net.ovs.vswitch.index import SwitchIndex, is_owned, ovn_zones
from plait.net.ovs.vswitch.types import Interface
from plait.wire.ovsdb.values import as_map, as_set, optional

_THEIR_BRIDGE = "br-int"
_THEIR_CONTROLLER = "tcp:127.0.0.1:6633"
_THEIR_PROTOCOLS = frozenset({"OpenFlow10", "OpenFlow13"})
_THEIR_SWITCH = (Path("/run/openvswitch"), Path("/var/run/openvswitch"))

_ID = "[0-9a-f]{8}-[0-9a-f]"
_ROUTER_PORT = re.compile(f"(qr|qg|ha|sg|fg)-{_ID}[0-9a-f]")
_TAP = re.compile(f"tap{_ID}[0-9a-f]")
_PATCH = re.compile("patch-tun|int-.+|patch-br-int-to-.+")
_FAR_PATCH = re.compile("phy-.+|patch-.+-to-br-int")
_NAMESPACES = "(qrouter|qdhcp|snat|fip|ovnmeta)-[0-9a-f-]{36}"

_AGENTS = (
    *(f"neutron-{name}-agent" for name in ("openvswitch", "l3", "dhcp", "metadata", "metering")),
    *("neutron-ovn-metadata-agent", "neutron-ovn-agent", "ovn-controller"),
)
_CLEANERS = ("neutron-ovs-cleanup", "neutron-netns-cleanup", "neutron-destroy-patch-ports")
_UNITS = Path("/etc/systemd/system")
_CGROUPS = Path("/sys/fs/cgroup/system.slice")


async def former_backend(facts: Facts) -> Results:
    """No bridge waits for a controller, and no port, limit, namespace or unit of ML2/OVS or OVN remains."""
    config, index = facts.config, facts.need_database()
    if facts.is_agentless:
        yield "no agent"
        return
    is_in_force, mapped = _is_in_force(index, config.bridge), {each.bridge for each in config.bridge_mappings}
    findings = [each async for each in _mapped_bridges(facts, mapped, is_in_force=is_in_force)]
    if is_in_force:
        yield "another controller uses this switch"
    else:
        findings += (*_other_bridges(facts, index), *_ports(facts, index), *_limits(index, config.bridge))
        if facts.is_switch_local and Path(config.ovs_rundir) in _THEIR_SWITCH:
            findings += (*_namespaces(), *_units())
    for finding in findings:
        yield finding


def _is_in_force(index: SwitchIndex, own: str) -> bool:
    """Whether such a back end still has its integration bridge."""
    rows = {name: row for name, (_, row) in index.bridges.items()}
    of_ovn = as_map(index.root[1].get("external_ids")).get("ovn-bridge") if index.root else None
    return (
        any(
            name in (_THEIR_BRIDGE, of_ovn) and name != own and not is_owned(row)
            for name, row in rows.items()
        )
        or bool(as_set(rows.get(own, {}).get("controller")))
        or any(map(ovn_zones, rows.values()))
        or any(_awaits_neutron(index, name) and _is_controlled(index, name) for name in rows)
    )


async def _mapped_bridges(facts: Facts, mapped: set[str], *, is_in_force: bool) -> AsyncIterator[Finding]:
    """A secure bridge starts without flows. Source: ovs-vswitchd.conf.db(5), `fail_mode`.

    The command makes it switch all frames, so the remedy has a condition unless the bridge was Neutron's.
    While the operator's own flows run the bridge, the finding is only advice.
    """
    index = facts.need_database()
    for name in sorted(mapped & index.bridges.keys()):
        is_secure = optional(index.bridges[name][1].get("fail_mode")) == "secure"
        if not (is_secure or _awaits_neutron(index, name)) or _is_controlled(index, name):
            continue
        fault = faults.BRIDGE_UNCONTROLLED(bridge=shlex.quote(name))
        targets = {each.get("target") for each in index.controllers_of(name)}
        if not targets and not _has_their_protocols(index, name):
            remedy = f"unless a script installs its flows at each boot: {fault.remedy}"
            yield Finding(fault.with_remedy(remedy), is_advice=not await _lacks_flows(facts, name))
        elif targets and (is_in_force or targets != {_THEIR_CONTROLLER}):
            yield Finding(fault.with_remedy(f"start that controller; if you have removed it: {fault.remedy}"))
        else:
            yield Finding(fault)


async def _lacks_flows(facts: Facts, bridge: str) -> bool:
    """Return whether a bridge's first table is known to be empty. It need not speak Plait's OpenFlow."""
    if not facts.is_switch_local:
        return False
    try:
        flows = await appctl(facts.config.ovs_rundir, "bridge/dump-flows", bridge)
    except FAILURES:
        return False
    return all(flow.startswith("table_id=") for flow in flows.splitlines())


def _other_bridges(facts: Facts, index: SwitchIndex) -> Iterator[Finding]:
    """Find the bridges that only ML2/OVS had mapped, which may have the host's address, and its `br-tun`."""
    known = {facts.config.bridge, *(each.bridge for each in facts.config.bridge_mappings)}
    for name in sorted(index.bridges.keys() - known):
        if _is_controlled(index, name):
            continue
        if _is_their_tunnel_bridge(index, name):  # As a normal switch, it would make a loop of its tunnels.
            yield Finding(faults.FORMER_TUNNELS(bridge=shlex.quote(name)))
        elif _awaits_neutron(index, name):
            yield Finding(faults.BRIDGE_UNCONTROLLED(bridge=shlex.quote(name)))


def _is_their_tunnel_bridge(index: SwitchIndex, bridge: str) -> bool:
    """Beside a name, one sign suffices: the controller may have another address, or may have been removed."""
    has_name = bridge == "br-tun" or any(each.name == "patch-int" for each in index.on_bridge(bridge))
    return has_name and (_has_their_controller(index, bridge) or _has_their_protocols(index, bridge))


def _is_controlled(index: SwitchIndex, bridge: str) -> bool:
    return any(each.get("is_connected") for each in index.controllers_of(bridge))


def _awaits_neutron(index: SwitchIndex, bridge: str) -> bool:
    """Other controllers listen at that address, too, but Neutron's agent also sets the protocols."""
    return _has_their_controller(index, bridge) and _has_their_protocols(index, bridge)


def _has_their_controller(index: SwitchIndex, bridge: str) -> bool:
    return any(each.get("target") == _THEIR_CONTROLLER for each in index.controllers_of(bridge))


def _has_their_protocols(index: SwitchIndex, bridge: str) -> bool:
    return as_set(index.bridges[bridge][1].get("protocols")) >= _THEIR_PROTOCOLS


def _ports(facts: Facts, index: SwitchIndex) -> Iterator[Finding]:
    others = [index.interfaces[name] for name in sorted(index.unowned)]
    if former := [each for each in others if each.bridge and _is_former(index, each, facts.config.bridge)]:
        fault = faults.FORMER_PORTS(ports=some("port", [each.name for each in former]))
        yield Finding(fault, partial(remove_ports, facts, former))


def _is_former(index: SwitchIndex, port: Interface, own: str) -> bool:
    """Whether a port is that of a router, a DHCP or metadata server, or a former uplink."""
    if port.type == "patch":
        peer = index.interfaces.get(port.options.get("peer", ""))
        near, far = (port, peer) if port.bridge == own else (peer, port)
        is_near = near is None or (near.bridge == own and not near.foreign_id and _PATCH.fullmatch(near.name))
        # `patch-int` goes with its bridge, which it tells from a mapped one.
        is_far = far is None or _FAR_PATCH.fullmatch(far.name) or (far is peer and far.name == "patch-int")
        return bool(is_near and is_far)
    if port.bridge != own or port.foreign_id is None:
        return False
    if not _TAP.fullmatch(port.name):
        return bool(_ROUTER_PORT.fullmatch(port.name))
    if port.type == "internal":
        return not port.is_admin_up  # Manila has such a port, too, which is up.
    # OVN's metadata agent names its device after the network, and Nova after the port.
    return port.attached_mac is None and port.name[-1] == "0" and port.name[3:] != port.foreign_id[:11]


def _limits(index: SwitchIndex, bridge: str) -> Iterator[Finding]:
    """Only Neutron's agent notes a port's network, so libvirt's own limits pass."""
    limited = [
        str(port["name"])
        for port, interface in index.foreign_rows(bridge)
        if "net_uuid" in as_map(port.get("other_config"))
        and (as_set(port.get("qos")) or interface.get("ingress_policing_rate"))
    ]
    if limited:
        yield Finding(faults.FORMER_LIMITS(ports=some("port", limited)))


def _namespaces() -> Iterator[Finding]:
    if names := [each.name for each in NAMED.glob("*-*") if re.fullmatch(_NAMESPACES, each.name)]:
        namespaces = some("namespace", names, shown=1)
        yield Finding(faults.FORMER_NAMESPACES(namespaces=namespaces, pattern=_NAMESPACES))


def _units() -> Iterator[Finding]:
    """A stopped agent leaves its servers in its unit's cgroup, even after their namespace was deleted."""
    wanted = {link.stem for link in _UNITS.glob("*.wants/*.service") if link.exists()}
    if "ovn-host" in wanted:  # Debian's and Ubuntu's unit only starts that one.
        wanted.add("ovn-controller")
    enabled = [name for name in (*_AGENTS, *_CLEANERS) if name in wanted]
    if starting := [name for name in enabled if not (_UNITS / f"{name}.service").is_char_device()]:
        yield Finding(faults.FORMER_UNITS(units=" ".join(starting)))
    for name in _AGENTS:
        with suppress(OSError):
            if pids := (_CGROUPS / f"{name}.service/cgroup.procs").read_text().split():
                count = counted(len(pids), "process")
                yield Finding(faults.FORMER_PROCESSES(unit=name, processes=count))
