"""A commit is judged by its scope alone: with the result of the whole project, and at a cost that stays."""

import cProfile
import json
from collections.abc import Callable, Sequence

import pytest
from tests.unit.manifest.stores import project
from tests.unit.manifest.verdicts import disturbed_by
from tests.unit.manifest.worlds import SEEDS, Document, world

from plait.manifest import applying
from plait.manifest.applying import Application
from plait.manifest.kinds.entities import Entities, decoded
from plait.manifest.plan import commits
from plait.manifest.plan.copy import Commit
from plait.manifest.plan.desired import Prune
from plait.manifest.plan.disturbance import disturbance
from plait.manifest.plan.scope import Scopes
from plait.manifest.plan.traffic import Traffic
from plait.manifest.text import reading


def islands(objects: int, *, is_edited: bool) -> Document:
    """Networks, each with a group, a rule, three ports and a service. The edit changes every rule."""
    file: Document = {"networks": {}, "groups": {}, "ports": {}, "services": {}}
    for index in range(objects // 10):
        name = f"n{index}"
        file["networks"][name] = {"subnets": [f"10.{index // 256}.{index % 256}.0/24"]}
        file["groups"][name] = {"rules": [{"name": "web", "protocol": "tcp", "port": 80 + is_edited}]}
        file["ports"] |= {f"{name}-{each}": {"network": name, "groups": [name]} for each in range(3)}
        file["services"][name] = {"network": name, "ports": [80], "backends": [f"{name}-0", f"{name}-1"]}
    return file


def crowd(objects: int, *, is_edited: bool) -> Document:
    """One network. The edit puts each of its ports into a second group."""
    groups = ["a", "b"][: 1 + is_edited]
    return {
        "networks": {"web": {"subnets": ["10.0.0.0/16"]}},
        "groups": {"a": {}, "b": {}},
        "ports": {f"p{index}": {"network": "web", "groups": groups} for index in range(objects)},
    }


def groups(objects: int, *, is_edited: bool) -> Document:
    """One network with a group for each port. The edit replaces a rule without a name in every group."""
    names = [f"n{index}" for index in range(objects // 3)]
    return {
        "networks": {"web": {"subnets": ["10.0.0.0/16"]}},
        "groups": {name: {"rules": [{"protocol": "tcp", "port": 80 + is_edited}]} for name in names},
        "ports": {name: {"network": "web", "groups": [name]} for name in names},
    }


@pytest.mark.slow
@pytest.mark.parametrize(("shape", "objects"), [(islands, 300), (crowd, 80), (groups, 75)])
async def test_editing_twice_the_objects_costs_twice_the_calls(
    shape: Callable[..., Document], objects: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Small commits give these projects as many commits as large ones have."""
    calls = []
    for count in (objects, 2 * objects):
        monkeypatch.undo()
        intent = await project(shape(count, is_edited=False))
        monkeypatch.setattr(commits, "MAX_COMMIT_OPS", 6)
        statements = reading.read([("net.json", json.dumps(shape(count, is_edited=True)))], intent.project)
        with cProfile.Profile() as profile:
            report = await Application(intent, statements, Prune.LISTS).apply()
        assert report["commits"] >= count // 10
        calls.append(sum(each.callcount for each in profile.getstats()))
    assert calls[1] <= 2.3 * calls[0]


async def test_a_scope_has_a_disturbance_exactly_if_the_whole_project_has(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    verdicts = []

    async def compare(made: Sequence[Commit], stops: dict, now: Entities, **more: int) -> commits.Schedule:
        final = Traffic(now.after(write for each in made for write in each.writes))
        ends = [0, *sorted(end for end, lifted in stops.items() if lifted is None)[::4]]
        parts = [
            [one for each in made[a:b] for one in each.writes]
            for a, b in zip(ends, [*ends[1:], None], strict=True)
        ]
        scopes = Scopes(now, [decoded(each.writes) for each in made])
        for writes in parts:
            then = now.after(writes)
            whole = disturbance(Traffic(now), Traffic(then), final)
            assert (disturbance(*scopes.moments(decoded(writes))) is None) == (whole is None), whole
            assert whole is None or not scopes.is_harmless(decoded(writes)), whole
            verdicts.append(whole is None)
            scopes.advance(decoded(writes))
            now = then
        return commits.Schedule([], None)

    for seed in SEEDS:
        intent, later = await project(world(seed)), world(seed, variant=1, change=0.5)
        with monkeypatch.context() as patch:
            patch.setattr(applying, "schedule", compare)
            statements = reading.read([("net.json", json.dumps(later))], intent.project)
            await Application(intent, statements, Prune.PROJECT).plan()
    assert set(verdicts) == {True, False}


async def test_a_rule_that_is_replaced_for_another_side_cuts_no_port_of_both(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Only rules of one direction change, and the first order would close before it opens."""

    def file(side: str) -> Document:
        rules = [{"protocol": "tcp", "port": port, "group": side} for port in (22, 80, 443)]
        ports = {
            "client": {"network": "web", "groups": ["a", "b"]},
            "db": {"network": "web", "groups": ["db"]},
        }
        return crowd(0, is_edited=False) | {
            "groups": {"a": {}, "b": {}, "db": {"rules": rules}},
            "ports": ports,
        }

    intent = await project(file("a"))
    monkeypatch.setattr(commits, "MAX_COMMIT_OPS", 6)
    made, wrong = await disturbed_by(intent, file("b"))
    assert (made > 1, wrong) == (True, set())
