"""The guard of Docker's gateway bridge, on a host whose links and nft fail at chosen moments."""

import asyncio
import socket

import pytest

from plait.controller.docker import gateway_rules as rules
from plait.controller.docker.gateway_guard import GatewayGuard
from plait.net import bridge_ports, links, nftables
from plait.net.bridge_ports import Addresses, Link
from plait.net.namespaces import NamespaceUnusable


class Kernel:
    """A container with Plait's device and a port, and the device of one that is starting."""

    def __init__(self):
        port = Link("port", 3, namespace=0, has_carrier=True)
        self.links = {"device": Link("device", 1, namespace=0), "starting": Link("starting", 2), "port": port}
        self.transactions, self.has_nft, self.skips_port = [], True, False

    def change(self, name, **fields):
        if name not in self.links:
            raise links.LinkUnusable("no such device")
        self.links[name] = self.links[name]._replace(**fields)

    def ports_of(self, bridge):
        is_skipped, self.skips_port = self.skips_port, False
        return [] if is_skipped else [self.links["port"]]

    def nft(self, *command, lines="", may_fail=False):
        if not self.has_nft:
            raise NamespaceUnusable("no nft")
        self.transactions.append(lines)


@pytest.fixture
def kernel(monkeypatch):
    kernel = Kernel()
    for module, name, fake in (
        (bridge_ports, "find", kernel.links.get),
        (bridge_ports, "all_links", kernel.links.values),
        (bridge_ports, "ports_of", kernel.ports_of),
        (bridge_ports, "addresses_behind", lambda port: Addresses("02:00:00:00:00:01", "172.18.0.2")),
        (bridge_ports, "set_group", lambda name, group: kernel.change(name, group=group)),
        (links, "exists", kernel.links.__contains__),
        (links, "set_alias", lambda name, alias: kernel.change(name, alias=alias)),
        (links, "set_state", lambda name, is_up: kernel.change(name, has_carrier=is_up)),
        (nftables, "run", kernel.nft),
    ):
        monkeypatch.setattr(module, name, fake)
    return kernel


def test_all_tables_are_written_once_and_together(kernel):
    guard = GatewayGuard()
    guard.guard("device", (4789,))
    guard.reconcile()
    (transaction,) = kernel.transactions
    assert all(f"flush table {name}" in transaction for name in rules.TABLES)
    guard.guard("device", (7777,))
    assert "dport 7777" in kernel.transactions[-1]


def test_a_port_that_ends_fails_no_start(kernel, monkeypatch):
    monkeypatch.setattr(bridge_ports, "ports_of", lambda bridge: [kernel.links.pop("port")])
    kernel.change("device", group=rules.AUTOMATIC)
    GatewayGuard().guard("starting", ())
    assert "== 0 drop" in kernel.transactions[-1]


def test_no_port_is_awaited_for_a_start_that_could_not_be_guarded(kernel):
    guard, kernel.has_nft = GatewayGuard(), False
    with pytest.raises(OSError, match="no nft"):
        guard.guard("starting", ())
    kernel.has_nft = True
    assert not guard.reconcile().holds_unknown


def test_a_port_closes_though_a_dump_skips_it_and_opens_when_it_is_chosen(kernel):
    guard = GatewayGuard()
    guard.guard("device", ())
    kernel.skips_port = True
    guard.set_link("device", is_up=False)
    assert not kernel.links["port"].has_carrier
    kernel.change("starting", namespace=0)
    guard.exempt("starting")
    guard.set_link("device", is_up=False)
    assert kernel.links["port"].has_carrier


async def test_a_failure_to_restore_the_rules_is_reported(kernel, monkeypatch):
    of_links, of_rules = socket.socketpair(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    monkeypatch.setattr(links, "subscribe", lambda: of_links)
    monkeypatch.setattr(nftables, "subscribe", lambda: of_rules)
    guard, has_failed = GatewayGuard(), asyncio.Event()
    guard.guard("device", ())
    kernel.has_nft = False
    with pytest.raises(OSError, match="no nft"):
        guard.reconcile(is_suspect=True)
    async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:
        running = tasks.create_task(guard.run(has_failed.set))
        await has_failed.wait()
        running.cancel()
