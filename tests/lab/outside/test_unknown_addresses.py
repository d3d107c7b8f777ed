"""Endpoints with addresses that Plait does not know, in tunnels and in a VLAN."""

import json
import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from tests.lab.assignment.clients import udhcpc
from tests.lab.test_address_pairs import (
    V4,
    V6,
    give_up,
    gratuitous_arp,
    take,
    unsolicited_advertisement,
)
from tests.lab.test_trace import plait
from tests.support.traffic import crafted
from tests.support.traffic.wire import Wire

from plait.agent.state_cache_journal import DiskView
from plait.intent import Intent
from plait.intent.ports.port_spec import PortSpec
from plait.lab.endpoint import Endpoint
from plait.lab.host import PHYSICAL
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.entities import AddressPair
from plait.model.entities import Endpoint as Announced
from plait.model.security.policy import Action
from plait.store import keys
from plait.store.reads import read_below

pytestmark = pytest.mark.slow

Make = Callable[..., Endpoint]
OPEN = {"security": False, "has_unknown_addresses": True}
WIDE = {
    "address_pairs": (AddressPair("0.0.0.0/0"), AddressPair("fd00:10::/64")),
    "has_unknown_addresses": True,
}
_numbers = count(1)


@pytest.fixture(params=[{}, {"physical": PHYSICAL, "vlan": 210}], ids=["tunnels", "VLAN"])
def of(lab: Lab, request: pytest.FixtureRequest) -> Iterator[str]:
    """A network without subnets."""
    id = lab.frontend.run(lambda intent: intent.networks.create("switch", **request.param)).id
    yield id
    lab.frontend.run(lambda intent: intent.networks.delete(id, cascade=True))


@pytest.fixture
def make(lab: Lab, of: str) -> Iterator[Make]:
    with ExitStack() as stack:

        def endpoint(host: str, **options: Any) -> Endpoint:
            end = lab.endpoint(f"u{next(_numbers)}", network=of, host=host, **options)
            stack.callback(end.delete)
            return end

        yield endpoint


def test_a_network_is_a_plain_switch_for_ports_that_ask(lab: Lab, make: Make, tmp_path: Path) -> None:
    server, near, far = make("h1", **OPEN), make("h1", **OPEN), make("h2", **OPEN)
    for number, end in enumerate((server, near, far), 1):
        end.exec("sysctl", "-qw", "net.ipv6.conf.eth0.disable_ipv6=0")
        for address in (f"172.20.0.{number}", f"fd20::{number}"):
            take(end, address)
    far.exec("ip", "link", "set", "eth0", "address", "02:20:00:00:00:03")
    for end in (near, far):
        for address in ("172.20.0.1", "fd20::1"):
            wait_until(partial(end.reaches, address), f"{end.name} reaches {address}")
    ends = ("--from-address", "172.20.0.2", "--to-address", "172.20.0.1")
    assert plait(lab, "h1", "why", near.name, server.name, *ends)[0] == 0

    (tmp_path / "leases").touch()
    options = f"interface eth0\nstart 172.20.0.50\nend 172.20.0.50\nlease_file {tmp_path}/leases\n"
    (tmp_path / "udhcpd.conf").write_text(f"{options}pidfile {tmp_path}/pid\noption subnet 255.255.255.0\n")
    command = ("ip", "netns", "exec", server.namespace, "busybox", "udhcpd", "-f", tmp_path / "udhcpd.conf")
    with subprocess.Popen(command) as serving:
        try:
            with udhcpc(far, tmp_path, "-t", "15") as client:
                assert client.until("bound")["ip"] == "172.20.0.50"
                assert far.reaches("172.20.0.1")
        finally:
            serving.kill()


@pytest.mark.parametrize("kind", [WIDE, OPEN], ids=["prefix pair", "no security"])
def test_an_address_is_found_unannounced_and_moves_when_announced(
    lab: Lab, of: str, make: Make, kind: dict[str, Any]
) -> None:
    for prefix in ("10.0.0.0/24", "fd00:10::/64"):
        lab.frontend.run(lambda intent, prefix=prefix: intent.subnets.create(of, prefix))  # type: ignore[misc]
    group = lab.frontend.run(lambda intent: intent.groups.create(f"g{next(_numbers)}", ingress=Action.ALLOW))
    first, second, client = make("h1", **kind), make("h2", **kind), make("h2", groups=(group.id,))
    for address, announce in ((V4, gratuitous_arp), (V6, unsolicited_advertisement)):
        take(first, address)
        wait_until(partial(client.reaches, address), f"the first holder answers at {address}")
        give_up(first, address)
        take(second, address)
        with Wire(second.namespace) as wire:
            wire.send(announce(second))
        wait_until(partial(client.reaches, address), f"the second holder answers at {address}")
    assert plait(lab, "h2", "why", client.name, V4)[0] == 0
    code, traced = plait(lab, "h1", "trace", first.name, V4)
    assert (code, traced["switch_agrees"]) == (0, True)


