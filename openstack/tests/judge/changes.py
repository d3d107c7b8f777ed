"""The changes of the paired cloud, in their order. Each builds on those before it."""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from tests.judge.connections import Wanted
from tests.judge.layout import FAR, Layout, Request, Thing, address, prefix
from tests.judge.paired_cloud import (
    BALANCING,
    FORWARDING,
    MEMBERS,
    OTHER_SNAT,
    SNAT,
    add_rule,
    associate,
    floating,
    forward,
    own,
    paired_cloud,
)
from tests.judge.probes import PORTS
from tests.judge.random_cloud import GATEWAY, add_network, fixed_ips, place

ASSOCIATED = (SNAT[0], SNAT[2], *OTHER_SNAT)
"""The machines that get a floating IP. That of the second moves to the one that is left."""


class Change(NamedTuple):
    """`edit` changes the layout. `removes_host` is the rank, at r1, of a gateway host that the routers lose,
    and with `adds_host` they get it back.

    `closes` selects the connections that must end. `differs` selects those that only OVN may keep, by the
    row of the documentation's table that is named `difference`.
    """

    edit: Callable[[Layout], object] = lambda _: None
    removes_host: int | None = None
    adds_host: bool = False
    closes: Callable[[Wanted], bool] = lambda _: False
    differs: Callable[[Wanted], bool] = lambda _: False
    difference: str = ""


def _without(*names: str) -> Callable[[Layout], object]:
    return lambda layout: [layout.things.pop(name) for name in names]


def _of_floating_ip(*machines: str) -> Callable[[Wanted], bool]:
    """Select the connections that pass the floating IPs of machines, in either direction."""
    publics, inside = set(map(floating, machines)), set(map(own, MEMBERS))
    return lambda each: (
        each.probe.destination in publics
        or (each.probe.sender in machines and each.probe.destination not in inside)
    )


def _is_idle_from_inside(wanted: Wanted) -> bool:
    return (
        wanted.is_idle and wanted.probe.sender != FAR and wanted.probe.destination in (FORWARDING, BALANCING)
    )


def _add_route(layout: Layout) -> None:
    routes = [{"destination": prefix(9, 4), "nexthop": own(MEMBERS[0])}]
    layout.set("router", "r1", "routes", routes, unset=[], needs=("i1",))


def _add_interface(layout: Layout) -> None:
    add_network(layout, 2)
    layout.attach("r1", "i2", fixed_ips=fixed_ips(2, GATEWAY), **place(2, GATEWAY))


def _add_qos(layout: Layout) -> None:
    policies, rules = "/qos/policies", "/qos/policies/@limit/bandwidth_limit_rules"
    create = Request("POST", policies, {"policy": {"name": "limit"}})
    layout.things["limit"] = Thing(create, Request("DELETE", f"{policies}/@limit"))
    for direction in ("ingress", "egress"):
        rule = {"bandwidth_limit_rule": {"max_kbps": 10_000, "max_burst_kbps": 8000, "direction": direction}}
        requests = Request("POST", rules, rule), Request("DELETE", f"{rules}/@limit-{direction}")
        layout.things[f"limit-{direction}"] = Thing(*requests, needs=("limit",))
    for kind, name in _LIMITED:
        layout.set(kind, name, "qos_policy_id", "@limit", unset=None, needs=("limit",))


def _add_address_pair(layout: Layout) -> None:
    for name in (SNAT[2], "m16"):
        layout.set("port", name, "allowed_address_pairs", [{"ip_address": address(1, 60, 4)}], unset=[])


def _add_group(layout: Layout) -> None:
    layout.add("security_group", "g2", name="g2", stateful=True)
    for name in (SNAT[2], "m16", MEMBERS[2]):
        layout.set("port", name, "security_groups", ["@g1", "@g2"], unset=["@g1"], needs=("g2",))


_LIMITED = (("port", "m13"), ("port", "m14"), ("floatingip", "of-m15"), ("floatingip", "of-m16"))

CHANGES = {
    "floating IPs are associated": Change(
        lambda layout: [associate(layout, name) for name in ASSOCIATED],
        differs=lambda each: each.probe.sender in OTHER_SNAT and each.probe.protocol == "udp",
        difference="UDP of a port without stateful security groups, when it gets a floating IP",
    ),
    "a floating IP moves": Change(
        partial(associate, machine=SNAT[2], to=SNAT[1]),
        closes=_of_floating_ip(SNAT[2]),
        difference="Connections of a floating IP that is moved or removed",
    ),
    "floating IPs are removed": Change(
        _without(*(f"of-{name}.port_id" for name in ASSOCIATED)),
        closes=lambda each: (
            _of_floating_ip(SNAT[0], SNAT[1], *OTHER_SNAT)(each)
            or each.probe.destination == floating(SNAT[2])
        ),
    ),
    "a port forwarding is added": Change(lambda layout: forward(layout, 8010, MEMBERS[2], PORTS[1])),
    "a port forwarding is removed": Change(
        _without("forwarding-8010", "forwarding-8002"),
        closes=lambda each: (each.probe.destination, each.probe.port) == (FORWARDING, 8002),
    ),
    "a route is added": Change(_add_route),
    "a route is removed": Change(_without("r1.routes")),
    "an interface is added": Change(_add_interface),
    "an interface is removed": Change(_without("i2", "i2-port")),
    "QoS policies are added": Change(_add_qos),
    "QoS policies are removed": Change(_without(*(f"{name}.qos_policy_id" for _, name in _LIMITED))),
    "an address pair is added": Change(_add_address_pair),
    "a security group is added": Change(_add_group),
    "a rule is added": Change(partial(add_rule, name="more", direction="ingress", protocol="112")),
    "the standby gateway host is removed": Change(removes_host=1),
    "it is a standby again": Change(adds_host=True),
    "the active gateway host is removed": Change(
        removes_host=0,
        differs=_is_idle_from_inside,
        difference="An idle connection from inside to a shared floating IP, when its gateway host goes",
    ),
    "it is a gateway host again": Change(adds_host=True),
    "a rule is removed": Change(
        _without("rule-udp"), closes=lambda each: each.probe.protocol == "udp" and each.receiver[1] in "01"
    ),
}


def layouts_around(name: str) -> tuple[Layout, Layout]:
    """Return the layouts before and after a change."""
    before, after = paired_cloud(), paired_cloud()
    for earlier in list(CHANGES)[: list(CHANGES).index(name)]:
        CHANGES[earlier].edit(before)
        CHANGES[earlier].edit(after)
    CHANGES[name].edit(after)
    return before, after
