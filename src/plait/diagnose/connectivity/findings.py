"""Failed checks of a connectivity test, grouped by their likely cause, with the places to look at. Pure."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from plait.diagnose.connectivity.conduct import ConnectivityRun
from plait.intent.errors import some
from plait.model.connectivity import Check, Outcome, Result
from plait.model.entities import TransportChoice

_PAIRS_SHOWN = 6
_SUBJECTS = {
    Check.NETWORK: "no connection within a network",
    Check.ROUTER: "no connection through a router",
    Check.GROUPS: "security groups do not filter",
    Check.LARGE: "large packets are lost",
    Check.DHCP: "DHCP fails",
    Check.NAMES: "DNS queries are not answered",
    Check.SERVICE: "no connection to a service",
    Check.OUT: "no ping of the gateway outside",
    Check.IN: "no connection from outside",
}
_FLOWS = "'plait status' for refused or pending flows, and the logs of the agent and of Open vSwitch there"
_ADVICE = {
    Check.ROUTER: _FLOWS,
    Check.GROUPS: f"links between hosts or bridges that bypass Plait; {_FLOWS}",
    Check.DHCP: "the agent's log, and its component 'switch flows' in 'plait status'",
    Check.NAMES: "the process 'plait resolver', and 'names' and 'host services' in 'plait status'",
    Check.SERVICE: _FLOWS,
    Check.OUT: "the uplink (bridge_mappings), its cable and VLAN, and whether the gateway answers pings",
    Check.IN: "the receiver's uplink, and filters for MACs, addresses or ports in the physical network",
}


class Finding(NamedTuple):
    """A `problem` that concerns `hosts`, and the things to `look_at`."""

    hosts: tuple[str, ...]
    problem: str
    look_at: str


class _Failure(NamedTuple):
    source: str
    result: Result

    @property
    def hosts(self) -> frozenset[str]:
        return frozenset((self.source, self.result.to))


def findings(done: ConnectivityRun) -> list[Finding]:
    """Return a finding for each host that did not finish, and for each kind of failure of a check."""
    found = [
        Finding((host,), f"{host} did not finish: {reason}", f"'plait status', and the log of {host}'s agent")
        for host, reason in sorted(done.lost.items())
    ]
    grouped: dict[tuple[Check, str], list[_Failure]] = defaultdict(list)
    for failure in _causes(done):
        grouped[failure.result.check, failure.result.detail].append(failure)
    order = list(Check)
    return found + [
        _finding(done, grouped[key]) for key in sorted(grouped, key=lambda key: order.index(key[0]))
    ]


def _causes(done: ConnectivityRun) -> Iterator[_Failure]:
    """Yield the failures, but not those between two hosts that do not reach each other at all."""
    failures = [
        _Failure(host, each)
        for host, results in sorted(done.results.items())
        for each in results
        if each.outcome is Outcome.FAILED
    ]
    cut = {each.hosts for each in failures if each.result.check is Check.NETWORK}
    shut_in = {(each.source, each.result.version) for each in failures if each.result.check is Check.OUT}
    for each in failures:
        check, receiver = each.result.check, (each.result.to, each.result.version)
        if not ((check is Check.ROUTER and each.hosts in cut) or (check is Check.IN and receiver in shut_in)):
            yield each


def _finding(done: ConnectivityRun, failures: Sequence[_Failure]) -> Finding:
    check, detail = failures[0].result.check, failures[0].result.detail
    hosts, place = _place(done, failures)
    families = " and ".join(f"IPv{version}" for version in sorted({each.result.version for each in failures}))
    problem = f"{_SUBJECTS[check]} {place} in {families}: {detail}"
    if sizes := [each.result.passing_bytes for each in failures if each.result.passing_bytes is not None]:
        problem += f", those of {min(sizes)} do"
    return Finding(hosts, problem, _ADVICE.get(check) or _underlay_advice(done, check, hosts))


def _place(done: ConnectivityRun, failures: Sequence[_Failure]) -> tuple[tuple[str, ...], str]:
    """Return the hosts to suspect, and words for the place of the failures."""
    hosts = sorted({host for each in failures for host in each.hosts})
    if all(len(each.hosts) == 1 for each in failures):
        return tuple(hosts), f"on {hosts[0] if len(hosts) == 1 else some('host', hosts)}"
    pairs = sorted({(each.source, each.result.to) for each in failures})
    common = frozenset.intersection(*(each.hosts for each in failures))
    if len(common) == 1 and len(hosts) == len(done.results):
        (host,) = common
        if all(to == host for _, to in pairs):
            return (host,), f"from all other hosts to {host}"
        if all(source == host for source, _ in pairs):
            return (host,), f"from {host} to all other hosts"
        return (host,), f"between {host} and all other hosts"
    named = [
        f"between {source} and {to}" if (to, source) in pairs else f"from {source} to {to}"
        for source, to in pairs
        if source <= to or (to, source) not in pairs
    ]
    more = f" and for {len(named) - _PAIRS_SHOWN} more pairs" if len(named) > _PAIRS_SHOWN else ""
    return tuple(hosts), ", ".join(named[:_PAIRS_SHOWN]) + more


def _underlay_advice(done: ConnectivityRun, check: Check, hosts: Sequence[str]) -> str:
    records, tunnel = [done.hosts[each] for each in hosts], done.transport.tunnel
    where = ", ".join(f"{each.name} ({each.vtep})" for each in records[:_PAIRS_SHOWN])
    if check is Check.LARGE:
        mtu_bytes = min(each.underlay_mtu_bytes for each in done.hosts.values())
        return (
            f"the MTU and the offloads of all links and routers to {where}: the underlay has to carry "
            f"{mtu_bytes} bytes, or else lower the hosts' MTU"
        )
    ports = sorted({each.port(tunnel) for each in records})
    passage = f"UDP port {', '.join(map(str, ports))} ({tunnel})" if all(ports) else "IP protocol 47 (gre)"
    if done.transport is TransportChoice.DIRECT:
        passage += " and the hosts' direct_ranges"
    if any(each.encryption for each in records):
        passage = "WireGuard's UDP port (option mesh_port) and the mesh's devices ('plait cluster firewall')"
    return f"the underlay's links and routes to {where}, and firewalls for {passage} in both directions"
