"""Random worlds beside uplinks and provider networks: `plait why` agrees with packets.

the lab's gateway -- the external network, with endpoint p0 -- a router outside -- VLANs with p1 and p2
"""

from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

import pytest
from tests.lab.outside.north_south import forget_sizes
from tests.lab.outside.ways import lead_out
from tests.lab.random_worlds import ROUTED_V6, SEEDS, Machine, Stage, judge, stage
from tests.support.outside import add_on_link, forget_neighbours, outside_machine, outside_router

from plait.intent import Intent
from plait.lab import netns
from plait.lab.host import PHYSICAL
from plait.lab.lab import Lab
from plait.lab.outside import BRIDGE, GATEWAY_V4, GATEWAY_V6
from plait.model.entities import Network

pytestmark = pytest.mark.slow

VLANS = {161: ("10.161.0.", "2001:db8:161::"), 162: ("10.162.0.", "2001:db8:162::")}
ROUTER = "203.0.113.2", "2001:db8:ffff::2"
PRINTER = "10.161.0.200", "2001:db8:161::200"


def with_lengths(v4: str, v6: str) -> tuple[str, str]:
    return f"{v4}/24", f"{v6}/64"


async def create_vlan(vlan: int, intent: Intent) -> Network:
    made = await intent.networks.create(f"world-{vlan}", physical=PHYSICAL, vlan=vlan)
    v4, v6 = VLANS[vlan]
    for prefix in with_lengths(f"{v4}0", v6):
        await intent.subnets.create(made.id, prefix)
    return made


def route_by(namespace: str, *gateways: str) -> None:
    netns.ip_batch([f"route add default via {each}" for each in gateways], namespace=namespace)


@pytest.fixture(scope="module")
def staged(lab: Lab, internet: Network) -> Iterator[Stage]:
    outside = lab.outside
    with ExitStack() as stack:
        networks = [internet, *(lab.frontend.run(partial(create_vlan, each)) for each in VLANS)]
        for each in networks[1:]:
            stack.callback(
                lab.frontend.run, lambda intent, id=each.id: intent.networks.delete(id, cascade=True)
            )
        beside = []
        for number, (network, host) in enumerate(zip(networks, ("h1", "h1", "h2"), strict=True)):
            beside.append(lab.endpoint(f"p{number}", network=network.id, host=host))
            stack.callback(beside[-1].delete)
            lead_out(beside[-1])
        places = {vlan: with_lengths(f"{v4}1", f"{v6}1") for vlan, (v4, v6) in VLANS.items()}
        router = stack.enter_context(
            outside_router(outside, "joining", {None: with_lengths(*ROUTER), **places})
        )
        route_by(router, GATEWAY_V4, GATEWAY_V6)
        for v4, v6 in VLANS.values():
            for prefix, hop in zip(with_lengths(f"{v4}0", v6), ROUTER, strict=True):
                outside.run("ip", "route", "add", prefix, "via", hop)
                stack.callback(outside.run, "ip", "route", "del", prefix)
        printer = stack.enter_context(outside_machine(outside, "unknown", *with_lengths(*PRINTER), vlan=161))
        route_by(printer, *(f"{each}1" for each in VLANS[161]))
        others = [Machine("printer", printer, PRINTER, is_port=False)]
        yield stack.enter_context(stage(lab, internet, outside.far, beside=beside, others=others))


@pytest.mark.parametrize("seed", SEEDS)
def test_why_agrees_with_packets_by_uplinks(staged: Stage, seed: int) -> None:
    outside, has_routes_back = staged.lab.outside, seed % 3 != 2
    # Addresses outside get other MACs in each world.
    for each in staged.machines:
        netns.ip_batch(["neigh flush all"], namespace=each.namespace)
    forget_neighbours(outside)
    # The gateway's redirects are in the same cache.
    forget_sizes(staged.ends["p0"].namespace)
    with ExitStack() as stack:
        for prefix in ROUTED_V6 if has_routes_back else ():
            add_on_link(outside, prefix)
            stack.callback(outside.run, "ip", "route", "del", prefix, "dev", BRIDGE)
        judge(staged, seed, has_routes_back=has_routes_back)
