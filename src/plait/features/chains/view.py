"""The chains in a host's view. Pure.

A host follows the chains of its ports' security groups, and those with a function or a classifier's port in
its ports' networks.
"""

from collections.abc import Iterable, Iterator

from plait.features import FeatureKey
from plait.features.chains.model import (
    HEALTHS,
    STEPS,
    STEPS_OF_NETWORK,
    STEPS_OF_PORT,
    Chain,
    Function,
    MemberHealth,
    Step,
)
from plait.features.chains.records import chain_prefix
from plait.model.numbers import Space
from plait.model.security.policy import Group
from plait.model.view.kinds import Numbering, ViewExtension, ViewKind
from plait.model.view.lens import Lens
from plait.model.view.needs import Needs
from plait.model.view.records import Key
from plait.model.view.view import View
from plait.store.view_loader import Source, ViewLoader

CHAIN_KEY, STEP_KEY = FeatureKey("chain"), FeatureKey("step")
_OF_GROUP = FeatureKey("chains of group")
_OF_END, _CLASSIFYING = FeatureKey("chains of end"), FeatureKey("classifying chains")
_NUMBERING = Numbering({CHAIN_KEY}, "chain", Space(1, 0xFFFFFF), lambda view: view.ids(Chain))


def number_of(lens: Lens, chain: str) -> int | None:
    """Return the number of a chain on this host; None until it has one."""
    return lens.number(_NUMBERING.space, chain)


def chains_of(lens: Lens, groups: Iterable[str]) -> list[Chain]:
    """Return the chains that have one of these security groups at an end, sorted by id."""
    found = {id: each for group in groups for id, each in lens.members(_OF_GROUP, group).items()}
    return [each for _, each in sorted(found.items()) if isinstance(each, Chain)]


def classifying(lens: Lens) -> list[Chain]:
    """Return the chains that have classifiers, sorted by id."""
    return [each for _, each in sorted(lens.members(_CLASSIFYING, "").items()) if isinstance(each, Chain)]


def is_end(view: View, port: str) -> bool:
    """Return whether a classifier names a port."""
    return bool(view.members(_OF_END, port))


def function_of(lens: Lens, chain: str, id: str) -> Function | None:
    step = lens.get(Step, f"{chain}/{id}")
    return None if step is None else step.function


def networks_of_functions(lens: Lens, chain: str) -> set[str]:
    """Return the networks of the ports of all functions of a chain."""
    return {network for function in _functions(lens, chain) for network in function.networks}


def has_members_here(lens: Lens, chain: str) -> bool:
    """Return whether a port of one of the chain's functions is bound to this host."""
    members = (member for function in _functions(lens, chain) for member in function.members)
    return any(lens.port(port) is not None for member in members for port in member.ports)


def members_may_differ(view: View, dirty: Iterable[Key]) -> bool:
    """Return whether a change of these keys may change the members on this host."""
    return any(kind == STEP_KEY or (kind == "port" and view.members(STEPS_OF_PORT, id)) for kind, id in dirty)


def meter_of_probes(function: str) -> str:
    """Return the owner of the meter for a function's probes."""
    return f"probes/{function}"


def _functions(lens: Lens, chain: str) -> Iterator[Function]:
    return (each.function for each in lens.members(STEPS, chain).values() if isinstance(each, Step))


def _of_chain(chain: Chain) -> Iterator[Key]:
    yield from (Key(_OF_GROUP, group) for group in chain.groups)
    if chain.classifiers:
        yield Key(_CLASSIFYING, "")
    for end in chain.ends:
        yield from (Key(_OF_END, end.port), Key(STEPS_OF_NETWORK, end.network))


def _of_step(step: Step) -> Iterator[Key]:
    yield Key(STEPS, step.chain)
    yield from (Key(STEPS_OF_NETWORK, network) for network in step.function.networks)
    yield from (Key(STEPS_OF_PORT, port) for member in step.function.members for port in member.ports)
    if step.function.probe_ms is not None:
        yield Key("limited", "probes")


def _of_health(health: MemberHealth) -> Iterator[Key]:
    yield Key(HEALTHS, health.chain)


class _Chains(ViewExtension):
    forwarding_sets = (STEPS_OF_PORT,)
    numberings = (_NUMBERING,)

    def networks(self, view: View) -> Iterable[str]:
        return view.sets(STEPS_OF_NETWORK)

    def meters(self, view: View) -> Iterator[str]:
        functions = (step.function for step in view.all(Step))
        return (meter_of_probes(each.id) for each in functions if each.probe_ms is not None)


class ChainSource(Source):
    """A chain with its functions, and the health of their members."""

    kind = "chain"
    prefix_of = chain_prefix

    @staticmethod
    def wanted(loader: "ViewLoader", needed: Needs) -> Iterable[str]:
        own = loader.view.sets("ports of network")
        steps = (step for network in own for step in loader.on_network(network, "chain/", STEPS_OF_NETWORK))
        named = (chain for group in loader.view.all(Group) for chain in group.chains)
        return {*named, *(step.partition("/")[0] for step in steps)}

    @staticmethod
    def named_by(record: object) -> Iterable[str]:
        return record.chains if isinstance(record, Group) else ()


SOURCE = ChainSource
EXTENSION = _Chains(
    {
        Chain: ViewKind(CHAIN_KEY, "chain", _of_chain, owns_flows=True),
        Step: ViewKind(STEP_KEY, "step", _of_step, ports=lambda step: step.function.places),
        MemberHealth: ViewKind(FeatureKey("member health"), "member-health", _of_health),
    }
)
