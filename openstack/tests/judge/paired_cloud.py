"""One cloud with every kind of client and of external target, on each host. h3 has no uplink.

Router r1 has network 1, whose machines are filtered, and r2 has network 3, whose machines are not.
"""

from collections.abc import Iterator
from itertools import product

from plait.lab.outside import FAR_V4
from tests.judge.backends import Balancer
from tests.judge.layout import FAR, Layout, Probe, address
from tests.judge.probes import PORTS
from tests.judge.random_cloud import ROUTERS, add_machine, add_network, add_router, host_part

SNAT, FLOATING, MEMBERS = ("m11", "m12", "m13"), ("m14", "m15", "m16"), ("m17", "m18", "m19")
OTHER_SNAT, OTHER_FLOATING = ("m31", "m32", "m33"), ("m34", "m35", "m36")
PROVIDER = ("m01", "m02")
"""The machines of each kind, in the order of their hosts."""
INSIDE = (*SNAT, *FLOATING, *MEMBERS, *OTHER_SNAT, *OTHER_FLOATING)
FORWARDING, BALANCING = address(0, 98, 4), address(0, 99, 4)
"""The floating IPs of the port forwardings and of the load balancer."""
MEMBER_AT = dict(enumerate(MEMBERS, 8001))
"""The member behind each port of these."""


def own(machine: str) -> str:
    return FAR_V4 if machine == FAR else address(int(machine[1]), host_part(machine), 4)


def floating(machine: str) -> str:
    """Return the floating IP that is reserved for a machine."""
    return address(0, 100 + int(machine[1:]), 4)


def paired_cloud() -> Layout:
    layout = Layout()
    for number in (0, 1, 3):
        add_network(layout, number)
    layout.add("security_group", "g1", name="g1", stateful=True)
    add_rule(layout, "egress", direction="egress")
    for protocol in ("tcp", "udp", "icmp"):
        add_rule(layout, protocol, direction="ingress", protocol=protocol)
    add_router(layout, "r1", 1)
    add_router(layout, "r2", 3)
    for kind in (SNAT, FLOATING, MEMBERS, OTHER_SNAT, OTHER_FLOATING, PROVIDER):
        for number, name in enumerate(kind, 1):
            add_machine(layout, name, f"h{number}", None if name[1] == "3" else ["g1"])
    for name in (*FLOATING, *OTHER_FLOATING):
        associate(layout, name)
    reserve(layout, "forwarding", FORWARDING)
    reserve(layout, "balancing", BALANCING)
    for number, member in MEMBER_AT.items():
        forward(layout, number, member)
    return layout


def add_rule(layout: Layout, name: str, **rule: object) -> None:
    layout.add("security_group_rule", f"rule-{name}", needs=("g1",), security_group_id="@g1", **rule)


def reserve(layout: Layout, name: str, public: str) -> None:
    layout.add("floatingip", name, needs=("n0-4",), floating_network_id="@n0", floating_ip_address=public)


def associate(layout: Layout, machine: str, *, to: str = "") -> None:
    """Associate a machine's floating IP with that machine, or with another one."""
    reserve(layout, f"of-{machine}", floating(machine))
    port = to or machine
    layout.set("floatingip", f"of-{machine}", "port_id", f"@{port}", unset=None, needs=_way_to(port))


def forward(layout: Layout, number: int, member: str, port: int = PORTS[0]) -> None:
    layout.add(
        "port_forwarding",
        f"forwarding-{number}",
        under="/floatingips/@forwarding",
        needs=("forwarding", *_way_to(member)),
        protocol="tcp",
        external_port=number,
        internal_port_id=f"@{member}",
        internal_ip_address=own(member),
        internal_port=port,
    )


def _way_to(machine: str) -> tuple[str, ...]:
    return machine, f"i{machine[1]}", f"r{1 if machine[1] == '1' else 2}.external_gateway_info"


def balancer(ids: dict[str, str]) -> Balancer:
    members = {number: (own(member), PORTS[0]) for number, member in MEMBER_AT.items()}
    return Balancer(ids["r1"], ids["n1-4"], address(1, 100, 4), ids["balancing"], members)


def to(sender: str, destination: str, protocol: str = "tcp", port: int = PORTS[0]) -> Probe:
    return Probe(sender, own(sender), destination, protocol, 0 if protocol == "icmp" else port)


def pairs() -> Iterator[tuple[Probe, str]]:
    """Yield a probe from each client to each external target, with the machine that is to receive it."""
    for sender in (FAR, *PROVIDER, *INSIDE):
        for protocol in ("tcp", "udp"):
            others = (each for each in (FAR, *PROVIDER) if each != sender)
            yield from ((to(sender, own(each), protocol), each) for each in others)
            yield from ((to(sender, floating(each), protocol), each) for each in (*FLOATING, *OTHER_FLOATING))
        for public, (number, member) in product((FORWARDING, BALANCING), MEMBER_AT.items()):
            yield to(sender, public, port=number), member
        yield from ((to(sender, address(0, last, 4), "icmp"), "") for last in ROUTERS.values())
