"""The differences from ML2/OVN that stand in the documentation's table, by the text of its first column.

Each is as narrow as its reason, so that it hides no other fault.
"""

from collections.abc import Callable
from typing import NamedTuple

from tests.judge.layout import VLANS, WIRE, Layout, Probe, address, prefix, version_of
from tests.judge.paths import OUTSIDE, has_snat, is_in, passes_outside, router_of
from tests.judge.probes import PORTS, Outcome
from tests.judge.random_cloud import (
    FLOATING,
    FORWARDED_PORTS,
    GATEWAY,
    INSIDE,
    LINK,
    MACHINES,
    PHYSICAL_ROUTER,
    ROUTERS,
    VERSIONS,
)
from tests.judge.rules import permits, rules_of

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
        to, guests = self.probe.destination, self.layout.guests.items()
        owners = (
            name for name, guest in guests if to in (each.partition("/")[0] for each in guest.addresses)
        )
        return (self.probe.sender, self.probe.source), (
            next(owners, self.plait.receiver or self.ovn.receiver),
            to,
        )

    @property
    def is_permitted(self) -> bool:
        """Whether the rules at both ends permit what Plait delivered. A ping shows no translated source."""
        probe, (_, (receiver, _)) = self.probe, self.ends
        inside = dict(zip(FORWARDED_PORTS, PORTS, strict=True)).get(probe.port, probe.port)
        sent = permits(self.layout, probe.sender, "egress", probe.destination, probe.protocol, probe.port)
        source = self.plait.source or probe.source
        return sent and permits(self.layout, receiver, "ingress", source, probe.protocol, inside)

    def admits_group_of(self, machine: str, other: str) -> bool:
        """Whether a rule of a machine names a group of another one."""
        own, others = (self.layout.body(each).get("security_groups", ()) for each in (machine, other))
        rules = rules_of(self.layout)
        return any(
            each.get("security_group_id") in own and each.get("remote_group_id") in others for each in rules
        )

    @property
    def depends_on_remote_group(self) -> bool:
        (one, _), (other, _) = self.ends
        return self.admits_group_of(one, other) or self.admits_group_of(other, one)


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
    layout, machines = case.layout, [name for name, _ in case.ends]
    forwardings = (layout.things.get(f"f3-{each}") for each in FORWARDED_PORTS)
    routers = {name.partition(".")[0] for each in forwardings if each for name in each.needs}
    is_in_vlan = any(MACHINES.get(each) in VLANS and router_of(layout, each) in routers for each in machines)
    networks = {MACHINES.get(each) for each in machines}
    is_routed = len(networks & set(INSIDE)) == 2
    return is_in_vlan and is_routed and case.plait_passes_more and case.is_permitted


def _ping_of_linked_router(case: Case) -> bool:
    """The request passes the external network, and the reply takes the link between the routers."""
    layout, probe = case.layout, case.probe
    others = (host for name, host in ROUTERS.items() if router_of(layout, probe.sender) not in (name, None))
    is_other = any(probe.destination == address(0, each, version_of(probe.source)) for each in others)
    return is_other and "link" in layout.things and case.plait.is_answered


def _machine_without_port(case: Case) -> bool:
    wire = {address(4, PHYSICAL_ROUTER, each) for each in VERSIONS}
    other = case.probe.destination if case.probe.sender == WIRE else case.probe.source
    is_routed = other in _ROUTERS or not is_in(other, prefix(4, version_of(other)))
    is_concerned = not wire.isdisjoint((case.probe.source, case.probe.destination))
    return is_concerned and is_routed and "i4" in case.layout.things and not case.plait.is_answered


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
    is_same = case.plait[:2] == case.ovn[:2]
    return is_inside and (is_same or case.plait_passes_more) and case.is_permitted


DIFFERENCES: dict[str, Callable[[Case], bool]] = {
    "IPv4 routed to a router with SNAT": _routed_beside_snat,
    "A machine without a port in a router's VLAN": _machine_without_port,
    "Pings of a router": _ping_of_router,
    "Pings of a linked router's external address": _ping_of_linked_router,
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
