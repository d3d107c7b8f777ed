"""The paths to other hosts, as probes find them: tunnels in both directions, the MTU, and the clocks."""

import asyncio
import time
from collections.abc import Iterator
from contextlib import suppress

from plait.cluster.admission.join_protocol import JOIN_PORT, NotAdmitted, ask_unverified
from plait.cluster.files import of_store
from plait.cluster.pki.certificates import TOLERANCE_S
from plait.doctor import faults, firewall
from plait.doctor.facts import Facts, Finding, Results, Skipped, ip
from plait.doctor.firewall import of_tunnel
from plait.doctor.probes import Direction, ProbedPath, Prober, clock_ahead_s
from plait.flows.pipeline import Table
from plait.intent.errors import counted, some
from plait.model.entities import LiveHost, Network, Transport
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault, FaultKind
from plait.model.messages import Message
from plait.model.networks.ipv6_mtu import too_small_for_ipv6
from plait.model.spelling import rounded_time_text
from plait.model.underlay.mesh import Encryption
from plait.model.underlay.tunnels import Tunnel
from plait.net.ip.netlink import device_with_address
from plait.net.ovs.openflow import OpenFlowConnection
from plait.net.ovs.openflow_link import SwitchRefused, SwitchUnavailable
from plait.net.ovs.vswitch.tunnels import tunnel_ofports
from plait.reach.api import FOREIGN_HOST
from plait.runtime.tasks import closed_after
from plait.store.api import StoreUntrusted
from plait.wire.openflow.oxm import match
from plait.wire.tunnel_probe import MAC

_CLOCKS_DIFFER_S = 2.0
_NOT_ALIVE = "other hosts answer this one only while they count it as alive: its agent has to run"


async def tunnels(facts: Facts) -> Results:
    """Each transport carries packets to each other host, and back."""
    for finding in (*_missing_transports(facts), *_other_families(facts), *_border(facts)):
        yield finding
    paths = await _paths(facts)
    yield f"{counted(len(paths), 'other host')} probed in both directions"
    if unprobed := {each.name for each in facts.others} - {each.host.name for each in paths}:
        yield f"not {some('host', sorted(unprobed))}, with an earlier agent or another underlay"
    if silent := [each.host for each in paths if each.probed and each.works is None]:
        yield await _silence(facts, silent)
    blocked: dict[tuple[Tunnel, Direction], list[str]] = {}
    for path in paths:
        for transport, directions in path.blocked.items():
            for direction in directions:
                receiver = path.host if direction == "to" else facts.living[facts.config.host]
                tunnel = Tunnel(transport, receiver.port(transport))
                blocked.setdefault((tunnel, direction), []).append(path.host.name)
    for (tunnel, direction), names in blocked.items():
        yield await _blockage(facts, tunnel, f"{direction} {_named(names)}")


async def mtu(facts: Facts) -> Results:
    """The underlay carries packets as large as the hosts assume, and the networks get their MTU."""
    for finding in (*_capped(facts), *_small_hosts(facts), *_small_for_ipv6(facts)):
        yield finding
    narrow: dict[tuple[Direction, int], list[str]] = {}
    paths = await _answered(facts)
    if paths:
        yield f"probed with {_mtu_bytes(facts)} bytes"
    for path in paths:
        for carried in path.carried_bytes.items():
            narrow.setdefault(carried, []).append(path.host.name)
    for (direction, size), names in narrow.items():
        fault = faults.LARGE_PACKETS_LOST(
            size=size, direction=direction, hosts=_named(names), mtu=_mtu_bytes(facts)
        )
        yield Finding(fault)


async def clocks(facts: Facts) -> Results:
    """The other hosts have this host's time."""
    # A wrong clock may cut this host off from the store, and then from all hosts.
    ahead_s = await _clocks_of_managers(facts) if isinstance(facts.cluster, StoreUntrusted) else {}
    ahead_s = ahead_s or await _clocks_of_hosts(facts)
    yield f"compared with {counted(len(ahead_s), 'other host')}"
    for sign, side in ((1, "ahead of"), (-1, "behind")):
        if off := {name: sign * by_s for name, by_s in ahead_s.items() if sign * by_s > _CLOCKS_DIFFER_S}:
            kind = faults.CLOCK_WRONG if max(off.values()) > TOLERANCE_S else faults.CLOCK_DRIFT
            hosts, most = _named(list(off)), rounded_time_text(max(off.values()))
            wrong = "this host" if len(off) > max(1, len(ahead_s) / 2) else hosts
            if len(ahead_s) == 1:  # Either of two clocks may be the wrong one.
                wrong = "both hosts"
            yield Finding(kind(hosts=hosts, time=most, side=side, other="this host's", host=wrong))


