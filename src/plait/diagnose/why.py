"""Would a connection pass, and what decides? Answered from stored records, without packets or flows.

Little is read (`question.py`), so it takes as long in a network of ten thousand ports as in one of two.
"""

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from itertools import product

import msgspec
from msgspec.structs import replace

from plait.diagnose import confined, remedy
from plait.diagnose.border_faults import route_faults, tunnel_fault
from plait.diagnose.border_paths import is_foreign
from plait.diagnose.connection import Arrival, ConnectionCheck, Passage, first_packet
from plait.diagnose.ends import Ends, Pair
from plait.diagnose.foreign import entry_refusal, misrouted_answer
from plait.diagnose.from_outside import Entering, enter, outside_ends
from plait.diagnose.hooks import FEATURE_DIAGNOSIS
from plait.diagnose.missing_address import missing_address
from plait.diagnose.question import NOTHING, AgentKnowledge, QuestionRecords
from plait.diagnose.remedy import Reports
from plait.diagnose.service import Served, ServiceCheck, backend_addresses
from plait.diagnose.stand_ins import StandInLookup, absent_name, is_stand_in
from plait.diagnose.targets import Entrance, Target, entrance_of, no_common_version
from plait.diagnose.to_outside import Leaving
from plait.intent.errors import IntentError, NotFound
from plait.intent.lookup.containers import PortLookup
from plait.intent.lookup.stored_view import Stored
from plait.model import checks, spelling
from plait.model.checks import Invalid
from plait.model.engines.docker import unfiltered_note
from plait.model.entities import DEFAULT_PROJECT, Network, Port
from plait.model.health.fault_kinds import NO_DEFAULT_ROUTE, NO_REMOTE_NAMES
from plait.model.networks.flooding import is_switch_port
from plait.model.routing.routers import Router
from plait.model.routing.topology import span
from plait.model.security import domains
from plait.model.security.openings import stand_ins
from plait.model.security.policy import Group, Protocol
from plait.model.security.verdict import Attempt, Judgement, name_refused_by
from plait.model.services import Service
from plait.model.view.packet_path import PacketPath, no_router_on
from plait.store.api import Store


class Question(msgspec.Struct, frozen=True, kw_only=True):
    """The connection in question. Without addresses, the first pair of one IP version is used."""

    protocol: Protocol = Protocol.ICMP
    number: int = 0
    from_address: str | None = None
    to_address: str | None = None


class NoAddress(IntentError):
    """An end does not have the address that is asked about."""


