"""podman reports no removal of a network, and its next creation is still what was asked for."""

import json
import random
from unittest.mock import AsyncMock

import pytest
from tests.unit.docker.test_networks import Cluster
from tests.unit.frontends.sites import site_of

from plait.agent.options.config import Config
from plait.frontends.attachments import Attachments
from plait.frontends.podman.netavark import Netavark
from plait.frontends.podman.networks import forget
from plait.intent import InUse, PortSpec, audit, egress
from plait.intent.lookup.listing import routers_on
from plait.store.api import StoreUnavailable

EDITS = {
    "internal": (True,),
    "ipv6_enabled": (True,),
    "subnets": ([{"subnet": "10.6.0.0/24"}], [{"subnet": "10.5.0.0/24", "gateway": "10.5.0.254"}]),
    "mtu": ("1300", "1350"),
    "plait.domain": ("a.example", "b.example"),
    "plait.egress": ("10mbit",),
    "plait.groups": ("servers",),
    "plait.metadata": ("true",),
    "plait.router": ("core",),
    "plait.transport": ("geneve",),
}


class Podmans(Cluster):
    async def set_up(self) -> "Podmans":
        await egress.enable_host_uplink(self.store)
        await self.intent.routers.create("core")
        await self.intent.groups.create("servers")
        self.plugins = {}
        for host in ("h1", "h2"):
            self._sites.append(site := site_of(Config(host=host), self.store))
            self.plugins[host] = Netavark(Attachments(site), site)
        return self

    async def up(self, host: str, given: dict) -> dict:
        """`podman network create`; returns the network, or the error."""
        await self.catch_up()
        asked = {"name": "web", "id": self.new_id(), "subnets": [{"subnet": "10.5.0.0/24"}], "options": {}}
        for name, value in given.items():
            (asked["options"] if name == "mtu" or "." in name else asked)[name] = value
        return (await self.plugins[host].answer({"arguments": ["create"], "config": json.dumps(asked)}))[1]

    async def state(self) -> tuple:
        network = await self.intent.networks.get("web")
        subnets = sorted(await self.intent.subnets.list("web"), key=lambda subnet: subnet.version)
        routers = await routers_on(self.store, network.id)
        return (
            (
                network.is_internal,
                network.mtu_bytes,
                network.transport,
                network.qos,
                network.reaches_metadata,
            ),
            [(s.version == 6 or (s.prefix, s.gateway), s.domain) for s in subnets],
            [(router.name == "core", router.gateway is not None) for router in routers],
            network.is_host_routed,
        )


@pytest.fixture
async def podmans() -> Podmans:
    return await Podmans().set_up()


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.ci) for seed in range(1, 6))])
async def test_seeded_edits_leave_what_a_first_creation_would_give(podmans, seed):
    chance = random.Random(seed)
    for _ in range(8):
        given = {
            name: chance.choice(EDITS[name]) for name in chance.sample(sorted(EDITS), chance.randrange(4))
        }
        fresh = await Podmans().set_up()
        edited, first = await podmans.up("h1", given), await fresh.up("h1", given)
        assert (edited.get("error"), edited.get("options")) == (first.get("error"), first.get("options"))
        if "error" not in first:
            assert await podmans.state() == await fresh.state(), given
        assert await audit(podmans.store) == []


@pytest.mark.parametrize("name", sorted(EDITS))
async def test_a_second_host_joins_with_fewer_options_and_then_keeps_the_first_from_dropping_one(
    podmans, name
):
    given = {name: EDITS[name][0]}
    await podmans.up("h1", given)
    before = await podmans.state()
    for _ in range(2):
        joined = await podmans.up("h2", {"subnets": None})
        assert joined["options"] == (given if name == "plait.groups" else {})
    for _ in range(2):
        edited = await podmans.up("h1", {})
        if name == "plait.router":  # It ends with the last network that names it.
            assert (await podmans.state())[2] == [(False, True)]
            continue
        assert "(in use on h2)" in edited["error"]
        assert "plait podman forget web" in edited["error"]
        assert await podmans.state() == before
    assert "error" not in await podmans.up("h1", given)
    await forget(podmans.intent, "web")
    assert "error" not in await podmans.up("h1", {})
    assert await audit(podmans.store) == []


@pytest.mark.parametrize(
    ("name", "old", "new"),
    [("plait.mtu", "1300", "1350"), ("plait.vni", "77", "78"), ("plait.transport", "geneve", "vxlan")],
)
async def test_a_refused_change_of_a_value_advises_the_former_value(podmans, name, old, new):
    await podmans.up("h1", {name: old})
    await podmans.up("h2", {})
    refusal = (await podmans.up("h1", {name: new}))["error"]
    assert f"still has {name}={old} (in use on h2): take the change back" in refusal
    assert "error" not in await podmans.up("h1", {name: old})


async def test_an_operator_s_network_is_never_replaced(podmans):
    network = await podmans.intent.networks.create("web", subnets=["10.5.0.0/24"], mtu_bytes=1300)
    assert "error" not in await podmans.up("h1", {"mtu": "1300"})
    assert "error" not in await podmans.up("h1", {})
    assert "has the subnet 10.5.0.0/24" in (await podmans.up("h1", {"subnets": EDITS["subnets"][0]}))["error"]
    assert (await podmans.intent.networks.get("web")).id == network.id


async def test_a_network_with_a_port_refuses_an_edit_and_is_not_forgotten(podmans):
    await podmans.up("h1", {"internal": True})
    port = await podmans.intent.ports.create(PortSpec(name="vm", network="web"))
    with pytest.raises(InUse):
        await forget(podmans.intent, "web")
    assert "still has --internal" in (await podmans.up("h1", {}))["error"]
    await podmans.intent.ports.delete(port.id)
    assert "error" not in await podmans.up("h1", {})
    assert not (await podmans.intent.networks.get("web")).is_internal


async def test_a_network_that_an_operator_has_built_on_follows_the_edit(podmans):
    await podmans.up("h1", {"mtu": "1300"})
    before = await podmans.intent.networks.get("web")
    await podmans.intent.networks.share("web", ["65000:5000"])
    assert "error" not in await podmans.up("h1", {})
    after = await podmans.intent.networks.get("web")
    assert (after.id, after.mtu_bytes, after.import_targets) == (before.id, None, ("65000:5000",))


async def test_the_same_creation_needs_no_store_and_an_edit_says_that_it_does(podmans, monkeypatch):
    await podmans.up("h1", {})
    podmans.catch_up = AsyncMock()
    for call in ("get", "commit", "snapshot", "snapshots"):
        monkeypatch.setattr(podmans.store, call, AsyncMock(side_effect=StoreUnavailable("it is down")))
    assert "error" not in await podmans.up("h1", {})
    assert "needs the store" in (await podmans.up("h1", {"internal": True}))["error"]


async def test_docker_keeps_podman_s_record_apart_and_spares_its_network(podmans):
    docker = podmans.host("h1")
    id = await podmans.create(docker, network="web", subnet="10.5.0.0/24")
    await podmans.up("h1", {})
    await podmans.catch_up()
    assert [record.id for record in await docker.all()] == [id]
    await docker.remove(id)
    await podmans.intent.subnets.delete((await podmans.intent.subnets.create("web", "10.7.0.0/24")).id)
    await podmans.intent.networks.get("web")


async def test_podman_s_record_does_not_keep_an_operator_from_deleting_the_network(podmans):
    await podmans.up("h1", {"internal": True})
    await podmans.intent.subnets.delete((await podmans.intent.subnets.list("web"))[0].id)
    await podmans.intent.networks.delete("web")
    assert await audit(podmans.store) == []