async def _clocks_of_hosts(facts: Facts) -> dict[str, float]:
    """Return by name how far the clocks of the probed hosts are ahead. Raises Skipped."""
    known = () if isinstance(facts.cluster, Exception) else facts.cluster.overview.hosts
    # A controller answers for these, with its own clock.
    agentless = {each.state.host.name for each in known if each.state.agentless is not None}
    paths = [each for each in await _answered(facts) if each.host.name not in agentless]
    others = set(facts.asked or (each.state.host.name for each in known)) - agentless - {facts.config.host}
    if others and not paths:
        raise Skipped(f"{_named(sorted(others))} can't be probed")
    return {each.host.name: each.ahead_s for each in paths}


async def _clocks_of_managers(facts: Facts) -> dict[str, float]:
    """Return by address how far the clocks of the other managers are ahead. They need no certificate."""
    ahead_s: dict[str, float] = {}

    async def ask(address: str) -> None:
        with suppress(NotAdmitted):
            sent_at, answer = time.time(), await ask_unverified(address, JOIN_PORT)
            ahead_s[address] = clock_ahead_s(answer.now, sent_at, time.time())

    if (files := of_store(facts.config.store)) is not None:
        others = (at for at in files.read().managers if not (files.is_manager and device_with_address(at)))
        await asyncio.gather(*map(ask, others))
    return ahead_s


async def _paths(facts: Facts) -> list[ProbedPath]:
    """Probe the other hosts, once for all checks. Raises Skipped."""
    async with facts.probing:
        if facts.paths is None:
            facts.paths = await _probe(facts)
        return facts.paths


async def _answered(facts: Facts) -> list[ProbedPath]:
    paths = await _paths(facts)
    if paths and not any(each.works for each in paths):
        raise Skipped("no other host answers")
    return [each for each in paths if each.works]


async def _probe(facts: Facts) -> list[ProbedPath]:
    facts.need_bridge()
    here = facts.living.get(facts.config.host)
    if here is None:
        raise Skipped(_NOT_ALIVE)
    if facts.config.encryption is Encryption.MIGRATE:
        raise Skipped("this host migrates into the mesh")
    if not facts.others:
        facts.need_cluster()  # Only the store knows that there are none.
    hosts = [each for each in facts.others if _answers(each, here)]
    if unable := set(facts.asked) - {each.name for each in hosts}:
        raise Skipped(f"{_named(sorted(unable))} can't be probed: name other hosts whose agents run")
    paths = await _send_probes(facts, here, hosts) if hosts else []
    if paths and isinstance(facts.agent, Exception) and not any(each.works for each in paths):
        raise Skipped(_NOT_ALIVE)  # Its lease may have ended meanwhile.
    return paths


def _answers(host: LiveHost, here: LiveHost) -> bool:
    is_alike = (bool(host.encryption), host.vtep_is_v6) == (bool(here.encryption), here.vtep_is_v6)
    return is_alike and not host.name.startswith(FOREIGN_HOST)


async def _send_probes(facts: Facts, here: LiveHost, hosts: list[LiveHost]) -> list[ProbedPath]:
    config = facts.config
    try:
        async with closed_after(await OpenFlowConnection.connect(config.openflow, ssl=config.tls)) as switch:
            if not await switch.dump_flows(table=Table.CLASSIFY, match=match(eth_dst=MAC)):
                raise Skipped("the switch has no flows for probes until this version's agent runs")
            prober = Prober(switch, here, tunnel_ofports(facts.need_database(), config.bridge))
            return await prober.probe(hosts, mtu_bytes=_mtu_bytes(facts))
    except* (SwitchUnavailable, SwitchRefused) as failures:
        raise Skipped(str(failures.exceptions[0])) from None


async def _silence(facts: Facts, silent: list[LiveHost]) -> Finding:
    """Return the finding for hosts that answer by no transport, with its cause if that is on this host."""
    first = silent[0]
    hosts = _named([host.name for host in silent])
    if facts.is_encrypted:
        fault = faults.MESH_PROBE_LOST(hosts=hosts, port=facts.config.mesh_port, host=first.name)
        return await firewall.lost_between_hosts(facts, fault)
    if facts.is_switch_local and isinstance(facts.address, str):
        routes, device = await ip("route", "get", first.vtep), device_with_address(facts.address)
        if device is None:
            return Finding(faults.PROBE_NO_ADDRESS(hosts=hosts, address=facts.address))
        if not routes:
            return Finding(faults.PROBE_NO_ROUTE(hosts=hosts, address=first.vtep, device=device))
        if (other := routes[0].get("dev")) != device:
            return Finding(faults.PROBE_DIVERTED(hosts=hosts, address=first.vtep, device=device, other=other))
    offered = [Tunnel(each, first.port(each)) for each in first.transports]
    ports = ", ".join(str(of_tunnel(each)) for each in offered)
    return await _dropped(facts, faults.PROBE_LOST(hosts=hosts, ports=ports, host=first.name), *offered)


