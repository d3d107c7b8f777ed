"""The commits of ports that change groups, and the waits for their hosts."""

import asyncio
import json
from contextlib import aclosing

import pytest
from tests.unit.manifest.stores import apply, project
from tests.unit.manifest.verdicts import disturbed_by
from tests.unit.manifest.worlds import Document

from plait.intent import Intent, PortSpec
from plait.intent.errors import NotConfirmed
from plait.manifest import applying
from plait.manifest.applying import Applier
from plait.manifest.text.reading import read
from plait.model.codec import encode
from plait.model.entities import CONFIRMS, Health, LiveHost
from plait.model.policy import GROUPS_CONTAINERS, Group
from plait.store import keys
from plait.store.api import Put
from plait.store.follow import reread

HEALTH = Put(keys.health("h1"), encode(Health(host="h1")))
PRESENT = Put(
    keys.host("h1"), encode(LiveHost(name="h1", vtep="192.0.2.1", abilities=(CONFIRMS, GROUPS_CONTAINERS)))
)
OLDER = Put(keys.host("h1"), encode(LiveHost(name="h1", vtep="192.0.2.1")))


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(applying, "PAUSE_S", 0.01)


def members(group: str, count: int = 2, **settings: object) -> Document:
    ports = {f"p{index}": {"network": "web", "host": "h1", "groups": [group]} for index in range(count)}
    return {"networks": {"web": {"subnets": ["10.0.0.0/24"]}}, "groups": {group: settings}, "ports": ports}


async def running(file: Document, records: tuple[Put, ...] = (PRESENT, HEALTH)) -> Intent:
    intent = await project(file)
    await intent.store.commit([], records)
    return intent


@pytest.mark.parametrize("records", [(), (PRESENT,), (OLDER, HEALTH)], ids=["dead", "stopped", "older"])
async def test_a_host_that_can_not_confirm_is_not_awaited(records: tuple[Put, ...]) -> None:
    report = await apply(await running(members("old"), records), members("new"), prune=True)
    assert (report["commits"], report["unconfirmed"]) == (1, [])


async def test_a_silent_host_is_named_and_the_change_is_finished() -> None:
    intent = await running(members("old"))
    report = await apply(intent, members("new"), prune=True)
    assert (report["commits"], report["unconfirmed"]) == (3, ["h1"])
    assert [(each.name, each.awaited) for each in await intent.groups.list()] == [("new", ())]


async def test_ports_are_never_in_both_groups_if_that_opens_a_connection() -> None:
    intent = await running(members("old", egress="deny"))
    later = members("new", isolated=True, rules=[{"direction": "egress", "protocol": "any"}])
    _, wrong = await disturbed_by(intent, later)
    assert wrong == set()


async def test_more_ports_than_one_commit_holds_change_their_group() -> None:
    intent = await running(members("old", 50))
    assert (await apply(intent, members("new", 50), prune=True))["unconfirmed"] == ["h1"]
    assert len(await intent.groups.members("new")) == 50


async def confirm_barriers(intent: Intent, confirmed: list[Group]) -> None:
    """Confirm each barrier as the agent of h1 does, and note the groups as they were."""
    async with aclosing(reread(intent.store, intent.groups.list)) as states:
        async for groups in states:
            if new := [each for each in groups if each.barrier and each not in confirmed]:
                confirmed += new
                health = Health(host="h1", barriers=tuple((each.id, each.barrier) for each in groups))
                await intent.store.commit([], [Put(keys.health("h1"), encode(health))])


@pytest.mark.parametrize("exists", [False, True], ids=["new group", "existing group"])
async def test_a_wait_ends_when_the_host_filters_a_named_container(exists: bool) -> None:
    intent = await running(members("db", 0, egress="deny") if exists else members("other", 0))
    port = await intent.ports.create(PortSpec(network="web", name="db", host="h1", workload="shop/db"))
    file, confirmed = {"groups": {"db": {"containers": ["shop/db"], "egress": "deny"}}}, list[Group]()
    agent = asyncio.create_task(confirm_barriers(intent, confirmed))
    await Applier(intent, read([("rules.json", json.dumps(file))], "default")).apply(wait_s=10)
    agent.cancel()
    group = await intent.groups.get("db")
    assert group in confirmed
    assert ((port.id, (group.id,)),) in [each.awaited for each in confirmed if each.egress == "deny"]


@pytest.mark.parametrize("records", [(), (PRESENT, HEALTH)], ids=["dead", "silent"])
async def test_a_wait_fails_without_a_confirmation_also_when_it_is_repeated(records: tuple[Put, ...]) -> None:
    intent = await running(members("old"), records)
    applier = Applier(intent, read([("rules.json", json.dumps(members("new")))], "default"))
    for _ in range(2):
        with pytest.raises(NotConfirmed, match=r"the changes are stored, but 1 host \(h1\) did not confirm"):
            await applier.apply(wait_s=0.01)