class WhyVerdict(msgspec.Struct):
    """The result. `source` None: the connection comes from outside, and `entering` is its ingress path.

    `there` and `back` are for a port or an address, `served` is for a service: one passage for each backend.
    `reason`: why it fails; `back` is the answering end's passage, if that end is known.
    `down`: the names of ports that were judged as if they were up; `is_only_down`: it passes once they are.
    `refused_by`: the security group that keeps the sender from resolving the target's name.
    `denial`: the verdict of security groups that stops it. `is_final`: no rule can change the reason.
    `firewalls`: the conditions that follow from hosts' reports about their own firewalls.
    `stand_in`: the client's address, if it only stands in for any client on the internet.
    """

    stored: Stored
    source: Port | None = None
    target: Port | None = None
    attempt: Attempt | None = None
    there: Passage | None = None
    back: Passage | None = None
    served: Served | None = None
    entering: Entering | None = None
    reason: str = ""
    notes: tuple[str, ...] = ()
    down: tuple[str, ...] = ()
    is_only_down: bool = False
    refused_by: Group | None = None
    denial: tuple[Judgement, Attempt] | None = None
    is_final: bool = False
    firewalls: tuple[str, ...] = ()
    stand_in: str = ""

    @property
    def passes(self) -> bool:
        return not self.reason

    @property
    def not_running(self) -> list[str]:
        """The ends that are judged although they don't run."""
        ends = (port for port in (self.source, self.target) if port and is_stand_in(port))
        return list(dict.fromkeys(map(absent_name, ends)))

    @property
    def conditions(self) -> tuple[str, ...]:
        """Return the demands on routers outside and on hosts' firewalls, which Plait can't check."""
        if not self.passes and not self.is_only_down:
            return ()
        leaving, entering = None if self.there is None else self.there.leaving, self.entering
        backs = self.back, *(choice.back for choice in (self.served.choices if self.served else ()))
        answering = (back.leaving for back in backs if back is not None)
        demands = [part.condition for part in (leaving, entering, *answering) if part is not None]
        if leaving is not None and entering is not None:
            if leaving.router and _stays_in_switch(leaving, entering):
                # Only a sender's own host takes answers to its IPv6 address back in.
                is_local = ":" in leaving.source and self.source and self.source.host == leaving.host
                own = (leaving.condition,) if leaving.condition and not is_local else ()
                return *self.firewalls, *own
            if leaving.network != entering.network and entering.on_link is None:
                demands.append(
                    f"routers outside join the networks {leaving.network!r} and {entering.network!r}"
                )
        return tuple(dict.fromkeys(filter(None, (*self.firewalls, *demands))))

    @property
    def remedy(self) -> str:
        """The command that allows it, where a rule or default denies it; else ""."""
        if self.refused_by is not None and self.there is not None and self.attempt is not None:
            outward = self.there.outward
            denial_of_name = (
                replace(outward, rule=None, group=self.refused_by) if outward.is_allowed else outward
            )
            return remedy.allow(self.stored, denial_of_name, self.attempt)
        if self.denial is None or self.is_final:
            return ""
        judgement, attempt = self.denial
        if attempt.source == self.stand_in:
            return remedy.allow_everybody(self.stored, judgement, attempt)
        return remedy.allow(self.stored, judgement, attempt)

    def denials(self) -> Iterator[tuple[Judgement, Attempt]]:
        """Yield the verdicts of security groups that stop the connection, each with the packet there."""
        entering = self.entering
        served = self.served or (entering.served if entering else None)
        legs: list[tuple[Passage | None, Arrival | None, Attempt | None]] = [(self.there, None, self.attempt)]
        legs += [(None, entering.arrival, entering.attempt)] if entering else []
        legs += (
            (choice.there, choice.arrival, choice.attempt) for choice in (served.choices if served else ())
        )
        for there, arrival, attempt in legs:
            if attempt and there and there.denial:
                yield there.denial, attempt
            elif attempt and arrival and arrival.is_denied:
                yield arrival.judgement, attempt


async def why(
    store: Store,
    project: str,
    source: str,
    target: str,
    question: Question,
    *,
    knowledge: AgentKnowledge = NOTHING,
) -> WhyVerdict:
    """Ask about `question` from a port or container to another, a service, another name or an address.

    Raises NotFound, Invalid, NoAddress, StoreError.
    """
    ends = Ends(store, project, knowledge, lookup=StandInLookup(store, project))
    try:
        pairs = await ends.pairs(
            source,
            target,
            addresses=(question.from_address, question.to_address),
            outside=lambda sender, name: _outside_target(sender, name, question),
        )
    except (NotFound, Invalid):
        if (address := _as_address(source)) is None:
            raise
        return await _why_from_address(store, project, address, target, question)
    answers = [await _judge_pair(await ends.records(pair.sender), pair, target, question) for pair in pairs]
    shown = min(answers, key=lambda verdict: not verdict.passes)
    return replace(shown, notes=(*shown.notes, *ends.notes([verdict.reason for verdict in answers])))


async def why_of_service(store: Store, sender: Port, service: Service, question: Question) -> WhyVerdict:
    """Ask about two known ends, with routers only if a backend fails without them. Raises as `why`."""
    for is_local in (True, False):
        records = QuestionRecords(store, is_local=is_local)
        await records.read_ports([sender])
        verdict = await _judge_pair(records, Pair(sender, Target(service=service)), service.id, question)
        if verdict.served and not (verdict.reason or any(one.reason for one in verdict.served.choices)):
            break
    return verdict


def _as_address(text: str) -> str | None:
    try:
        return str(spelling.address(text))
    except Invalid:
        return None


