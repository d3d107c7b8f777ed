"""An agent follows its host's address, in a namespace whose addresses come and go as by DHCP."""

import asyncio
import os
from collections.abc import Iterator

import pytest

from plait.agent.switch import underlay
from plait.agent.switch.underlay import OwnAddress
from plait.net.devices import namespaces
from plait.net.devices.namespaces import run

pytestmark = pytest.mark.lab

FIRST = "192.0.2.1"
STORE = "etcd://198.51.100.9:2379"


@pytest.fixture
def namespace() -> Iterator[str]:
    """A host with the address `FIRST` and a default route, and a second link."""
    name = f"t{os.getpid()}-address"
    run("ip", "netns", "add", name)
    try:
        ip(name, "link add eth0 up type veth peer name eth1", "link set eth1 up", *lease(FIRST))
        yield name
    finally:
        run("ip", "netns", "del", name)


def ip(namespace: str, *lines: str) -> None:
    run("ip", "-n", namespace, "-batch", "-", lines="\n".join(lines) + "\n")


def lease(address: str) -> list[str]:
    return [f"address add {address}/24 dev eth0", "route add default via 192.0.2.254"]


GONE = [f"address del {FIRST}/24 dev eth0"]


@pytest.mark.parametrize(
    ("changes", "restarts"),
    [
        pytest.param([GONE, lease("192.0.2.7")], True, id="another lease"),
        pytest.param([["address add 198.51.100.1/24 dev eth1"]], True, id="the link to the store comes late"),
        pytest.param([GONE, lease(FIRST)], False, id="the same lease"),
        pytest.param([["address add 203.0.113.1/24 dev eth1"]], False, id="another network"),
    ],
)
def test_the_agent_restarts_if_it_would_choose_another_address(namespace, monkeypatch, changes, restarts):
    monkeypatch.setattr(underlay, "SETTLES_S", 0.01)
    choose, choices, restarted = OwnAddress._choose_address, [], []
    monkeypatch.setattr(
        OwnAddress, "_choose_address", lambda self: choices.append(choose(self)) or choices[-1]
    )

    async def follow() -> None:
        running = asyncio.create_task(OwnAddress(FIRST, STORE, lambda: restarted.append(True)).run())
        for lines in ([], *changes):
            before = len(choices)
            if lines:
                ip(namespace, *lines)
            while len(choices) == before or (lines is changes[-1] and choices[-1] is None):  # noqa: ASYNC110
                await asyncio.sleep(0.005)
        if restarts:
            await running
        running.cancel()

    namespaces.inside(namespace, lambda: asyncio.run(asyncio.wait_for(follow(), 20)))
    assert (bool(restarted), choices[-1] != FIRST) == (restarts, restarts)
