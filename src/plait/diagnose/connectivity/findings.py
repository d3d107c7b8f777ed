"""Failed checks of a connectivity test, grouped by their likely cause, with the places to look at. Pure."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from plait.diagnose.connectivity.conduct import ConnectivityRun
from plait.intent.errors import some
from plait.model.entities import TransportChoice
from plait.model.health.connectivity import Check, Outcome, Result
from plait.model.messages import first_of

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
    Check.NAMES: "the process 'plait.features.dns', and 'names' and 'host services' in 'plait status'",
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


def findings(run: ConnectivityRun) -> list[Finding]:
    """Return a finding for each host that did not finish, and for each kind of failure of a check."""
    unfinished = [
        Finding((host,), f"{host} did not finish: {reason}", f"'plait status', and the log of {host}'s agent")
        for host, reason in sorted(run.lost.items())
    ]
    grouped: dict[tuple[Check, str], list[_Failure]] = defaultdict(list)
    for failure in _root_failures(run):
        grouped[failure.result.check, failure.result.detail].append(failure)
    order = list(Check)
    return unfinished + [
        _summarize_failures(run, grouped[key]) for key in sorted(grouped, key=lambda key: order.index(key[0]))
    ]


def _root_failures(run: ConnectivityRun) -> Iterator[_Failure]:
    """Yield the failures, but not those between two hosts that do not reach each other at all."""
    failures = [
        _Failure(host, result)
        for host, results in sorted(run.results.items())
        for result in results
        if result.outcome is Outcome.FAILED
    ]
    cut = {failure.hosts for failure in failures if failure.result.check is Check.NETWORK}
    without_egress = {
        (failure.source, failure.result.version) for failure in failures if failure.result.check is Check.OUT
    }
    for failure in failures:
        check, receiver = failure.result.check, (failure.result.to, failure.result.version)
        if not (
            (check is Check.ROUTER and failure.hosts in cut)
            or (check is Check.IN and receiver in without_egress)
        ):
            yield failure


def _summarize_failures(run: ConnectivityRun, failures: Sequence[_Failure]) -> Finding:
    check, detail = failures[0].result.check, failures[0].result.detail
    hosts, location = _locate_failures(run, failures)
    families = " and ".join(
        f"IPv{version}" for version in sorted({failure.result.version for failure in failures})
    )
    problem = f"{_SUBJECTS[check]} {location} in {families}: {detail}"
    if sizes := [
        failure.result.passing_bytes for failure in failures if failure.result.passing_bytes is not None
    ]:
        problem += f", those of {min(sizes)} do"
    return Finding(hosts, problem, _ADVICE.get(check) or _underlay_advice(run, check, hosts))


def _locate_failures(run: ConnectivityRun, failures: Sequence[_Failure]) -> tuple[tuple[str, ...], str]:
    """Return the hosts to suspect, and words for the place of the failures."""
    hosts = sorted({host for failure in failures for host in failure.hosts})
    if all(len(failure.hosts) == 1 for failure in failures):
        return tuple(hosts), f"on {hosts[0] if len(hosts) == 1 else some('host', hosts)}"
    pairs = sorted({(failure.source, failure.result.to) for failure in failures})
    common = frozenset.intersection(*(failure.hosts for failure in failures))
    if len(common) == 1 and len(hosts) == len(run.results):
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


def _underlay_advice(run: ConnectivityRun, check: Check, hosts: Sequence[str]) -> str:
    records, tunnel = [run.hosts[host] for host in hosts], run.transport.tunnel
    where = ", ".join(first_of([f"{host.name} ({host.vtep})" for host in records], _PAIRS_SHOWN + 1))
    if check is Check.LARGE:
        mtu_bytes = min(host.underlay_mtu_bytes for host in run.hosts.values())
        return (
            f"the MTU and the offloads of all links and routers to {where}: the underlay has to carry "
            f"{mtu_bytes} bytes, or else lower the hosts' MTU"
        )
    ports = sorted({host.port(tunnel) for host in records})
    passage = f"UDP port {', '.join(map(str, ports))} ({tunnel})" if all(ports) else "IP protocol 47 (gre)"
    if run.transport is TransportChoice.DIRECT:
        passage += " and the hosts' direct_ranges"
    if any(host.encryption for host in records):
        passage = "WireGuard's UDP port (option mesh_port) and the mesh's devices ('plait cluster firewall')"
    return f"the underlay's links and routes to {where}, and firewalls for {passage} in both directions"