async def _why_from_address(
    store: Store, project: str, address: str, target: str, question: Question
) -> WhyVerdict:
    """Ask about a connection from a foreign address. Raises NotFound if no foreign machine can have it."""
    lookup, verdicts, read = PortLookup(store, project), [], []
    for port in await lookup.ports(target):
        records = QuestionRecords(store)
        for verdict in await _from_foreign(records, address, port, question):
            reason = verdict.reason or await misrouted_answer(lookup, verdict.stored, port, address)
            verdicts.append(replace(verdict, reason=reason))
        read.append(records)
    if not verdicts:
        raise await _not_foreign(read[0], address, target)
    return min(verdicts, key=lambda verdict: (not verdict.passes, verdict.is_final))


async def _not_foreign(records: QuestionRecords, address: str, target: str) -> NotFound:
    """Return why an address is no foreign source for a target, whose surroundings were read."""
    stored = records.stored
    for subnet in [*stored.subnets.values()]:
        if not span(subnet.prefix).covers(span(address)):
            continue
        if await records.holders(subnet.network, address):
            return NotFound(f"{address} is the address of a port", "name that port or its container instead")
        if not (network := stored.networks[subnet.network]).is_shared:
            return NotFound(
                f"no port has the address {address}, and network {network.name!r} is not shared",
                "'plait network share' admits foreign machines",
            )
    return NotFound(
        f"no shared network or router has a path from {address} to {target!r}",
        "'plait bgp neighbors' and 'plait bgp routes' show what a host receives; "
        "for a client outside, use --from-outside",
    )


async def _from_foreign(
    records: QuestionRecords, address: str, port: Port, question: Question
) -> list[WhyVerdict]:
    """Judge a connection from beyond the border, for each origin of the address and each of the port's."""
    await records.read_ports([port])
    stored = records.stored
    targets = [ip for ip in stored.ips_of(port) if (":" in ip) == (":" in address)]
    if question.to_address is not None:
        targets = [ip for ip in targets if ip == str(spelling.address(question.to_address))]
    unready, beyond = await records.unready(), await records.read_origins(port, address)
    for network in list(stored.networks):
        if await records.holders(network, address):
            return []
    check, verdicts = ConnectionCheck(stored, unready), []
    sender = Port(id="foreign", name="foreign", network=port.network, mac=port.mac, project=port.project)
    for origin, target in product(beyond.origins_of(address), targets):
        attempt = first_packet(address, target, question.protocol, question.number)
        verdict = WhyVerdict(stored, source=sender, target=port, attempt=attempt)
        arrival = check.arrive(port, attempt)
        closed = entry_refusal(stored, check, origin, port, address, target)
        verdict.reason, verdict.is_final = unready.get(port.id) or closed or arrival.reason, bool(closed)
        verdict.denial = (arrival.judgement, attempt) if arrival.is_denied and not closed else None
        if place := beyond.location_of(origin, address):
            verdict.notes = (f"{address} counts as a machine behind {place}, whose own rules are unknown",)
        vteps = [foreign.host.vtep for foreign in beyond.endpoints if address in foreign.endpoint.ips]
        unrouted = [] if vteps or (isinstance(origin.segment, Router) and origin.vteps) else [origin.segment]
        verdicts.append(await _with_border_faults(records, verdict, port, unrouted, vteps or origin.vteps))
    return verdicts


async def _with_border_faults(
    records: QuestionRecords,
    answer: WhyVerdict,
    port: Port,
    unrouted: Sequence[Network | Router],
    vteps: Sequence[str] = (),
) -> WhyVerdict:
    """Add the faults at the border of a port's host. `unrouted`: the segments in which it lacks the route."""
    notes, reason = [*answer.notes], answer.reason
    for health in (await records.healths(filter(None, [port.host]))).values():
        if fault := tunnel_fault(health, vteps):
            notes += [fault] if reason else []
            reason = reason or fault
        elif unrouted:
            notes += route_faults(health, answer.stored.hosts.get(health.host), unrouted)
    return replace(answer, reason=reason, notes=tuple(notes))


