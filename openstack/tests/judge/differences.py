"""The differences from ML2/OVN that stand in the documentation's table, by the text of its first column.

Each is as narrow as its reason, so that it hides no other fault.
"""

from collections.abc import Callable
from dataclasses import replace
from itertools import pairwise
from typing import NamedTuple

from tests.cloud.cloud import COMPUTE
from tests.judge.layout import VLANS, WIRE, Layout, Probe, address, prefix, version_of
from tests.judge.paths import (
    OUTSIDE,
    has_snat,
    holder,
    is_in,
    networks_of,
    next_hop,
    passes_outside,
    router_of,
    way,
)
from tests.judge.probes import PORTS, Outcome
from tests.judge.random_cloud import (
    FLOATING,
    FORWARDED_PORTS,
    GATEWAY,
    INSIDE,
    LINK,
    PHYSICAL_ROUTER,
    PODS,
    ROUTERS,
    STATELESS,
    VERSIONS,
)
from tests.judge.rules import permits

_ROUTERS = {
    *(address(number, host, each) for number in INSIDE for host in (GATEWAY, LINK) for each in VERSIONS),
    *(address(0, host, each) for host in ROUTERS.values() for each in VERSIONS),
}


class Case(NamedTuple):
    """A probe whose outcomes differ."""

    layout: Layout
    probe: Probe
    ovn: Outcome
    plait: Outcome

    @property
    def plait_passes_more(self) -> bool:
        return self.plait[:2] > self.ovn[:2]

    @property
    def ends(self) -> tuple[tuple[str, str], tuple[str, str]]:
        """The machine and the address at each end; no machine for a router's address."""
        probe = self.probe
        receiver = self.plait.receiver or self.ovn.receiver or holder(self.layout, probe.destination)
        return (probe.sender, probe.source), (receiver, probe.destination)

    @property
    def ways(self) -> tuple[list[str], list[str]]:
        """The way of the probe, and that of its answer if a machine gives it."""
        (sender, source), (receiver, to) = self.ends
        return way(self.layout, sender, to), way(self.layout, receiver, source) if receiver else []

    @property
    def inside_port(self) -> int:
        return dict(zip(FORWARDED_PORTS, PORTS, strict=True)).get(self.probe.port, self.probe.port)

    @property
    def is_permitted(self) -> bool:
        """Whether the rules at both ends permit what Plait delivered. A ping shows no translated source."""
        probe, (_, (receiver, _)) = self.probe, self.ends
        sent = permits(self.layout, probe.sender, "egress", probe.destination, probe.protocol, probe.port)
        source = self.plait.source or probe.source
        return sent and permits(self.layout, receiver, "ingress", source, probe.protocol, self.inside_port)

    @property
    def depends_on_remote_group(self) -> bool:
        """Whether the probe or its answer is forbidden without the rules that name a group."""
        (sender, source), (receiver, to) = self.ends
        things = self.layout.things.items()
        kept = {name: each for name, each in things if "remote_group_id" not in self.layout.body(name)}
        others = replace(self.layout, things=kept)
        answer = [(receiver, "egress", source), (sender, "ingress", to)]
        # A stateless group judges the answer, too. Its port is not known.
        return not self._replace(layout=others).is_permitted or any(
            f"@{STATELESS}" in others.body(machine).get("security_groups", ())
            and not permits(others, machine, direction, remote, self.probe.protocol, 0)
            for machine, direction, remote in answer
        )


def _routed_beside_snat(case: Case) -> bool:
    """The packet or its answer takes a route of the external gateway to a router with SNAT."""
    layout, ((sender, source), (receiver, destination)) = case.layout, case.ends
    translating = {address(0, host, 4) for router, host in ROUTERS.items() if has_snat(layout, router)}

    def is_dropped(machine: str, to: str) -> bool:
        is_routed = any(is_in(to, routed) and hop in translating for routed, hop in layout.routed.items())
        return is_routed and passes_outside(layout, machine, to)

    if is_dropped(sender, destination):
        return case.plait == Outcome()
    is_own = case.ovn.source in ("", source)
    return is_own and is_dropped(receiver, source) and case.ovn.is_answered and not case.plait.is_answered


def _fixed_beside_floating(case: Case) -> bool:
    (sender, _), (_, to) = case.ends
    ports = (case.layout.body(f"{each}.port_id").get("port_id") for each in FLOATING)
    has_floating = any(
        case.layout.body(each[1:])["fixed_ips"][0]["ip_address"] == to for each in ports if each
    )
    is_routed = passes_outside(case.layout, sender, to)
    return (
        has_floating
        and is_routed
        and case.plait.is_answered
        and not case.ovn.is_answered
        and case.is_permitted
    )


def _vlan_beside_forwarding(case: Case) -> bool:
    """OVN passes the same packets as soon as the port forwardings are deleted."""
    forwardings = (case.layout.things.get(f"f3-{each}") for each in FORWARDED_PORTS)
    routers = {name.partition(".")[0] for each in forwardings if each for name in each.needs}
    vlans = {f"n{each}" for router in routers for each in networks_of(case.layout, router) if each in VLANS}
    is_in_vlan = any(len(each) > 1 and "n0" not in each and not vlans.isdisjoint(each) for each in case.ways)
    return is_in_vlan and case.plait_passes_more and case.is_permitted


