"""A machine on the wire, with a bare-metal port: its host gives it DHCP, a router and a floating IP."""

from collections.abc import Iterator
from functools import partial

import pytest
from tests.lab.outside.test_physical import answers
from tests.lab.outside.ways import lead_out
from tests.support.outside import outside_machine

from plait.intent import Intent, PortSpec
from plait.lab import netns
from plait.lab.host import PHYSICAL
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.switch import run
from plait.lab.waiting import wait_until
from plait.model.entities import Ipv6Mode, Network
from plait.model.networks.host_address import LINK_LOCAL_V4

pytestmark = [pytest.mark.lab, pytest.mark.slow]

VLAN, MAC = 300, "02:00:00:00:0b:01"
V4, V6 = "10.130.0.20", "fd00:130::ff:fe00:b01"


@pytest.fixture
def rack(lab: Lab, internet: Network) -> Iterator[Network]:
    """A VLAN and a network in tunnels, on a router with a gateway."""

    async def make(intent: Intent) -> Network:
        made = await intent.networks.create("rack", physical=PHYSICAL, vlan=VLAN)
        await intent.networks.create("tenant", subnets=("10.131.0.0/24", "fd00:131::/64"))
        await intent.subnets.create(made.id, "10.130.0.0/24", gateway="10.130.0.1")
        await intent.subnets.create(made.id, "fd00:130::/64", gateway="fd00:130::1", ipv6_mode=Ipv6Mode.SLAAC)
        await intent.routers.create("rack")
        for network in ("rack", "tenant"):
            for subnet in await intent.subnets.list(network):
                await intent.interfaces.add("rack", subnet.id)
        await intent.gateways.set("rack", internet.id)
        return made

    async def remove(intent: Intent) -> None:
        for floating in await intent.floating.list():
            await intent.floating.delete(floating.id)
        await intent.routers.delete("rack", cascade=True)
        for network in ("rack", "tenant"):
            await intent.networks.delete(network, cascade=True)

    yield lab.frontend.run(make)
    lab.frontend.run(remove)


def test_a_host_serves_a_machine_on_the_wire_also_after_its_port_moves(
    lab: Lab, internet: Network, rack: Network
) -> None:
    async def create(intent: Intent) -> None:
        closed = await intent.groups.create("closed", isolated=True)
        spec = PortSpec(
            network=rack.id, name="metal", host="h1", mac=MAC, addresses=(V4, V6), is_bare_metal=True,
            groups=(closed.id,),
        )  # fmt: skip
        await intent.ports.wait_up(await intent.ports.create(spec), timeout_s=30)

    async def move(intent: Intent) -> None:
        await intent.ports.wait_up(await intent.ports.set("metal", host="h2"), timeout_s=30)

    lab.frontend.run(create)
    ends = [lab.endpoint(f"{on}-{at}", network=on, host=at) for on in ("rack", "tenant") for at in lab.hosts]
    for end in ends:
        lead_out(end)
    with outside_machine(lab.outside, "metal", vlan=VLAN) as machine:

        def inside(*command: str) -> str:
            return run(("ip", "netns", "exec", machine, *command))

        netns.configure(machine, {"ipv6/conf/all/forwarding": 0})
        netns.ip_batch(["link set eth0 down", f"link set eth0 address {MAC} up"], namespace=machine)
        script = lab.directory / "lease.sh"
        script.write_text('#!/bin/sh\n[ "$1" != bound ] || echo "$ip $router"\n')
        script.chmod(0o700)
        lease = inside("udhcpc", "-i", "eth0", "-s", str(script), "-f", "-q", "-n", "-t", "20", "-T", "1")
        assert f"{V4} 10.130.0.1" in lease
        routes = ["route add default via 10.130.0.1", f"route add {LINK_LOCAL_V4} dev eth0"]
        netns.ip_batch([f"addr add {V4}/24 dev eth0", *routes], namespace=machine)
        wait_until(lambda: V6 in inside("ip", "-6", "addr"), "the router answers its solicitation")
        router = lab.frontend.run(lambda intent: intent.routers.state("rack"))
        floating = None
        for step in (None, move):
            if step is not None:
                lab.frontend.run(step)
                inside("ip", "neigh", "flush", "all")
            for to in (
                "10.130.0.1",
                LINK_LOCAL_V4,
                FAR_V4,
                *(each for end in ends for each in end.addresses),
            ):
                wait_until(partial(answers, machine, to), f"the machine reaches {to}")
            assert all(answers(end.namespace, own) for end in ends for own in (V4, V6))
            floating = floating or lab.frontend.run(
                lambda intent: intent.floating.create(internet.id, port="metal", inside=V4)
            )
            wait_until(partial(answers, lab.outside.far, floating.address), "its floating IP answers")
            learned = {
                each.split()[0]: each.split()[2] for each in lab.outside.run("bridge", "fdb").splitlines()
            }
            assert learned[MAC] == "metal", "no host sends with its MAC"
            assert all(each.mac not in learned for each in router.interfaces), "nor with a MAC that all have"
        assert lab.differences() == {}
    for end in ends:
        end.delete()
    lab.frontend.run(lambda intent: intent.ports.set("metal", groups=()))
    lab.frontend.run(lambda intent: intent.groups.delete("closed"))