async def _with_faults_towards_border(records: QuestionRecords, answer: WhyVerdict) -> WhyVerdict:
    """Add them to a connection that crosses the border, or that would with a route."""
    there = answer.there
    if there is None or answer.target is not None:
        return answer
    path, stored = there.path, answer.stored
    holders = ConnectionCheck(stored, {}).holders(path.hops)
    if path.elsewhere is not None or (holders and all(map(is_foreign, holders))):
        hosts = filter(None, (stored.hosts.get(holder.host or "") for holder in holders))
        vteps = [end.vtep for end in (hosts if path.elsewhere is None else path.elsewhere.via)]
        return await _with_border_faults(records, answer, there.sender, [], vteps)
    if answer.passes or holders:
        return answer
    networks = filter(None, (stored.networks.get(id) for id, _ in path.hops))
    unrouted: list[Network | Router] = [network for network in networks if network.is_shared]
    if not path.hops and path.router is not None and path.router.speaks_bgp:
        unrouted.append(path.router)
    return await _with_border_faults(records, answer, there.sender, unrouted) if unrouted else answer


async def _judge_pair(records: QuestionRecords, pair: Pair, target: str, question: Question) -> WhyVerdict:
    sender, resolved = pair

    async def judge() -> WhyVerdict:
        if resolved.service is not None:
            return await _judge_service(records, sender, resolved, resolved.service, question)
        if resolved.port is not None:
            await records.read_ports([resolved.port])
        for port, address in ((sender, question.from_address), (resolved.port, question.to_address)):
            if port is not None and address is not None and is_switch_port(port):
                records.stored.assume(port, str(spelling.address(address)))
        attempt = _choose_attempt(records.stored, sender, resolved, question)
        if attempt is not None:
            await records.read_path(sender, attempt.source, attempt.target)
        await records.read_snat_addresses()
        unready = await records.unready()
        answer = _judge_both_directions(records.stored, unready, sender, resolved, attempt)
        return _with_refused_name(await _follow_hairpin(records, answer), question)

    receiver = resolved.port or resolved.service
    is_by_name = (
        receiver is not None and target != receiver.id and not (resolved.address or question.to_address)
    )
    answer = await _judge_with_reports(records, judge, is_by_name=is_by_name)
    if resolved.domain and question.to_address is None and answer.denial is not None:
        rules = [rule for rule in records.stored.rules.values() if rule.group in sender.groups]
        for address in stand_ins(resolved.domain, rules):
            within = Pair(sender, _stand_in_target(resolved.domain, address))
            if (
                other := await _judge_pair(records, within, target, replace(question, to_address=address))
            ).passes:
                return other
    return answer if resolved.domain else await _with_faults_towards_border(records, answer)


def _outside_target(sender: Port, name: str, question: Question) -> Target:
    """Return the target for an outside name. Nothing is resolved, because hosts may get other answers."""
    if question.to_address is not None:
        return Target(address=str(spelling.address(question.to_address)), domain=name)
    source = question.from_address or next(iter(sender.ips), "")
    return _stand_in_target(name, domains.SOME_PUBLIC_ADDRESS[6 if ":" in source else 4])


def _stand_in_target(name: str, address: str) -> Target:
    note = f"{name} is an outside name, for which {address} stands in; --to-address names a real address"
    return Target(address=address, note=note, domain=name)


def _with_refused_name(answer: WhyVerdict, question: Question) -> WhyVerdict:
    """Put a refusal of the DNS query before all other reasons."""
    sender, attempt, stored = answer.source, answer.attempt, answer.stored
    if sender is None or attempt is None or attempt.domain is None:
        return answer
    group = name_refused_by(
        sender, attempt.domain, groups=stored.groups.values(), rules=stored.rules.values()
    )
    if group is None:
        rule = None if answer.there is None else answer.there.outward.rule
        if question.to_address is None and rule is not None and rule.domain is not None:
            answer.notes += ("a rule with a domain opens a private address only if it also has --cidr",)
        return answer
    reason = f"security group {group.name!r} restricts DNS, and no rule allows the name {attempt.domain}"
    return replace(answer, reason=reason, refused_by=group)


