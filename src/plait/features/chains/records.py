"""The records of service chains in the store.

function/<f>/info                          a function
chain/<c>/info, step/<f>, health/<f>/<p>   a chain; its functions (copies); their members' health
net/<n>/chain/<c>/<f>                      the chains that have a function in a network (an index)
net/<n>/chain/<c>/<c>                      the same for those with a classifier that names a port there
alloc/chain/<project>/<position>           the claim of a chain's position

The host of a member's ingress port `p` writes its health.
"""

from collections.abc import Container, Iterable, Iterator, Sequence

from plait.features.chains.model import HEALTHS, STEPS, Chain, Function, MemberHealth, Step
from plait.intent.commit.transactions import gone, updated
from plait.intent.errors import InUse
from plait.intent.lookup import names
from plait.model.entities import Entity
from plait.model.security.policy import Group
from plait.store import keys
from plait.store.api import Compare, Revision, Store, Write
from plait.store.kinds import BUNDLED, COPY, INTENT, RecordKind
from plait.store.relations import Derived


def chain_prefix(chain: str) -> str:
    """Return the prefix of a chain with its functions, which hosts follow."""
    return f"{keys.ROOT}chain/{chain}/"


def health_prefix(chain: str) -> str:
    return f"{chain_prefix(chain)}health/"


def positions_prefix(project: str) -> str:
    return f"{keys.ALLOCATIONS}chain/{project}/"


def port_keys(functions: Iterable[Function]) -> list[str]:
    """Return the keys of the ports of all members."""
    return [keys.port(*place) for each in functions for place in each.places]


def function_changed(
    before: Function, after: Function, revision: Revision
) -> tuple[list[Compare], list[Write]]:
    """Turn a function into another; the health of members that are not probed any more is removed."""
    compares, writes = updated(before, after, revision)
    return compares, [*writes, *gone(function_healths(before) - function_healths(after))]


def function_healths(function: Function) -> set[str]:
    """Return the keys of the health of the members that are probed."""
    if function.chain is None or function.probe_ms is None:
        return set()
    return {HEALTH.key(function.chain, function.id, each.ingress) for each in function.members}


def _of_function(function: Function) -> Derived:
    """Its uses of ports; in a chain also its copy there, and the chain's place in its networks."""
    for member in function.members:
        yield from ((keys.used(port, Function.kind, function.id), function.id) for port in member.ports)
    if (chain := function.chain) is not None:
        yield STEP.key(chain, function.id), Step(chain=chain, function=function)
        for network in function.networks:
            yield ON_NETWORK.key(network, chain, function.id), function.id


def _function_needs(function: Function) -> Iterator[str]:
    yield from port_keys([function])
    if function.chain is not None:
        yield CHAIN.key(function.chain)


def _of_chain(chain: Chain) -> Derived:
    """Its position, and for its classifiers the uses of ports and its place in their networks."""
    yield f"{positions_prefix(chain.project)}{chain.position}", chain.id
    for end in chain.ends:
        yield keys.used(end.port, Chain.kind, chain.id), chain.id
        yield ON_NETWORK.key(end.network, chain.id, chain.id), chain.id


def _chain_needs(chain: Chain) -> Iterator[str]:
    yield from map(keys.group, sorted(chain.groups))
    yield from sorted(keys.port(end.network, end.port) for end in chain.ends)
    yield from (STEP.key(chain.id, function) for function in chain.functions)


def _health_needs(health: MemberHealth) -> Iterator[str]:
    yield STEP.key(health.chain, health.function)
    yield keys.used(health.port, Function.kind, health.function)


def _release(function: Function, deleted: str, revision: Revision) -> Sequence[Write]:
    return function_changed(function, function.without(deleted), revision)[1]


def _release_end(chain: Chain, deleted: str, revision: Revision) -> Sequence[Write]:
    return updated(chain, chain.without(deleted), revision)[1]


async def _refuse_delete(store: Store, group: Entity) -> None:
    if isinstance(group, Group) and group.chains:
        chain, _ = await names.resolve(store, Chain, group.project, group.chains[0])
        raise InUse(
            f"group {group.name!r} is an end of chain {chain.name!r}",
            f"run 'plait chain delete {chain.name}' first",
        )


def _faults(objects: Sequence[Entity], stored: Container[str]) -> Iterator[str]:
    """A chain and the security groups at its ends have to name each other."""
    named = [(each.id, chain) for each in objects if isinstance(each, Group) for chain in each.chains]
    for group, id in named:
        if CHAIN.key(id) not in stored:
            yield f"group {group} needs {CHAIN.key(id)}, which does not exist"
    ends = {(group, each.id) for each in objects if isinstance(each, Chain) for group in each.groups}
    yield from (f"group {group} does not name its chain {id}" for group, id in sorted(ends.difference(named)))


FUNCTION = RecordKind(
    keys.ROOT + "function/{id}/info",
    INTENT | BUNDLED,
    Function,
    names="function",
    derived=_of_function,
    needs=_function_needs,
    used_as=Function.kind,
    release=_release,
)
CHAIN = RecordKind(
    chain_prefix("{id}") + "info",
    INTENT | BUNDLED,
    Chain,
    names="chain",
    derived=_of_chain,
    needs=_chain_needs,
    used_as=Chain.kind,
    release=_release_end,
    refuse_delete=_refuse_delete,
    faults=_faults,
    view_id="{id}",
)
HEALTH = RecordKind(
    health_prefix("{chain}") + "{function}/{port}",
    INTENT | BUNDLED,
    MemberHealth,
    needs=_health_needs,
    view_id="{chain}/{function}/{port}",
    view_set=HEALTHS,
)
STEP = RecordKind(
    chain_prefix("{chain}") + "step/{function}",
    COPY | BUNDLED,
    Step,
    view_id="{chain}/{function}",
    view_set=STEPS,
)
ON_NETWORK = RecordKind(keys.NETWORKS + "{network}/chain/{chain}/{function}", COPY | BUNDLED)
KINDS = FUNCTION, CHAIN, HEALTH, STEP, ON_NETWORK
