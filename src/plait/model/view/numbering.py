"""Numbers that this host assigns to objects in its view: new objects get one, removed objects release theirs.

Compiling allocates nothing, so each change of a view is followed by `renumber`, and its result is applied.
The same view and the same numbers before give the same numbers after.
"""

from collections.abc import Iterable, Iterator

from plait.model.entities import LiveHost, Network
from plait.model.numbers import Space, assign
from plait.model.routing.external import HostSnatAddresses
from plait.model.routing.routers import Router
from plait.model.security.policy import Group
from plait.model.services import Backend, Service
from plait.model.view.direct import numbers_of
from plait.model.view.hooks import FEATURE_VIEW
from plait.model.view.kinds import Numbering
from plait.model.view.metering import LIMITED, may_differ, meters_wanted
from plait.model.view.records import Change, DirectHere, Key, KeyKind, Number, Uplinks
from plait.model.view.view import (
    CHECK,
    CONJUNCTION,
    DIRECT,
    LOG,
    METER,
    MULTICAST,
    POLICY,
    SERVICE,
    SHARED_ZONE,
    View,
)

MULTICAST_GROUPS = Space(1, 0x7FFFFFFE)
"""OpenFlow group ids; apps derive those above from the numbers of networks, routers and services."""
POLICIES = Space(1, 0xFFFF)
CONJUNCTIONS = Space(1, 0xFFFFFFFE)
SERVICES = Space(1, 0xFFFFFF)
LOGS = CHECKS = Space(1, 0x3FFF)
SHARED_ZONES = Space(0x8000, 0xFFFF)
"""See `flows/zones.py`."""
METERS = Space(1000, 0xFFFF)
"""OpenFlow meter ids; lower ones limit the packets for the agent and for the host's services."""


def renumber(view: View, dirty: Iterable[Key], *, is_complete: bool = True) -> list[Change]:
    """Return the numbers that change with what is dirty, the released ones first.

    An owner gets no number if all of its space are in use; then it has no flows that need one. While the view
    is incomplete, no number is released: its owner from before a restart may still arrive, and keeps its
    number then. Call `give_back` once the view is complete.
    """
    dirty = set(dirty)
    networks: set[str] = set()
    kinds: set[KeyKind] = set()
    for key in dirty:
        kinds.add(key.kind)
        if key.kind == "subscribers":
            networks.add(key.id)
    changes: list[Change] = []

    def reassign(space: str, numbers: Space, owners: Iterable[str]) -> None:
        current = _of_space(view, space)
        wanted = {*owners, *(() if is_complete else current)}
        if current.keys() != wanted:
            changes.extend(_changes(space, current, assign(numbers, current, wanted)))

    if networks:
        elsewhere = {
            each.owner for each in view.numbers(MULTICAST) if each.owner.split("/", 1)[0] not in networks
        }
        reassign(MULTICAST, MULTICAST_GROUPS, (*elsewhere, *groups_wanted(view, networks)))
    for touching, space, numbers, owners in _numberings():
        if kinds & touching:
            reassign(space, numbers, owners(view))
    if may_differ(view, dirty):
        reassign(METER, METERS, meters_wanted(view))
    if kinds & _TOUCHING_DIRECT:
        changes += _renumber_direct(view, is_complete=is_complete)
    return changes


def give_back(view: View) -> list[Change]:
    """Return the changes that release the unused numbers of a view that has become complete."""
    networks = {owner.split("/", 1)[0] for owner in _of_space(view, MULTICAST)}
    subscribers = {Key("subscribers", network) for network in networks}
    spaces = {Key(kind, "") for each in _numberings() for kind in each.touching}
    return renumber(view, {*spaces, Key(LIMITED, ""), Key("direct here", ""), *subscribers})


def groups_wanted(view: View, networks: Iterable[str]) -> Iterator[str]:
    """The multicast groups of `networks` with subscribers."""
    for network in networks:
        for address in view.subscribers(network):
            yield f"{network}/{address}"


def _policies_wanted(view: View) -> Iterable[str]:
    """Return the combinations of security groups that ports of this host are in."""
    return view.sets("policy")


def _conjunctions_wanted(view: View) -> Iterable[str]:
    """Return the sets that rules refer to, by rank."""
    return view.sets("uses")


def _services_wanted(view: View) -> Iterator[str]:
    """The ports of services."""
    for service in view.all(Service):
        for port in service.balanced_ports:
            yield f"{service.id}/{port.protocol}/{port.number}"


def _checks_wanted(view: View) -> Iterator[str]:
    """Yield the backends by address that have a health check."""
    for address in view.sets("backends at address"):
        for id, backend in view.members("backends at address", address).items():
            service = view.get(Service, backend.service) if isinstance(backend, Backend) else None
            if isinstance(backend, Backend) and service is not None and backend.check_in(service):
                yield id


def _logs_wanted(view: View) -> Iterator[str]:
    """Return the projects with security groups or rules that log."""
    return (group.project for id in view.sets("logging") if (group := view.get(Group, id)) is not None)


def _shared_zones_wanted(view: View) -> Iterator[str]:
    """Yield the owners of shared zones: SNAT addresses, published services, gateway routers, the border."""
    for each in view.all(HostSnatAddresses):
        yield f"exit/{each.network}"
        yield f"published/{each.network}"
        yield f"translated/{each.network}"
    for router in view.all(Router):
        if router.gateway is not None and view.host in router.gateway.hosts:
            yield f"router/{router.id}"
    if (here := view.get(LiveHost, view.host)) is not None and here.border:
        yield from (f"border/{network}" for network in view.sets("services"))


_SPACES = (
    Numbering({"policy"}, POLICY, POLICIES, _policies_wanted),
    Numbering({"ranks"}, CONJUNCTION, CONJUNCTIONS, _conjunctions_wanted),
    Numbering({"service"}, SERVICE, SERVICES, _services_wanted),
    Numbering({"service", "backends at address"}, CHECK, CHECKS, _checks_wanted),
    Numbering({"logging", "group"}, LOG, LOGS, _logs_wanted),
    Numbering({"exit", "router", "host", "service"}, SHARED_ZONE, SHARED_ZONES, _shared_zones_wanted),
)


def _numberings() -> Iterator[Numbering]:
    yield from _SPACES
    for each in FEATURE_VIEW:
        yield from each.numberings


_TOUCHING_DIRECT: set[KeyKind] = {"direct here", "uplinks", "network", "ports of network"}


def _renumber_direct(view: View, *, is_complete: bool) -> Iterator[Change]:
    """Number the ports of direct networks, if packets can arrive at this host's ranges."""
    current, here = _of_space(view, DIRECT), view.get(DirectHere, "")
    if here is None:
        return _changes(DIRECT, current, {})
    ports = set() if is_complete else set(current)
    if here.link.physical in dict((view.get(Uplinks, "") or Uplinks()).ofports):
        networks = (view.get(Network, id) for id in view.sets("ports of network"))
        ports.update(
            *(view.members("ports of network", each.id) for each in networks if each and each.is_direct)
        )
    return _changes(DIRECT, current, numbers_of(here.link, current, ports))


def _of_space(view: View, space: str) -> dict[str, int]:
    numbers = view.members("numbers", space).values()
    return {each.owner: each.number for each in numbers if isinstance(each, Number)}


def _changes(space: str, current: dict[str, int], assigned: dict[str, int]) -> Iterator[Change]:
    for owner in sorted(current.keys() - assigned.keys()):
        yield Change(Number, f"{space}/{owner}", None)
    for owner, given in assigned.items():
        if current.get(owner) != given:
            number = Number(space, owner, given)
            yield Change(Number, number.id, number)