async def why_from_outside(
    store: Store, client: str, address: str, question: Question, *, project: str = DEFAULT_PROJECT
) -> WhyVerdict:
    """Ask about `question` from a `client` outside to an address there, or to a port or service of `project`.

    Raises Invalid, IntentError, StoreError.
    """
    closed = ""
    if ":" not in address and not address.replace(".", "").isdecimal():
        wanted, version = Entrance("", question.protocol, question.number), spelling.address(client).version
        entrance = await entrance_of(store, project, address, version=version, asked=wanted)
        address, protocol, number, closed = entrance
        question = replace(question, protocol=protocol, number=number)
    asked = Entering(*outside_ends(client, address), question.protocol, question.number, project)
    records = QuestionRecords(store)

    async def judge() -> WhyVerdict:
        entering = await enter(records, asked)
        if closed and not entering.network:
            entering.reason = closed
        return WhyVerdict(
            records.stored,
            target=entering.port,
            attempt=entering.attempt,
            served=entering.served,
            entering=entering,
            reason=entering.reason,
        )

    return await _judge_with_reports(records, judge)


async def _judge_with_reports(
    records: QuestionRecords, judge: Callable[[], Awaitable[WhyVerdict]], *, is_by_name: bool = False
) -> WhyVerdict:
    """Ask, and add the faults that agents report. If a port is down, ask again as if it were up."""
    answer = await judge()
    if refusal := await _feature_refusal(records.store, answer):
        return replace(answer, reason=refusal)
    if not answer.reason:
        reports = Reports(await records.healths(_hosts_on_path(answer)))
        answer.reason = _reported_fault(reports, answer, is_by_name=is_by_name)
        answer = answer if answer.reason else _with_firewalls(reports, answer)
        hosts = answer.stored.hosts.values()
        answer.notes += tuple(note for feature in FEATURE_DIAGNOSIS for note in feature.caveats(hosts))
        return _with_endpoint_notes(answer)
    # A service passes over a backend whose host has failed: that backend is no end of the connection.
    ports = answer.stored.ports
    failed = {
        backend.port
        for backend in answer.stored.backends
        if backend.port in ports and ports[backend.port].host
    }
    down = {id: reason for id, reason in (await records.unready()).items() if id not in failed}
    answer.denial = next(answer.denials(), None)
    if answer.denial or not down:
        return _with_endpoint_notes(answer)
    records.assumed_up = frozenset(down)
    judged = await judge()
    judged.denial = next(judged.denials(), None)
    return _with_endpoint_notes(
        answer if judged.reason == answer.reason else _while_down(judged, answer, down)
    )


async def _feature_refusal(store: Store, answer: WhyVerdict) -> str:
    """Return why a feature keeps one of the ends out of the connection; "" if none does."""
    passages = answer.there, *(choice.there for choice in (answer.served.choices if answer.served else ()))
    is_external = answer.entering is not None or any(
        _is_external(answer.stored, passage) for passage in passages
    )
    is_external |= answer.attempt is not None and answer.attempt.domain is not None
    for port in filter(None, (answer.source, answer.target)):
        for feature in FEATURE_DIAGNOSIS:
            if reason := await feature.refusal(store, port, is_external=is_external):
                return reason
    return ""


def _is_external(stored: Stored, passage: Passage | None) -> bool:
    """Whether a passage leaves by an external network, or ends in one."""
    if passage is None:
        return False
    ends = (stored.networks.get(id) for id, _ in passage.path.hops)
    return passage.leaving is not None or any(
        network is not None and network.physical is not None for network in ends
    )


def _while_down(judged: WhyVerdict, actual: WhyVerdict, down: Mapping[str, str]) -> WhyVerdict:
    """Return the answer that was `judged` as if ports were up, with the reason why they are not."""
    there = judged.there
    if there is not None:
        is_up = there.sender.id not in down
        reason = there.reason or ("" if actual.there is None else actual.there.reason)
        there = replace(there, is_sender_up=is_up, reason=reason)
    reasons = dict.fromkeys(filter(None, (judged.reason, actual.reason)))
    for network in judged.stored.networks.values():
        if all(f"'plait network set {network.name} --enabled" in reason for reason in reasons):
            reasons = dict.fromkeys([judged.reason or actual.reason])  # The ports are down for that reason.
    names = tuple(sorted(judged.stored.name_of("station", id) for id in down))
    shown = ", ".join(map(repr, names[:3])) + (", ..." if len(names) > 3 else "")
    verdict = "judged as if these ports were up" if judged.reason else "it passes once these ports are up"
    judged.there, judged.down, judged.is_only_down = there, names, not judged.reason
    judged.reason, judged.notes = "; besides, ".join(reasons), (f"{verdict}: {shown}", *judged.notes)
    return judged


