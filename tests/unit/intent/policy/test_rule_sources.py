"""The sources of many rules are written in commits that fit."""

from plait.intent.policy.rules import record_sources
from plait.manifest.plan.rule_sources import MAX_PATHS
from plait.model.codec import encode
from plait.model.security.policy import Direction, Rule
from plait.store import keys
from plait.store.api import MAX_COMMIT_OPS, Put
from plait.store.memory import MemoryStore
from plait.store.reads import read_below


async def test_many_rules_get_many_long_paths() -> None:
    store, ids = MemoryStore(), [f"r{number}" for number in range(MAX_COMMIT_OPS)]
    rules = {keys.rule("db", id): Rule(id=id, name=id, group="db", direction=Direction.INGRESS) for id in ids}
    await store.commit([], [Put(key, encode(rule)) for key, rule in rules.items()])
    paths = tuple(f"/{'deep/' * 30}{number}.yaml" for number in range(MAX_PATHS))
    await record_sources(store, dict.fromkeys(rules, paths))
    assert {rule.sources for rule in await read_below(store, Rule, keys.rule.prefix("db"))} == {paths}
