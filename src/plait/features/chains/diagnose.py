"""Chains in events, in `plait why` and in traces. Pure."""

from collections.abc import Mapping

from plait.diagnose.extension import Detour, Diagnosis
from plait.diagnose.live.summaries import RecordLens, Summary, identity
from plait.features import Placed
from plait.features.chains.flows import DIRECTION_MACS
from plait.features.chains.model import STEPS_OF_PORT, Chain, Classifier, Function, MemberHealth, Step
from plait.features.chains.records import FUNCTION, function_healths, port_keys
from plait.features.chains.states import FunctionCondition, condition_of, states_of
from plait.flows.packet import Packet
from plait.intent.lookup.stored_view import Stored
from plait.model.entities import Entity, Port
from plait.model.routing.topology import Topology, span
from plait.model.security.policy import Protocol
from plait.model.security.verdict import Attempt
from plait.model.view.view import View
from plait.store import keys


class FunctionSummary(Summary, frozen=True, kw_only=True, tag="function"):
    """A function of a chain, with its members as INGRESS:EGRESS, and why the first dead one is dead."""

    state: FunctionCondition
    alive: tuple[str, ...]
    dead: tuple[str, ...]
    reason: str | None


class ChainSummary(Summary, frozen=True, kw_only=True, tag="chain"):
    """A service chain between security groups."""

    sources: tuple[str, ...]
    targets: tuple[str, ...]
    ports: tuple[str, ...]
    through: tuple[str, ...]


class _Chains(Diagnosis):
    summaries = Placed(FunctionSummary, before="floating"), Placed(ChainSummary, before="floating")

    def describe(self, lens: RecordLens, record: Entity) -> Summary | None:
        if isinstance(record, Function):
            return _function(lens, record)
        return _chain(lens, record) if isinstance(record, Chain) else None

    def ports_passed(self, stored: Stored) -> list[str]:
        return port_keys(_functions(stored).values())

    def detour(
        self, stored: Stored, unready: Mapping[str, str], ends: tuple[Port, Port], attempt: Attempt
    ) -> Detour:
        """Return the functions that a connection between two ports passes; none without a chain."""
        topology = Topology.in_force(stored.routers, stored.interfaces, stored.peerings)
        functions = _functions(stored)
        notes: list[str] = []
        matching = (each for each in stored.of(Chain).values() if _matches(each, ends, attempt))
        for chain in sorted(matching, key=lambda each: each.position):
            passed: list[str] = []
            for function in (functions[id] for id in chain.functions if id in functions):
                called = f"function {function.name!r} of chain {chain.name!r}"
                for port in (
                    each for each in ends if not topology.joined(each.network) >= {*function.networks}
                ):
                    return Detour(
                        reason=f"no router joins the network of {port.name!r} with those of {called}"
                    )
                members = states_of(function, stored.of(MemberHealth).values(), stored.ports, unready)
                match condition_of(function, members):
                    case "passing":
                        passed.append(repr(function.name))
                    case "bypassed":
                        notes.append(f"{called} has no living member, and is bypassed")
                    case "dropping":
                        because = f": {members[0].reason}" if members else ""
                        return Detour(reason=f"{called} has no living member{because}")
            if passed:
                notes.append(
                    f"chain {chain.name!r} steers it through {' and '.join(passed)}, which may drop it"
                )
                break
        return Detour(tuple(notes))

    def return_port(self, view: View, port: str, packet: Packet) -> str | None:
        steps = (
            view.members(STEPS_OF_PORT, port).values()
            if packet.fields.get("eth_src") in DIRECTION_MACS
            else ()
        )
        members = (each.function.member_at(port) for each in steps if isinstance(each, Step))
        return next((each.egress if each.ingress == port else each.ingress for each in members if each), None)

    def name_behind(self, stored: Stored, port: str) -> str | None:
        steps = (each for each in stored.of(Step).values() if each.function.member_at(port))
        names = (f"{each.function.name} of chain {stored.name_of('chain', each.chain)!r}" for each in steps)
        return next(names, None)


DIAGNOSIS = _Chains()


def _functions(stored: Stored) -> dict[str, Function]:
    return {step.function.id: step.function for step in stored.of(Step).values()}


def _function(lens: RecordLens, function: Function) -> FunctionSummary:
    ports = {port.id: port for key in port_keys([function]) if (port := lens.get(Port, key))}
    healths = [health for key in function_healths(function) if (health := lens.get(MemberHealth, key))]
    states = states_of(function, healths, ports, {id: lens.not_ready(port) for id, port in ports.items()})
    return FunctionSummary(
        **identity(function),
        state=condition_of(function, states),
        alive=tuple(":".join(each.names) for each in states if not each.reason),
        dead=tuple(":".join(each.names) for each in states if each.reason),
        reason=next((each.reason for each in states if each.reason), None),
    )


def _chain(lens: RecordLens, chain: Chain) -> ChainSummary:
    return ChainSummary(
        **identity(chain),
        sources=tuple(lens.name(keys.group(id), chain.project) for id in chain.sources),
        targets=tuple(lens.name(keys.group(id), chain.project) for id in chain.targets),
        ports=tuple(map(str, chain.ports)),
        through=tuple(lens.name(FUNCTION.key(id), chain.project) for id in chain.functions),
    )


def _matches(chain: Chain, ends: tuple[Port, Port], attempt: Attempt) -> bool:
    """A chain without ports also takes the connections that its receivers open."""

    def joins(sender: Port, receiver: Port) -> bool:
        return bool({*sender.groups} & {*chain.sources} and {*receiver.groups} & {*chain.targets})

    if chain.classifiers is not None:
        answers = () if chain.is_one_way else (each.of_answers() for each in chain.classifiers)
        return any(_classifies(each, ends, attempt) for each in (*chain.classifiers, *answers) if each)
    if joins(*ends):
        return chain.covers(attempt.protocol, attempt.number)
    return not chain.ports and not chain.is_one_way and joins(ends[1], ends[0])


def _classifies(classifier: Classifier, ends: tuple[Port, Port], attempt: Attempt) -> bool:
    """The source port of an attempt is not known, so it counts as matching."""
    first, last = classifier.target_ports or (attempt.number, attempt.number)
    addresses = attempt.source, attempt.target
    everything = "::/0" if classifier.version == 6 else "0.0.0.0/0"
    prefixes = (span(each or everything) for each in (classifier.source_prefix, classifier.target_prefix))
    return (
        all(end.port == port.id for end, port in zip(classifier.ends, ends, strict=False))
        and all(prefix.covers(span(each)) for prefix, each in zip(prefixes, addresses, strict=True))
        and classifier.protocol in (Protocol.ANY, attempt.protocol)
        and first <= attempt.number <= last
    )