def _hosts_on_path(answer: WhyVerdict) -> list[str]:
    leaving = None if answer.there is None else answer.there.leaving
    entered = (port for port, _ in _ingress_ports(answer.entering))
    parts = answer.source, answer.target, *entered, leaving, answer.entering
    return [part.host for part in parts if part is not None and part.host]


def _with_firewalls(reports: Reports, answer: WhyVerdict) -> WhyVerdict:
    """Add the reports about the firewalls behind the host uplink.

    They are conditions, not reasons: a host judges its rules for one typical packet, not for this one.
    """
    entering, leaving = answer.entering, None if answer.there is None else answer.there.leaving
    blocking, notes = [], answer.notes
    if leaving is not None and leaving.is_forwarded and entering is None:
        blocking.append((leaving.host, reports.of_egress(leaving.host)))
    if entering is not None and entering.on_link is not None:
        blocking.append((entering.host, reports.of_closed_port(entering.host, entering.listener)))
        notes += (f"the firewall of host {entering.host!r}, such as its chain DOCKER-USER, decides first",)
    firewalls = tuple(
        f"the firewall of host {host!r} has an exception for it, because that host reports: {report}"
        for host, report in blocking
        if report
    )
    return replace(answer, firewalls=firewalls, notes=notes)


def _reported_fault(reports: Reports, answer: WhyVerdict, *, is_by_name: bool) -> str:
    """Return a fault on the path that only a host's agent sees; "" if there is none."""
    sender, entering = answer.source, answer.entering
    leaving = None if answer.there is None else answer.there.leaving
    entered = [port for port, _ in _ingress_ports(entering)]
    ends = [port for port in (sender, answer.target, *entered) if port is not None]
    faults = [reports.of_container(port, NO_DEFAULT_ROUTE) for port in entered]
    faults += map(reports.of_machine, ends)
    if sender is not None and is_by_name and (answer.target is None or answer.target.host != sender.host):
        fault = reports.of_container(sender, NO_REMOTE_NAMES)
        faults.append(fault and f"it is reachable only by its address: {fault}")
    if sender is not None and leaving is not None and leaving.router:
        faults.append(reports.of_container(sender, NO_DEFAULT_ROUTE))
    if leaving is not None:
        faults.append(reports.of_gateway(leaving.host, leaving.network, leaving.next_hop))
    if entering is not None:
        faults.append(reports.of_gateway(entering.host, entering.network, entering.last_hop))
    if entering is not None and entering.on_link is not None:
        faults.append(reports.of_listener(entering.host, entering.listener))
    return next(filter(None, faults), "")


async def _judge_service(
    records: QuestionRecords, sender: Port, resolved: Target, service: Service, question: Question
) -> WhyVerdict:
    wanted = question.to_address if not resolved.address else resolved.address
    question = replace(question, to_address=wanted)
    attempt = _choose_attempt(records.stored, sender, resolved, question)
    await records.read_service(service.id)
    if attempt is not None:
        for address in backend_addresses(records.stored, service, attempt.target):
            await records.read_path(sender, attempt.source, address)
    await records.read_snat_addresses()
    answer = WhyVerdict(
        records.stored, sender, attempt=attempt, notes=(resolved.note,) if resolved.note else ()
    )
    if attempt is None:
        answer.reason = no_common_version(sender, service)
        return answer
    answer.served = ServiceCheck(records.stored, await records.unready()).from_inside(
        sender, service, attempt
    )
    answer.reason = answer.served.reason
    if not attempt.protocol.has_ports and not answer.reason:
        answer.notes += ("the sender's host answers pings of a service; --port asks about its backends",)
    return answer


