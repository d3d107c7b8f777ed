"""Disabling ports, networks and routers: only where every agent concerned would obey."""

import pytest

from plait.intent import Intent, NotUp, PortSpec
from plait.model.codec import encode
from plait.model.entities import LiveHost
from plait.store import keys
from plait.store.api import Put
from plait.store.memory import MemoryStore


async def lives(store: MemoryStore, host: str) -> None:
    record = LiveHost(name=host, vtep="172.16.0.1")
    await store.commit((), (Put(keys.host(host), encode(record)),))


async def test_nobody_waits_for_a_disabled_port(store: MemoryStore, intent: Intent) -> None:
    await lives(store, "h1")
    await intent.networks.create("web", subnets=["10.0.0.0/24"])
    port = await intent.ports.create(PortSpec(network="web", name="a", host="h1", enabled=False))
    with pytest.raises(NotUp, match=r"port 'a' is disabled: 'plait port set a --enabled'"):
        await intent.ports.wait_up(port, timeout_s=30)
