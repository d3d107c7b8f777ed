"""The commits of ports that change groups, with hosts that never confirm."""

import pytest
from tests.unit.manifest.stores import apply, project
from tests.unit.manifest.verdicts import disturbed_by
from tests.unit.manifest.worlds import Document

from plait.intent import Intent
from plait.manifest import applying
from plait.model.codec import encode
from plait.model.entities import CONFIRMS, Health, LiveHost
from plait.store import keys
from plait.store.api import Put

HEALTH = Put(keys.health("h1"), encode(Health(host="h1")))
PRESENT = Put(keys.host("h1"), encode(LiveHost(name="h1", vtep="192.0.2.1", abilities=(CONFIRMS,))))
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