async def _follow_hairpin(records: QuestionRecords, answer: WhyVerdict) -> WhyVerdict:
    """Follow a connection that left for an outside address of ours as it comes in again."""
    there, attempt, receiver = answer.there, answer.attempt, answer.target
    leaving = None if there is None else there.leaving
    if there is None or leaving is None or attempt is None or answer.reason:
        return answer
    is_ours = await records.is_ours_outside(attempt.target)
    is_of_host = any(attempt.target in host.addresses for host in answer.stored.hosts.values())
    entering = None
    if leaving.source and (is_ours or is_of_host or receiver is not None):
        asked = Entering(leaving.source, attempt.target, attempt.protocol, attempt.number)
        entering = await enter(records, asked)
    stored = records.stored
    if receiver is not None and (entering is None or entering.port != receiver):
        start = f"router {leaving.router!r}" if leaving.router else f"port {there.sender.name!r}"
        reason = f"{start} has no route to {receiver.name!r}: it leaves for network {leaving.network!r}"
        return replace(answer, reason=reason)
    if entering is None or not (is_ours or receiver is not None or entering.on_link is not None):
        return answer
    if not entering.reason and entering.attempt is None and _stays_in_switch(leaving, entering):
        reason = f"host {entering.host!r} answers pings of {attempt.target} only if they come by its uplink"
        entering = replace(entering, reason=f"{reason}, and this one leaves by that host")
    if not entering.reason and entering.attempt is not None and entering.attempt.target == leaving.source:
        reason = f"it returns to its sender with the source {leaving.source}, because no router translates it"
        entering = replace(entering, reason=reason)
    notes = answer.notes
    if (
        entering.arrival is not None
        and entering.arrival.reason
        and _shares_group(there.sender, entering, stored)
    ):
        notes += ("it comes in from outside, where its sender is a member of no security group",)
        if not leaving.router and entering.port is not None and entering.port.network != there.sender.network:
            notes += ("members count between physical networks with the same --vrf, unless subnets overlap",)
    return replace(answer, entering=entering, reason=entering.reason, notes=notes)


def _stays_in_switch(leaving: Leaving, entering: Entering) -> bool:
    """Whether a connection comes in where it would leave, so that it never reaches the uplink."""
    host = entering.host
    if entering.next_hop and leaving.next_hop != entering.next_hop:
        # It is not sent to the router. An endpoint's own host takes only IPv6 for it.
        host = entering.port.host or "" if entering.port is not None and ":" in entering.address else ""
    return (leaving.host, leaving.network) == (host, entering.network)


def _shares_group(sender: Port, entering: Entering, stored: Stored) -> bool:
    """Whether a rule of the receiver names a security group of the sender."""
    groups = () if entering.port is None else entering.port.groups
    return any(rule.group in groups and rule.remote_group in sender.groups for rule in stored.rules.values())


def _with_endpoint_notes(answer: WhyVerdict) -> WhyVerdict:
    """Add a note if the connection is forwarded to an address that the endpoint does not have.

    Add one, too, for each end that has a path which Plait does not judge, or that does not run.
    """
    stored = answer.stored
    subnets = {id: subnet.name for id, subnet in stored.subnets.items()}
    notes = [
        missing_address(port, address, stored.replaced_at(port)[address], subnets)
        for port, address in _reached_ports(answer)
        if address in stored.replaced_at(port)
    ]
    notes += (
        unfiltered_note(port) for port in (answer.source, answer.target) if port and port.foreign_networks
    )
    notes += (
        f"{name} does not run, so it is judged by its security groups, with an unused address"
        for name in answer.not_running
    )
    notes += confined.notes(stored, answer.source, answer.target)
    return replace(answer, notes=tuple(dict.fromkeys((*answer.notes, *notes))))


def _reached_ports(answer: WhyVerdict) -> Iterator[tuple[Port, str]]:
    """Yield the ports where it may end, with the address that it arrives at."""
    if answer.there is not None and answer.attempt is not None:
        yield from ((arrival.port, answer.attempt.target) for arrival in answer.there.arrivals)
    yield from _ingress_ports(answer.entering)
    yield from _backend_ports(answer.served)


def _ingress_ports(entering: Entering | None) -> Iterator[tuple[Port, str]]:
    if entering is None:
        return
    if entering.port is not None and entering.attempt is not None:
        yield entering.port, entering.attempt.target
    yield from _backend_ports(entering.served)


def _backend_ports(served: Served | None) -> Iterator[tuple[Port, str]]:
    for choice in () if served is None else served.choices:
        if choice.state.port is not None and choice.attempt is not None:
            yield choice.state.port, choice.attempt.target


