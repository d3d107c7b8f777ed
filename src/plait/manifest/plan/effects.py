"""The traffic that the change of an object allows or blocks.

Each state of an object has facts that open or close. A change opens by an opening fact that it adds, and by a
closing fact that it removes. The facts are of one object, so another one may still stop the packets.
"""

from collections.abc import Iterator
from typing import NamedTuple

from plait.manifest.kinds.networks import NetworkObject
from plait.manifest.kinds.objects import Key, Object, World
from plait.manifest.kinds.outside import FloatingObject, PublishedObject
from plait.manifest.kinds.policy import ConnectionObject, GroupObject, PrefixObject, RuleObject
from plait.manifest.kinds.ports import PortObject
from plait.manifest.kinds.routers import GatewayObject, InterfaceObject, PeerObject, RouteObject
from plait.manifest.kinds.services import BackendObject
from plait.model.policy import Action

_BARRIERS = (RuleObject, PrefixObject, ConnectionObject)
"""The kinds that close by their existence. Closing facts of other kinds only restrict their own packets."""


class _Fact(NamedTuple):
    opens: bool
    text: str


class Effects:
    """The effects of changes from the `old` objects to the `new` ones."""

    def __init__(self, old: World, new: World) -> None:
        self._old, self._new = _State(old), _State(new)

    def of(self, before: Object | None, after: Object | None) -> tuple[list[str], list[str]]:
        """Return sentences without a subject: those that open, and those that close."""
        old = [] if before is None else list(self._old.facts(before))
        new = [] if after is None else list(self._new.facts(after))
        if isinstance(before, PortObject) and isinstance(after, PortObject):
            old += (*_place(before), *self._restrictions(before, after))
            new += _place(after)
            new += (_Fact(True, f"gets {each}") for each in _new_addresses(before, after))
        elif isinstance(before, PortObject):
            old = []
        thing = before or after
        is_barrier = thing is not None and (isinstance(thing, _BARRIERS) or thing.closes is not None)
        if (before is None or after is None) and not is_barrier:
            old, new = ([each for each in facts if each.opens] for facts in (old, new))
        changed = [each for each in new if each not in old]
        changed += (_Fact(not each.opens, f"no longer {each.text}") for each in old if each not in new)
        return [each.text for each in changed if each.opens], [
            each.text for each in changed if not each.opens
        ]

    def _restrictions(self, before: PortObject, after: PortObject) -> Iterator[_Fact]:
        """Yield the groups that a port leaves, if they deny packets that its other groups do not."""
        others = [self._new.groups[name] for name in after.groups]
        for name in before.groups:
            group = self._old.groups[name]
            is_stricter = others and any(
                getattr(group, way) is Action.DENY
                and all(getattr(each, way) is Action.ALLOW for each in others)
                for way in ("ingress", "egress")
            )
            if name not in after.groups and (is_stricter or group.key in self._old.denying):
                yield _Fact(False, f"has its packets denied by group {name}")


def _place(port: PortObject) -> Iterator[_Fact]:
    yield _Fact(True, f"belongs to network {port.network}")
    yield from (_Fact(True, f"belongs to group {name}") for name in port.groups)
    yield from (_Fact(True, f"sends from {pair}") for pair in port.address_pairs)


def _new_addresses(before: PortObject, after: PortObject) -> Iterator[str]:
    yield from (f"address {each}" for each in after.addresses or () if each not in (before.addresses or ()))
    yield from (f"an address of {prefix}" for prefix in after.subnets)


class _State:
    """The objects before or after the change. `allowing` and `denying`: those that such rules refer to."""

    def __init__(self, world: World) -> None:
        self.groups = world.section(GroupObject)
        self.allowing: set[Key] = set()
        self.denying: set[Key] = set()
        self._published = {each.service for each in world.section(PublishedObject).values()}
        for each in world:
            if isinstance(each, RuleObject):
                (self.allowing if each.action is Action.ALLOW else self.denying).update(each.needs)
            elif isinstance(each, ConnectionObject) and each.disconnect:
                self.denying.update(each.needs)

    def facts(self, thing: Object) -> Iterator[_Fact]:
        if not getattr(thing, "enabled", True) and not thing.exposes:
            yield _Fact(False, "drops all packets")
        yield from self._filters(thing)
        if thing.closes is not None:
            yield _Fact(False, thing.closes)
        if (way := self._way(thing)) is not None:
            yield _Fact(True, way)

    def _filters(self, thing: Object) -> Iterator[_Fact]:
        match thing:
            case RuleObject():
                yield _Fact(thing.action is Action.ALLOW, thing.effect)
            case GroupObject():
                if thing.ingress is Action.ALLOW:
                    yield _Fact(True, "allows incoming packets that no rule matches")
                if thing.egress is Action.DENY:
                    yield _Fact(False, "denies outgoing packets that no rule matches")
                if thing.isolated:
                    yield _Fact(False, "isolates its members from each other")
            case PrefixObject():
                if Key(thing.part_of, thing.owner) in self.allowing:
                    yield _Fact(True, f"counts for the rules that allow addresses {thing.owner}")
                if Key(thing.part_of, thing.owner) in self.denying:
                    yield _Fact(False, f"counts for the rules that deny addresses {thing.owner}")
            case ConnectionObject():
                yield _Fact(bool(thing.connect), f"{'connects' if thing.connect else 'separates'} the two")
                yield from (_Fact(True, f"lets {each} send to the other") for each in thing.egress or ())
            case PortObject() if not thing.port_security:
                yield _Fact(True, "passes every packet, because its port security is off")
            case PortObject() if not thing.groups and self.groups:
                yield _Fact(True, "passes every packet, because it is in no group")
            case PortObject() if thing.groups:
                yield _Fact(False, "filters packets")
            case NetworkObject(internal=True):
                yield _Fact(False, "keeps all packets inside")

    def _way(self, thing: Object) -> str | None:
        match thing:
            case NetworkObject() if thing.places:
                return f"joins the physical network {', '.join(thing.places)}"
            case InterfaceObject():
                return f"routes to and from {thing.subnet}"
            case PeerObject():
                return f"routes to and from the subnets of {thing.router}"
            case GatewayObject():
                return f"routes to and from the external network {thing.network}"
            case RouteObject():
                return f"routes {thing.prefix} to {thing.via or ', '.join(thing.next_hops)}"
            case FloatingObject() if thing.port is not None:
                return f"forwards {thing.address or 'an address'} of {thing.network} to port {thing.port}"
            case PublishedObject():
                target = f"port {thing.port}" if thing.port else f"service {thing.service}"
                return f"forwards {thing.number} from outside to {target}"
            case BackendObject() if thing.owner in self._published and not thing.drain:
                return "receives connections from outside"
        return thing.opens
