"""The commits of ports that change groups, and the waits for their hosts."""

import asyncio
import json
from contextlib import aclosing, suppress

import pytest
from tests.unit.manifest.stores import WatchedStore, apply, export, project
from tests.unit.manifest.verdicts import disturbed_by
from tests.unit.manifest.worlds import Document

from plait.intent import Intent, PortSpec
from plait.intent.errors import NotConfirmed
from plait.manifest import applying
from plait.manifest.applying import Applier
from plait.manifest.text.reading import read
from plait.model.codec import encode
from plait.model.entities import Health, LiveHost
from plait.model.security.policy import Action, Group
from plait.store import keys
from plait.store.api import Put
from plait.store.follow import reread

HEALTH = Put(keys.health("h1"), encode(Health(host="h1")))
PRESENT = Put(keys.host("h1"), encode(LiveHost(name="h1", vtep="192.0.2.1")))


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


@pytest.mark.parametrize("records", [(), (PRESENT,)], ids=["dead", "stopped"])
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


DATABASE: Document = {"containers": ["blog/db"], "rules": [{"protocol": "tcp", "port": 5432}]}
FIRST_GROUPS: dict[str, Document] = {
    "container": {"groups": {"db": DATABASE}},
    "isolated": {"groups": {"db": DATABASE | {"isolated": True}}},
    "egress": {"groups": {"db": DATABASE | {"egress": "deny"}}},
    "denying": {"groups": {"db": DATABASE | {"ingress": "deny"}}},
    "allowing": {"groups": {"db": DATABASE | {"ingress": "allow"}}},
    "port": {"groups": {"db": {}}, "ports": {"vm": {"network": "web", "groups": ["db"]}}},
}


async def unfiltered(records: tuple[Put, ...] = (PRESENT, HEALTH)) -> Intent:
    intent = await running(members("other", 0), records)
    await intent.ports.create(PortSpec(network="web", name="db", host="h1", workload="blog/db"))
    await intent.ports.create(PortSpec(network="web", name="vm", host="h1"))
    return intent


async def interrupted(file: Document, commits: int) -> Intent:
    """Return a project of unfiltered ports whose store has failed after some commits of a file."""
    intent, left = await unfiltered(), iter(range(commits))

    async def fail() -> None:
        if next(left, None) is None:
            raise InterruptedError

    assert isinstance(intent.store, WatchedStore)
    intent.store.before_commit = fail
    with suppress(InterruptedError):
        await apply(intent, file)
    intent.store.before_commit = None
    return intent


@pytest.mark.parametrize("file", FIRST_GROUPS.values(), ids=FIRST_GROUPS)
async def test_a_first_group_ends_as_it_does_without_pauses_also_after_an_interruption(
    file: Document,
) -> None:
    direct, paused = await unfiltered((PRESENT,)), await unfiltered()
    await apply(direct, file)
    ingress = file["groups"]["db"].get("ingress", "deny")
    assert (await apply(paused, file))["unconfirmed"] == (["h1"] if ingress == "deny" else [])
    ended = [paused, *[await interrupted(file, commits) for commits in range(1, 5)]]
    for intent in ended[1:]:
        await apply(intent, file)
    for intent in ended:
        group = await intent.groups.get("db")
        assert (group.ingress, group.is_ingress_interim) == (ingress, False)
        assert group.may_restrict_dns == (group.egress is Action.DENY)
        assert (await export(intent))["groups"] == (await export(direct))["groups"]
        assert len(await intent.groups.members("db")) == 1


async def test_an_interim_ingress_is_a_difference_until_somebody_chooses_it() -> None:
    file = FIRST_GROUPS["container"]
    intent = await interrupted(file, 1)
    plan = await Applier(intent, read([("net.yaml", json.dumps(file))], "default")).plan()
    assert [each["before"] for each in plan.report["changes"] if each["kind"] == "group"] == [
        {"ingress": "allow"}
    ]
    await intent.groups.set("db", ingress=Action.ALLOW)
    await apply(intent, file)
    assert (await intent.groups.get("db")).ingress is Action.ALLOW
