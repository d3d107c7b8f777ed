"""An agent answers for no address that its host or a neighbour on the physical network has."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

import pytest
from tests.lab.doctor.conftest import doctor
from tests.lab.outside.ways import Inside, exit_of, wait_leads_out
from tests.support.flowwatch import FlowWatch
from tests.support.outside import forget_neighbours, outside_machine
from tests.support.traffic.wire import Wire

from plait.agent.api.calls import CallFailed
from plait.intent import Intent
from plait.lab import netns
from plait.lab.host import OUTSIDE_BRIDGE, OUTSIDE_LINK, PHYSICAL, LabHost, plait_command
from plait.lab.lab import Lab
from plait.lab.outside import BRIDGE, SUBNET_V4, SUBNET_V6
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until
from plait.model.entities import Network
from plait.model.routing.external import V6Egress
from plait.wire.errors import MalformedMessage
from plait.wire.resolution import decode_sender

pytestmark = pytest.mark.slow

V4, V6 = "203.0.113.5", "2001:db8:ffff::5"
NEXT_V4, NEXT_V6 = "203.0.113.6", "2001:db8:ffff::6"
SPARE_V4, SPARE_V6 = "203.0.113.7", "2001:db8:ffff::7"


@pytest.fixture
def office(lab: Lab) -> Iterator[Network]:
    """An external network whose pools have one address each."""

    async def make(intent: Intent) -> Network:
        made = await intent.networks.create("office", physical=PHYSICAL)
        await intent.subnets.create(made.id, SUBNET_V4, name="office4", pool=(V4, V4))
        await intent.subnets.create(made.id, SUBNET_V6, name="office6", pool=(V6, V6))
        return made

    made = lab.frontend.run(make)
    yield made
    lab.frontend.run(lambda intent: intent.networks.delete(made.id, cascade=True))
    wait_until(lambda: problems(lab) == "ok" and not lab.differences(), "nothing is left of conflicts")
    forget_neighbours(lab.outside)


@pytest.fixture
def behind(lab: Lab, office: Network) -> Iterator[Inside]:
    made = Inside(lab, office, v6=V6Egress.NAT66)
    yield made
    for each in lab.frontend.run(lambda intent: intent.floating.list()):
        lab.frontend.run(lambda intent, id=each.id: intent.floating.delete(id))
    made.remove()


@contextmanager
def host_with(lab: Lab, *addresses: str) -> Iterator[str]:
    """Give h1 addresses on the bridge of its uplink; yields their MAC."""
    run = lab.host("h1").run
    netns.configure(lab.host("h1").namespace, {f"ipv6/conf/{OUTSIDE_BRIDGE}/disable_ipv6": 0})
    run("ip", "link", "set", OUTSIDE_BRIDGE, "up")
    try:
        for each in addresses:
            run("ip", "address", "add", each, "dev", OUTSIDE_BRIDGE, *["nodad"][: ":" in each])
        yield run("cat", f"/sys/class/net/{OUTSIDE_BRIDGE}/address").strip()
    finally:
        run("ip", "address", "flush", "dev", OUTSIDE_BRIDGE)
        run("ip", "link", "set", OUTSIDE_BRIDGE, "down")


def problems(lab: Lab, host: str = "h1") -> str:
    return str(lab.host(host).ask("status")["components"].get("addresses outside", ""))


def troubled(host: LabHost) -> set[str]:
    """Return the components that are not well; a starting agent has none yet."""
    try:
        return {name for name, state in host.ask("status")["components"].items() if state != "ok"}
    except CallFailed:
        return set()


def wait_named(lab: Lab, *addresses: str, host: str = "h1") -> None:
    wait_until(lambda: all(f"address {each} " in problems(lab, host) for each in addresses), "it is named")


def claimants(lab: Lab, wire: Wire, *addresses: str) -> set[str]:
    """Return the MACs that have claimed the addresses since the wire was opened, or do when asked now."""
    forget_neighbours(lab.outside)
    for address in addresses:
        assert lab.outside.ping(address).lost == 0
    marker = b"the end of the test"
    with Wire(lab.host("h2").namespace, OUTSIDE_LINK) as sender:
        sender.send(b"\xff" * 6 + b"\x02" + bytes(5) + b"\x88\xb5" + marker)
    macs = set()
    for frame in wire.until(lambda frame: marker in frame):
        try:
            claim = decode_sender(frame)
        except MalformedMessage:
            continue
        if claim.address in addresses:
            macs.add(claim.mac)
    return macs


def test_a_host_keeps_its_own_address_when_the_pool_has_it(lab: Lab, office: Network, behind: Inside) -> None:
    h1 = lab.host("h1")
    with host_with(lab, f"{V4}/24", f"{V6}/64") as mac, Wire(lab.outside.namespace, BRIDGE) as wire:
        end = behind.endpoint("h1")
        wait_named(lab, V4, V6)
        assert end.ping("198.51.100.10", count=1, wait_s=0.2).lost == 1
        assert claimants(lab, wire, V4, V6) == {mac}
        command = [
            "ip",
            "netns",
            "exec",
            h1.namespace,
            "env",
            *map("=".join, h1.env.items()),
            plait_command(),
        ]
        status = subprocess.run([*command, "status"], capture_output=True, text=True, check=False).stdout
        assert f"address {V4} of network 'office' is not used" in status
        (found,) = (
            each for each in doctor(lab)["findings"] if V4 in each["problem"] and mac in each["problem"]
        )
        assert "plait subnet set" in found["remedy"]

        watch = FlowWatch.start(h1)
        h1.kill_agent()
        h1.start_agent()
        wait_until(lambda: troubled(h1) == {"addresses outside"}, "all but the conflict is well again")
        wait_named(lab, V4, V6)
        assert watch.stop() == []
        assert claimants(lab, wire, V4, V6) == {mac}

        lab.frontend.run(lambda intent: intent.subnets.set("office4", pool=(V4, NEXT_V4)))
        lab.frontend.run(lambda intent: intent.subnets.set("office6", pool=(V6, NEXT_V6)))
        wait_leads_out(end)
        exit = exit_of(lab, "h1", office)
        assert exit is not None
        assert (exit.address(4), exit.address(6)) == (NEXT_V4, NEXT_V6)
        wait_until(lambda: problems(lab) == "ok", "the conflict is over")


@pytest.mark.parametrize("kind", ["floating", "router", "port"])
def test_a_neighbour_keeps_its_address_until_it_leaves(
    lab: Lab, office: Network, behind: Inside, kind: str
) -> None:
    taken, end = (SPARE_V4, SPARE_V6), behind.endpoint("h1")

    async def take(intent: Intent) -> None:
        if kind == "router":
            await intent.gateways.unset(behind.router.id)
            await intent.gateways.set(
                behind.router.id, office.id, v6=V6Egress.NAT66, hosts=("h1", "h2"), addresses=taken
            )
        for address in taken if kind == "floating" else ():
            await intent.floating.create(office.id, address=address, port=end.name)

    with outside_machine(lab.outside, "printer", f"{SPARE_V4}/24", f"{SPARE_V6}/64"):
        wait_until(lambda: lab.outside.ping(SPARE_V6, count=1).lost == 0, "the neighbour is there")
        with Wire(lab.outside.namespace, BRIDGE) as wire:
            lab.frontend.run(take)
            own = (
                lab.endpoint("lan", network=office.id, host="h1", addresses=taken) if kind == "port" else None
            )
            wait_named(lab, *taken)
            if own is not None:
                Pinger(own.namespace, ["203.0.113.1"], interval_s=0.02).run(count=1, wait_s=0.1)
            if kind == "router":
                wait_named(lab, *taken, host="h2")
            (mac,) = claimants(lab, wire, *taken)
        assert mac in problems(lab)
    wait_until(lambda: problems(lab) == "ok", "the addresses are free")
    for address in taken:
        wait_until(partial(is_answered, lab, address), f"{address} is in use")
    if own is not None:
        own.delete()


def test_a_host_takes_another_address_when_a_neighbour_begins_to_use_its_own(
    lab: Lab, office: Network, behind: Inside
) -> None:
    lab.frontend.run(lambda intent: intent.subnets.set("office4", pool=(V4, NEXT_V4)))
    end = behind.endpoint("h1")
    wait_leads_out(end)
    assert is_answered(lab, V4)
    with outside_machine(lab.outside, "printer", f"{V4}/24") as printer:
        Pinger(printer, ["203.0.113.1"], interval_s=0.02).run(count=1, wait_s=0.1)
        wait_until(
            lambda: (exit := exit_of(lab, "h1", office)) and exit.address(4) == NEXT_V4, "h1 gives way"
        )
        wait_leads_out(end)


def is_answered(lab: Lab, address: str) -> bool:
    return lab.outside.ping(address, count=1, wait_s=0.2).lost == 0
