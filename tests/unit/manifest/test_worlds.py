"""Random projects, exported and changed into each other."""

from contextlib import suppress
from itertools import count, product

import jsonschema
import pytest
import yaml
from tests.support.tiers import sized
from tests.unit.manifest.stores import apply, export, project, revision
from tests.unit.manifest.verdicts import disturbed_by
from tests.unit.manifest.worlds import SEEDS, world

from plait.intent import audit
from plait.manifest.applying import Disturbing
from plait.manifest.plan import commits
from plait.manifest.text.writing import schema
from plait.manifest.text.yaml_text import to_yaml
from plait.store.api import StoreUnavailable

SCHEMA = jsonschema.Draft7Validator(schema())
COSTLY_SEEDS = SEEDS[: sized(len(SEEDS))]


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.ci
async def test_an_export_changes_nothing_and_reproduces_the_project(seed: int) -> None:
    intent = await project(world(seed))
    exported, before = await export(intent), await revision(intent)
    text = to_yaml(exported)
    for file in (world(seed), text):
        for prune in (False, True):
            assert (await apply(intent, file, prune=prune, name="base.yaml"))["changes"] == []
    assert await revision(intent) == before
    assert await export(await project(text)) == exported
    assert await audit(intent.store) == []
    assert yaml.safe_load(text) == exported
    SCHEMA.validate(exported)
    SCHEMA.validate(world(seed))


@pytest.mark.ci
async def test_no_commit_opens_or_cuts_a_connection_that_stays(monkeypatch: pytest.MonkeyPatch) -> None:
    """Smaller commits make these small projects as hard as large ones."""
    in_several = 0
    for seed, (change, operations) in product(COSTLY_SEEDS, [(0.1, 40), (0.3, 90), (1.0, 120)]):
        monkeypatch.undo()
        intent, later = await project(world(seed)), world(seed, variant=1, change=change)
        monkeypatch.setattr(commits, "MAX_COMMIT_OPS", operations)
        before = await revision(intent)
        try:
            made, wrong = await disturbed_by(intent, later)
        except Disturbing:
            assert await revision(intent) == before
            await apply(intent, later, prune=True, force=True)
        else:
            assert wrong == set(), seed
            in_several += made > 1
        assert (await apply(intent, later, prune=True))["changes"] == [], seed
    assert in_several >= len(COSTLY_SEEDS)


@pytest.mark.parametrize("seed", COSTLY_SEEDS)
@pytest.mark.ci
async def test_repeating_finishes_an_apply_that_loses_the_store_after_each_commit(seed: int) -> None:
    intent, later = await project(world(seed)), world(seed, variant=1, change=1.0)
    turns = count()

    async def fail_every_other() -> None:
        if next(turns) % 2:
            raise StoreUnavailable("the store is away")

    for _ in range(10):
        intent.store.before_commit = fail_every_other
        with suppress(StoreUnavailable):
            await apply(intent, later, prune=True, force=True)
            break
        assert await audit(intent.store) == []
    intent.store.before_commit = None
    assert (await apply(intent, later, prune=True))["changes"] == []
    await apply(intent, {}, prune=True)
    assert await export(intent) == {}
    assert await audit(intent.store) == []
