"""The state of all projects' chains, for `plait status`."""

from typing import get_args

import msgspec

from plait.intent.chains.member_state import FunctionCondition, MemberState, condition_of, read_states
from plait.intent.lookup import names
from plait.intent.lookup.reading import decoded
from plait.model.chains import Chain, Function
from plait.store import keys
from plait.store.api import Store

_CONDITIONS: tuple[FunctionCondition, ...] = get_args(FunctionCondition)


class ChainOverview(msgspec.Struct, frozen=True):
    """A chain, the worst condition of its functions, and a line for each function without a living member."""

    chain: Chain
    condition: FunctionCondition
    problems: tuple[str, ...]


async def chain_overviews(store: Store) -> tuple[ChainOverview, ...]:
    """Return all chains, by project and name."""
    all_functions = decoded(Function, (await store.snapshot(keys.FUNCTIONS)).items)
    functions = {each.id: each for each in all_functions if each.chain is not None}
    if not functions:
        return ()
    members = await read_states(store, functions.values())
    ids = {each.chain for each in functions.values() if each.chain is not None}
    chains = decoded(Chain, await names.read_all(store, [keys.chain(id) for id in ids]))
    return tuple(
        _overview(chain, [(functions[id], members[id]) for id in chain.functions if id in functions])
        for chain in sorted(chains, key=lambda each: (each.project, each.name))
    )


def _overview(chain: Chain, steps: list[tuple[Function, list[MemberState]]]) -> ChainOverview:
    conditions = [condition_of(*step) for step in steps]
    problems = (
        f"function {function.name!r} has no living member, so it "
        f"{'is bypassed' if condition == 'bypassed' else 'drops all packets'} "
        f"('plait function show {function.name} --project {function.project}' shows why)"
        for (function, _), condition in zip(steps, conditions, strict=True)
        if condition != "passing"
    )
    return ChainOverview(chain, max(conditions, key=_CONDITIONS.index, default="passing"), tuple(problems))