@pytest.mark.parametrize("kind", [WIDE, OPEN], ids=["prefix pair", "no security"])
def test_a_router_finds_an_unannounced_address_with_its_first_packet(
    lab: Lab, of: str, make: Make, kind: dict[str, Any]
) -> None:
    async def route(intent: Intent) -> tuple[str, str]:
        router = await intent.routers.create(f"r{next(_numbers)}")
        inside = await intent.networks.create(f"n{next(_numbers)}", subnets=("10.5.0.0/24", "fd00:5::/64"))
        outer = [await intent.subnets.create(of, prefix) for prefix in ("10.0.0.0/24", "fd00:10::/64")]
        for subnet in (*outer, *await intent.subnets.list(inside.id)):
            await intent.interfaces.add(router.id, subnet.id)
        return router.id, inside.id

    with ExitStack() as stack:
        router, inside = lab.frontend.run(route)
        stack.callback(lab.frontend.run, lambda intent: intent.networks.delete(inside, cascade=True))
        stack.callback(lab.frontend.run, lambda intent: intent.routers.delete(router, cascade=True))
        firewall, client = make("h1", **kind), lab.endpoint(f"u{next(_numbers)}", network=inside, host="h2")
        stack.callback(client.delete)
        for end, gateways in ((firewall, ("10.0.0.1", "fd00:10::1")), (client, ("10.5.0.1", "fd00:5::1"))):
            for gateway in gateways:
                end.exec("ip", "route", "replace", "default", "via", gateway)
        for own, silent in ((firewall.v4, V4), (firewall.v6, V6)):
            wait_until(partial(client.reaches, own), f"the firewall answers at {own}")
            take(firewall, silent)
            assert client.ping(silent, count=1, wait_s=10).received == 1

        # A next hop, which is added after its route.
        firewall.exec("ip", "address", "add", "198.18.0.1/32", "dev", "lo")
        lab.frontend.run(lambda intent: intent.routes.add(router, "198.18.0.0/24", next_hops=["10.0.0.77"]))
        wait_until(
            lambda: "Host Unreachable" in client.exec("sh", "-c", "ping -c 1 -W 5 198.18.0.1 || true"),
            "the router reports the missing next hop",
            timeout_s=30,
        )
        take(firewall, "10.0.0.77")
        assert client.ping("198.18.0.1", count=1, wait_s=10).received == 1


def test_a_stopped_port_of_another_host_keeps_its_address(lab: Lab, of: str, make: Make) -> None:
    lab.frontend.run(lambda intent: intent.subnets.create(of, "10.0.0.0/24"))
    spec = PortSpec(name=f"stopped{next(_numbers)}", network=of, host="h2", addresses=("10.0.0.60",))
    lab.frontend.run(lambda intent: intent.ports.create(spec))
    neighbour = make("h1", **OPEN)
    for address in ("10.0.0.60", "10.0.0.61"):
        take(neighbour, address)
        with Wire(neighbour.namespace) as wire:
            ends = {"sender": (neighbour.mac, address), "target": ("00:00:00:00:00:00", address)}
            wire.send(crafted.arp(neighbour.mac, crafted.BROADCAST, operation=1, **ends))

    def learned() -> set[str]:
        announced = lab.frontend.run(
            lambda intent: read_below(intent.store, Announced, keys.reach.prefix(of))
        )
        return {address for each in announced for address in each.learned}

    wait_until(lambda: "10.0.0.61" in learned(), "the neighbour has the free address")
    assert "10.0.0.60" not in learned()


def test_a_virtual_ip_that_a_port_reserves_fails_over_after_the_upgrade(
    lab: Lab, of: str, make: Make
) -> None:
    lab.frontend.run(lambda intent: intent.subnets.create(of, "10.0.0.0/24"))
    address, name = "10.0.0.70", f"reserving{next(_numbers)}"

    def holders() -> list[str]:
        announced = lab.frontend.run(
            lambda intent: read_below(intent.store, Announced, keys.reach.prefix(of))
        )
        return [each.host for each in announced if address in each.learned]

    def take_over(host: str) -> None:
        take(holder := make(host, **OPEN), address)
        with Wire(holder.namespace) as wire:
            ends = {"sender": (holder.mac, address), "target": ("00:00:00:00:00:00", address)}
            wire.send(crafted.arp(holder.mac, crafted.BROADCAST, operation=1, **ends))
        wait_until(lambda: holders() == [host], f"{host} has the address")

    def problems() -> str:
        return json.dumps(plait(lab, "h1", "status")[1]["problems"])

    make("h2", **OPEN)
    take_over("h1")
    lab.frontend.run(
        lambda intent: intent.ports.create(PortSpec(name=name, network=of, addresses=(address,)))
    )
    for host in ("h1", "h2"):
        # Version 0.5 leaves no such record.
        lab.host(host).kill_agent(signal.SIGTERM)
        with closing(DiskView(lab.host(host).directory / "state" / "view")) as cache:
            cache.save([(key, None) for key in cache.load() if key == "earlier-addresses/"])
        lab.host(host).start_agent()
        lab.wait_ready(host)
    take_over("h2")
    wait_until(lambda: "virtual-ip-undeclared" in problems() and name in problems(), "a problem")
    lab.frontend.run(lambda intent: intent.ports.delete(name))
    wait_until(lambda: "virtual-ip-undeclared" not in problems(), "the problem ends", timeout_s=60)