def _choose_attempt(stored: Stored, sender: Port, resolved: Target, question: Question) -> Attempt | None:
    """Return the connection to try; None if the ends have no addresses of one IP version."""
    sources = _addresses(sender, stored.ips_of(sender), question.from_address)
    targets = [resolved.address]
    if resolved.port is not None:
        targets = _addresses(resolved.port, stored.ips_of(resolved.port), question.to_address)
    elif resolved.service is not None:
        targets = _addresses(resolved.service, resolved.service.ips, question.to_address)
    pairs = [(one, other) for one in sources for other in targets if (":" in one) == (":" in other)]
    if not pairs:
        return None
    return replace(first_packet(*pairs[0], question.protocol, question.number), domain=resolved.domain)


def _addresses(end: Port | Service, addresses: Sequence[str], wanted: str | None) -> list[str]:
    """The addresses of an end that come into question. Raises NoAddress, Invalid."""
    if wanted is None:
        return list(addresses)
    address = spelling.address(wanted)
    pairs = end.address_pairs if isinstance(end, Port) else ()
    if str(address) not in addresses and not any(address in checks.prefix(pair.prefix) for pair in pairs):
        listed = ", ".join(addresses) or "none"
        raise NoAddress(
            f"{end.kind} {end.name!r} does not have {address}", f"choose one that it has: {listed}"
        )
    return [str(address)]


def _judge_both_directions(
    stored: Stored, unready: dict[str, str], sender: Port, resolved: Target, attempt: Attempt | None
) -> WhyVerdict:
    """Weigh both directions."""
    there, back, receiver, is_final = None, None, resolved.port, False
    notes = [resolved.note] if resolved.note else []
    if attempt is None:
        reason = no_common_version(sender, receiver)
    else:
        check = ConnectionCheck(stored, unready)
        there = check.request(sender, attempt)
        if (closed := _explain_separate(stored, sender, receiver)) and not there.path.hops:
            there, is_final = replace(there, path=PacketPath(reason=closed), reason=closed), True
        notes += [there.hop.note] if there.hop.note else []
        notes += [there.leaving.note] if there.leaving is not None and there.leaving.note else []
        if len(there.path.hops) > 1:
            notes.append("one of several next hops, chosen by a hash: the answer is the same for all of them")
        reason = there.failure or _explain_other_receiver(there, receiver)
        answerers = [
            arrival.port for arrival in there.arrivals if attempt.target in stored.ips_of(arrival.port)
        ]
        for feature in FEATURE_DIAGNOSIS if answerers else ():
            detour = feature.detour(stored, unready, (sender, answerers[0]), attempt)
            notes += () if reason else detour.notes
            reason = reason or detour.reason
        if not reason and answerers:
            back = check.answer(answerers[0], attempt)
            reason = f"its answer does not come back: {back.failure}" if not back.passes else ""
        elif not reason and not there.path.is_answered and there.leaving is None:
            notes.append("it is forwarded from there; its answer is not known")
    return WhyVerdict(
        stored, sender, receiver, attempt, there, back, reason=reason, notes=tuple(notes), is_final=is_final
    )


def _explain_separate(stored: Stored, sender: Port, receiver: Port | None) -> str:
    """Why a router is no remedy for two ports without a path; "" if it is one."""
    if receiver is None or receiver.network == sender.network:
        return ""
    if by_compose := remedy.share_network(stored, sender, receiver):
        return f"they share no network: {by_compose}"
    ends = (stored.networks.get(port.network) for port in (sender, receiver))
    internal = next((network for network in ends if network is not None and network.is_internal), None)
    return "" if internal is None else ": ".join(no_router_on(internal))


def _explain_other_receiver(there: Passage, receiver: Port | None) -> str:
    if (
        receiver is None
        or there.leaving is not None
        or there.hop.is_port
        or any(arrival.port.id == receiver.id for arrival in there.arrivals)
    ):
        return ""
    others = ", ".join(repr(arrival.port.name) for arrival in there.arrivals) or "the router itself"
    return f"it reaches {others} instead of {receiver.name!r}"