async def _blockage(facts: Facts, tunnel: Tunnel, path: str) -> Finding:
    if facts.is_encrypted:  # Only the firewalls of the two hosts see inside the mesh.
        fault = faults.DROPPED_IN_MESH(tunnels=tunnel, path=path)
    else:
        fault = faults.TUNNELS_DROPPED(tunnels=tunnel, path=path, port=of_tunnel(tunnel))
    networks = _tunnelled(facts)
    if not networks or any(network.transport is tunnel.transport for network in networks):
        return await _dropped(facts, fault, tunnel)
    opening = (await _dropped(facts, fault, tunnel)).remedy
    return Finding(
        faults.UNUSED_DROPPED(tunnels=tunnel, path=path, transport=tunnel.transport, opening=opening)
    )


async def _dropped(facts: Facts, fault: Fault, *tunnels: Tunnel) -> Finding:
    """The userspace datapath takes its tunnels before this host's firewall sees them."""
    if facts.is_userspace():
        return Finding(fault)
    return await firewall.lost_between_hosts(facts, fault, *map(of_tunnel, tunnels))


def _border(facts: Facts) -> Iterator[Finding | str]:
    """Yield the results of the agent's own probes across the border."""
    if isinstance(facts.agent, Exception) or (border := facts.agent.get("border")) is None:
        return
    yield f"{counted(len(border['probed']), 'VTEP')} beyond the border probed by the agent"
    if unchecked := border["unchecked"]:
        yield (
            f"UDP port 4789 to {some('VTEP', unchecked)} is unchecked: that needs Plait 0.6.0 there, "
            "and an endpoint of the same network or router here"
        )
    for code, text, remedy in border["faults"]:
        yield Finding(Fault(FaultKind(code, "", ""), Message.ending_in(text, remedy).problem, remedy))


def _missing_transports(facts: Facts) -> Iterator[Finding]:
    for transport in Transport:
        using = [each.name for each in _tunnelled(facts) if each.transport is transport]
        lacking = [each.name for each in facts.living.values() if transport not in each.transports]
        if using and lacking:
            fault = faults.TRANSPORT_MISSING(
                hosts=_named(lacking), networks=some("network", using), transport=transport
            )
            yield Finding(fault)


def _other_families(facts: Facts) -> Iterator[Finding]:
    by_v6 = [each.name for each in facts.living.values() if each.vtep_is_v6]
    if 0 < len(by_v6) < len(facts.living):
        yield Finding(faults.UNDERLAY_FAMILIES(hosts=_named(by_v6)))


def _capped(facts: Facts) -> Iterator[Finding]:
    from plait.diagnose.problems import line_of  # The agent's self-checks don't need it.

    for notice in () if isinstance(facts.cluster, Exception) else facts.cluster.overview.coded_notices:
        if notice.code == (kind := fault_kinds.NETWORK_MTU_TOO_LARGE).code:
            yield Finding(Fault(kind, line_of(notice), notice.remedy), is_advice=True)


def _small_hosts(facts: Facts) -> Iterator[Finding]:
    if not facts.living:
        return
    least, most = _mtu_bytes(facts), max(each.underlay_mtu_bytes for each in facts.living.values())
    small = [each for each in facts.living.values() if each.underlay_mtu_bytes == least]
    names = _named([each.name for each in small])
    fixed = [each for each in _tunnelled(facts) if not each.is_direct]
    if least < most and any(each.mtu_bytes is None for each in fixed):
        yield Finding(faults.UNDERLAY_MTUS_DIFFER(hosts=names, least=least, most=most))


def _small_for_ipv6(facts: Facts) -> Iterator[Finding]:
    if isinstance(facts.cluster, Exception):
        return
    with_v6 = {each.network for each in facts.cluster.subnets if each.version == 6}
    for network in facts.cluster.networks:
        if network.id in with_v6 and (found := too_small_for_ipv6(network, facts.living.values())):
            yield Finding(faults.MTU_BELOW_IPV6.quoting(Message(*found)))


def _mtu_bytes(facts: Facts) -> int:
    """The underlay's MTU that networks count on."""
    return min(each.underlay_mtu_bytes for each in facts.living.values())


def _tunnelled(facts: Facts) -> list[Network]:
    networks = () if isinstance(facts.cluster, Exception) else facts.cluster.networks
    return [each for each in networks if each.physical is None]


def _named(hosts: list[str]) -> str:
    return hosts[0] if len(hosts) == 1 else some("host", hosts)
