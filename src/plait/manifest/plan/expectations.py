"""Checking the expectations of files against the project as the files would leave it.

Rule 1: a name means every group, container, port and service that has it, and all their endpoints.
Rule 2: `reaches` holds if all packets pass between all endpoints, in one IP version. `never` holds if no
packet passes between any of them.
Rule 3: an unknown name is an error, because nothing would ever reach a typo.
Rule 4: a client outside reaches a site if the site admits it, and the proxies reach the backends.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import product
from typing import NamedTuple

from plait.manifest.kinds.expectations import ExpectationObject, ExpectedEnd, parse_end
from plait.manifest.plan.changes import Expectation
from plait.manifest.plan.traffic import BITS
from plait.manifest.plan.verdicts import Party, ProjectJudge, Ruling, packets_of
from plait.manifest.text.reading import Entry, Statement, suggestion
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.engines.containers import container_key
from plait.model.routing.topology import Span, span
from plait.model.security import domains
from plait.model.security.expected_drops import ExpectedDrop, NamedEnd
from plait.model.security.policy import Protocol
from plait.model.security.sites import Site
from plait.model.services import ANY_PORT, Backend, Service

INTERNET = "internet"


class _Target(NamedTuple):
    """A party, and the packets that it gets: a service changes their port."""

    party: Party
    protocol: Protocol
    ports: tuple[int, int] | None


def is_expectation(statement: Entry) -> bool:
    return isinstance(statement, Statement) and isinstance(statement.object, ExpectationObject)


def checked(statements: Sequence[Entry], judge: ProjectJudge) -> Iterator[Expectation]:
    """Yield the result for each source and destination of the expectations. Raises Misstated."""
    for statement in statements:
        if not isinstance(statement, Statement) or not isinstance(
            stated := statement.object, ExpectationObject
        ):
            continue
        if not stated.from_ or not (stated.reaches or stated.never):
            raise statement.place.error("nothing is expected", "write 'from', and 'reaches' or 'never'")
        claims = (
            *(("reaches", each, _against_reaches) for each in stated.reaches),
            *(("never reaches", each, _against_never) for each in stated.never),
        )
        for source, (verb, target, fault_of) in product(stated.from_, claims):
            try:
                failure = fault_of(judge, parse_end(source), parse_end(target))
            except Invalid as error:
                raise statement.error(error) from None
            place = f"{statement.place.file}:{statement.place.line}"
            yield Expectation(place=place, text=f"{source} {verb} {target}", failure=failure)


def warnings(statements: Sequence[Entry], judge: ProjectJudge) -> Iterator[str]:
    """Yield the sites by which visitors get to an endpoint that they `never` reach. `checked` comes first."""
    for statement in statements if judge.sites else ():
        if isinstance(statement, Statement) and isinstance(stated := statement.object, ExpectationObject):
            for source, target in product(stated.from_, stated.never):
                for site in _exposing(judge, parse_end(source), parse_end(target)):
                    yield f"{statement.place}: {source} reaches {target} through the site {site.name}"


def expected_drops(statements: Sequence[Entry], judge: ProjectJudge) -> dict[str, list[ExpectedDrop]]:
    """Return the connections within the project that must never pass, by source. `checked` comes first."""
    drops: dict[str, list[ExpectedDrop]] = {}
    for statement in statements:
        if isinstance(statement, Statement) and isinstance(stated := statement.object, ExpectationObject):
            for source in stated.from_:
                drops.setdefault(source, []).extend(
                    ExpectedDrop(source, sender, receiver, protocol, ports)
                    for sender, _, _ in _named_inside(judge, parse_end(source))
                    for target in map(parse_end, stated.never)
                    for receiver, protocol, ports in _named_inside(judge, target)
                )
    return drops


def _named_inside(
    judge: ProjectJudge, end: ExpectedEnd
) -> Iterator[tuple[NamedEnd, Protocol, tuple[int, int] | None]]:
    """A name also stands for later members. A service stands for its present backends, at their ports."""
    if end.name == INTERNET or _site(judge, end):
        return
    if end.kind != "service":
        yield NamedEnd(end.name, end.kind), end.protocol, end.ports
    for service in judge.entities.own(Service):
        if service.name == end.name and end.kind in ("", "service"):
            for party, protocol, ports in _backends(judge, service, end):
                yield NamedEnd(party.name), protocol, ports


def _exposing(judge: ProjectJudge, source: ExpectedEnd, target: ExpectedEnd) -> Iterator[Site]:
    visitors = _visitors(judge, source)
    for site in judge.sites.values():
        if target.name not in judge.sites and any(map(site.admits_some, visitors)):
            proxies, backends = _behind(judge, site)
            named = [
                backend
                for backend, each in product(backends, _targets(judge, target))
                if backend.party.name == each.party.name and _has_tcp_port(each, backend.ports or ())
            ]
            if _reached(judge, proxies, named):
                yield site


def _against_reaches(judge: ProjectJudge, source: ExpectedEnd, target: ExpectedEnd) -> str | None:
    if not (site := _site(judge, target)) or not (visitors := _visitors(judge, source)):
        return _unreached(judge, *_ends(judge, source, target))
    if not _has_tcp_port(target, site.listens):
        return f"a site has only the TCP ports {' and '.join(map(str, site.listens))}"
    if not all(map(site.admits_all, visitors)):
        return f"{site.name} admits only {', '.join(site.clients or ()) or 'devices'}"
    return _unreached(judge, *_behind(judge, site))


def _against_never(judge: ProjectJudge, source: ExpectedEnd, target: ExpectedEnd) -> str | None:
    """A site that admits the client counts as reached, because its backends may start at any time."""
    if not (site := _site(judge, target)) or not (visitors := _visitors(judge, source)):
        return _reached(judge, *_ends(judge, source, target))
    if _has_tcp_port(target, site.listens) and any(map(site.admits_some, visitors)):
        return f"{site.name} admits {', '.join(site.clients or ['everybody'])}"
    return None


def _site(judge: ProjectJudge, end: ExpectedEnd) -> Site | None:
    """Return the site that an end names, unless something inside the project has that name."""
    if end.kind or end.name not in judge.sites or end.name in judge.entities.names(Service).values():
        return None
    return None if any(_inside(judge, end)) else judge.sites[end.name]


def _visitors(judge: ProjectJudge, source: ExpectedEnd) -> list[Span]:
    """Return the prefixes of an end that is outside; none for any other. Raises Invalid."""
    if all(_is_outside(each.party) for each in _targets(judge, source)):
        if source.name == INTERNET:
            return [Span(version, 0, 0) for version in BITS]
        with suppress(Invalid):
            return [span(str(checks.prefix(source.name)))]
    return []


def _behind(judge: ProjectJudge, site: Site) -> tuple[list[Party], list[_Target]]:
    """Return the proxies of a site, and its backends."""
    end = ExpectedEnd("service", site.service.name, Protocol.TCP, (site.port.number, site.port.number))
    return judge.proxies(site), list(_backends(judge, site.service, end))


def _has_tcp_port(end: ExpectedEnd | _Target, numbers: Sequence[int]) -> bool:
    first, last = end.ports or (0, 0xFFFF)
    return end.protocol in (Protocol.ANY, Protocol.TCP) and any(first <= each <= last for each in numbers)


def _unreached(judge: ProjectJudge, sources: Sequence[Party], targets: Sequence[_Target]) -> str | None:
    """Return a connection that does not pass, unless all do in one IP version."""
    failures = []
    for version in BITS:
        if rulings := list(_rulings(judge, sources, targets, version)):
            failure = next((f"{text}: {each.reason}" for text, each in rulings if not each.passes), None)
            if failure is None:
                return None
            failures.append(failure)
    return next(iter(failures), "they have no addresses of one IP version, or no backend serves that port")


def _reached(judge: ProjectJudge, sources: Sequence[Party], targets: Sequence[_Target]) -> str | None:
    """Return a connection that passes, if one does."""
    rulings = (each for version in BITS for each in _rulings(judge, sources, targets, version))
    return next((f"{text} passes" for text, each in rulings if each.passes), None)


def _rulings(
    judge: ProjectJudge, sources: Sequence[Party], targets: Sequence[_Target], version: int
) -> Iterator[tuple[str, Ruling]]:
    """Yield the verdicts in an IP version that both sides have, each behind the text of its connection."""
    sources = [each for each in sources if _concerns(each, version)]
    targets = [each for each in targets if _concerns(each.party, version)]
    if any(each.of_version(version) for each in sources) and any(
        each[0].of_version(version) for each in targets
    ):
        for source, (target, protocol, ports) in product(sources, targets):
            for each in judge.rulings(source, target, packets_of(protocol, ports, version), version):
                yield f"{source.name} -> {target.name} ({each.packet})", each


def _concerns(party: Party, version: int) -> bool:
    """Whether a party counts in an IP version: an endpoint does even if it lacks such an address."""
    return bool(party.of_version(version)) or not _is_outside(party)


def _is_outside(party: Party) -> bool:
    return any(each.port is None for each in party.places)


def _ends(judge: ProjectJudge, source: ExpectedEnd, target: ExpectedEnd) -> tuple[list[Party], list[_Target]]:
    """Return the parties of two ends. Raises Invalid."""
    sources = [each.party for each in _targets(judge, source)]
    if any(place.domain for each in sources for place in each.places):
        raise _unknown(judge, source)
    targets = _targets(judge, target)
    if any(map(_is_outside, sources)) and any(_is_outside(each.party) for each in targets):
        raise Invalid(f"{source.name} and {target.name} are both outside", "name one end in the project")
    if target.name == INTERNET and any(_is_outside(each.party) for each in targets):
        named = judge.named(domains.ANY_NAME)[1:]
        targets += (_Target(each, target.protocol, target.ports) for each in named)
    return sources, targets


def _targets(judge: ProjectJudge, end: ExpectedEnd) -> list[_Target]:
    services = [each for each in judge.entities.own(Service) if each.name == end.name]
    services = services if end.kind in ("", "service") else []
    parties = list(_inside(judge, end))
    if not parties and not services:
        parties = _by_address(judge, end)
    direct = (_Target(each, end.protocol, end.ports) for each in parties)
    return [*direct, *(target for each in services for target in _backends(judge, each, end))]


def _inside(judge: ProjectJudge, end: ExpectedEnd) -> Iterator[Party]:
    kind, name = end.kind, end.name
    if kind in ("", "group") and (group := judge.groups.get(name)) is not None:
        members = judge.endpoints(each for each in judge.ports.values() if group.id in each.groups)
        members += (judge.stand_in(each) for each in group.containers if not judge.containers[each])
        yield from members or [judge.stand_in(name, [name])]
    if kind in ("", "container"):
        running = judge.endpoints(judge.running.ports(name))
        yield from running or ([judge.stand_in(name)] if name in judge.containers else [])
    if kind in ("", "port") and (port := judge.ports.get(name)) is not None:
        beside = (each for each in judge.ports.values() if container_key(each) == container_key(port))
        yield from judge.endpoints(beside if kind == "" and port.workload is not None else [port])


def _backends(judge: ProjectJudge, service: Service, end: ExpectedEnd) -> Iterator[_Target]:
    backends = {each.key: each for each in judge.entities.all(Backend) if each.service == service.id}
    found = [
        (backends[each.id], judge.endpoints([each])) for each in judge.ports.values() if each.id in backends
    ]
    for each in (each for each in backends.values() if each.port is None):
        found += ((each, _at_prefix(judge, span(address))) for address in each.ips)
    first, last = end.ports or (0, 0xFFFF)
    for backend, parties in found:
        for party, port in product(parties, backend.served(service)):
            if end.protocol not in (Protocol.ANY, port.protocol):
                continue
            if port.number == ANY_PORT:
                yield _Target(party, port.protocol, (first, last))
            elif first <= port.number <= last:
                yield _Target(party, port.protocol, (port.target, port.target))


def _at_prefix(judge: ProjectJudge, prefix: Span) -> list[Party]:
    ports = [each for each in judge.ports.values() if any(prefix.covers(span(ip)) for ip in each.ips)]
    return judge.endpoints(ports) or judge.within(prefix)


def _by_address(judge: ProjectJudge, end: ExpectedEnd) -> list[Party]:
    """Return the parties of an address, a prefix, a DNS name or the internet. Raises Invalid."""
    if not end.kind:
        if end.name == INTERNET:
            return judge.internet()
        with suppress(Invalid):
            return _at_prefix(judge, span(str(checks.prefix(end.name))))
        with suppress(Invalid):
            return judge.named(domains.domain(end.name))
    raise _unknown(judge, end)


def _unknown(judge: ProjectJudge, end: ExpectedEnd) -> Invalid:
    known = (
        *judge.groups,
        *judge.containers,
        *judge.ports,
        *judge.entities.names(Service).values(),
        INTERNET,
    )
    way_out = suggestion(end.name, set(known) - {end.name}) or "describe it, or correct the name"
    kinds = end.kind or "group, container, port or service"
    return Invalid(f"there is no {kinds} {end.name!r} in the files or the project", way_out)