def _ping_of_second_router(case: Case) -> bool:
    """Plait answers for the routers that the first one has routes through, on the way of the request."""
    layout, probe = case.layout, case.probe
    first, second = router_of(layout, probe.sender), _router_at(layout, probe.destination)
    if first is None or second in (first, None):
        return False
    if case.plait.is_answered:
        is_external = is_in(probe.destination, prefix(0, version_of(probe.source)))
        return is_external or next_hop(layout, second, probe.source)[0] in (0, None)
    is_neighbour = next_hop(layout, first, probe.destination)[0] in INSIDE
    return is_neighbour and f"{first}.routes" not in layout.things


def _router_at(layout: Layout, own: str) -> str | None:
    ports = (layout.body(name) for name in layout.things if name.endswith("-port"))
    owners = {each["ip_address"]: port["description"] for port in ports for each in port["fixed_ips"]}
    owners |= {address(0, host, version_of(own)): router for router, host in ROUTERS.items()}
    return owners.get(own)


def _inside_source_from_outside(case: Case) -> bool:
    """The probe or its answer enters a router that has a route for its source to the inside."""
    (_, source), (_, to) = case.ends
    return case.plait < case.ovn and any(
        one == "n0" and next_hop(case.layout, router, own)[0] in INSIDE
        for passed, own in zip(case.ways, (source, to), strict=True)
        for one, router in pairwise(passed)
    )


def _one_way_gateway(case: Case) -> bool:
    """The probe passes both routers, of which only one has its route between the subnet and the gateway."""
    source, passed = case.probe.source, case.ways[0]
    if len(passed) != 5 or case.plait != Outcome():
        return False
    return "n0" in (passed[0], passed[4]) and next_hop(case.layout, passed[3], source)[1] != passed[1]


def _destination_without_pair(case: Case) -> bool:
    _, (receiver, to) = case.ends
    port = case.layout.body(receiver)
    allowed = [
        each["ip_address"] for key in ("fixed_ips", "allowed_address_pairs") for each in port.get(key, ())
    ]
    is_foreign = is_in(to, PODS[version_of(to)][0]) and not any(is_in(to, each) for each in allowed)
    is_delivered = case.plait[:2] == (False, receiver) and case.ovn == Outcome()
    return is_foreign and port.get("port_security_enabled", False) and is_delivered and case.is_permitted


def _machine_without_port(case: Case) -> bool:
    wire = {address(4, PHYSICAL_ROUTER, each) for each in VERSIONS}
    other = case.probe.destination if case.probe.sender == WIRE else case.probe.source
    is_routed = other in _ROUTERS or not is_in(other, prefix(4, version_of(other)))
    is_concerned = not wire.isdisjoint((case.probe.source, case.probe.destination))
    return is_concerned and is_routed and "i4" in case.layout.things and not case.plait.is_answered


def _vlan_without_uplink(case: Case) -> bool:
    """The probe or its answer begins on the host without an uplink, which has to route it into a VLAN."""
    vlans = {f"n{each}" for each in VLANS}
    return case.plait < case.ovn and any(
        case.layout.body(machine).get("binding:host_id") == COMPUTE
        and passed[-1] in vlans
        and "n0" not in passed
        for (machine, _), passed in zip(case.ends, case.ways, strict=True)
    )


def _ping_of_router(case: Case) -> bool:
    is_filtered = case.layout.body(case.probe.sender).get("port_security_enabled", False)
    return case.probe.destination in _ROUTERS and is_filtered and case.plait.is_answered


def _pair_in_remote_group(case: Case) -> bool:
    has_pair = any(
        own in case.layout.guests[name].virtual for name, own in case.ends if name in case.layout.guests
    )
    return has_pair and case.depends_on_remote_group and case.plait_passes_more and case.is_permitted


def _group_across_gateway(case: Case) -> bool:
    (sender, source), (receiver, to) = case.ends
    is_across = passes_outside(case.layout, sender, to) or passes_outside(case.layout, receiver, source)
    return is_across and case.depends_on_remote_group and not case.plait.is_answered


def _floating_from_inside(case: Case) -> bool:
    """OVN loses most of these in a lab: they need more recirculations than the userspace datapath allows."""
    is_inside = case.probe.sender not in (*OUTSIDE, WIRE) and case.probe.destination in FLOATING.values()
    if is_inside and case.plait == Outcome() and case.ovn.source == case.probe.source:
        _, (receiver, _) = case.ends
        external = address(0, ROUTERS["r1"], 4)
        return not permits(case.layout, receiver, "ingress", external, case.probe.protocol, case.inside_port)
    is_same = case.plait[:2] == case.ovn[:2]
    return is_inside and (is_same or case.plait_passes_more) and case.is_permitted


DIFFERENCES: dict[str, Callable[[Case], bool]] = {
    "IPv4 routed to a router with SNAT": _routed_beside_snat,
    "A machine without a port in a router's VLAN": _machine_without_port,
    "A router's VLAN from a host without an uplink": _vlan_without_uplink,
    "Pings of a router": _ping_of_router,
    "Pings of a second router": _ping_of_second_router,
    "An inside source that comes from outside": _inside_source_from_outside,
    "A second router's subnet with a route in one direction": _one_way_gateway,
    "A destination that port security does not allow": _destination_without_pair,
    "VLANs of a router with port forwarding": _vlan_beside_forwarding,
    "Address pairs in remote groups": _pair_in_remote_group,
    "Remote groups across an external gateway": _group_across_gateway,
    "A fixed IP beside a floating IP": _fixed_beside_floating,
    "A floating IP from inside": _floating_from_inside,
}


def explanation(layout: Layout, probe: Probe, ovn: Outcome, plait: Outcome) -> str | None:
    """Return the documented difference that two outcomes are a case of."""
    case = Case(layout, probe, ovn, plait)
    return next((name for name, applies in DIFFERENCES.items() if applies(case)), None)
