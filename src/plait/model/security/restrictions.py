"""Restrictions that belong to a name of containers, and so outlast their ports. Pure.

    NAME                the containers with this name, or those of this service, on all hosts
    NAME@HOST           of these, the ones on one host
    NAME@HOST:NETWORK   of their ports, the ones in one network

Security groups hold these selectors, because each host has all groups of its projects on its disk. A
selector's own group has its pair policies, its rate limits, and whether it is disabled.

Rule 1: of two rate limits in one direction, that of the narrower selector applies.
Rule 2: a renamed container keeps the restrictions that its former name had then, for as long as they last.
"""

import re
from collections.abc import Iterable, Iterator
from typing import NamedTuple, Self

import msgspec
from msgspec.structs import replace

from plait.model.entities import FormerNames, Port
from plait.model.networks.qos import Qos
from plait.model.security.policy import OF_SELECTOR, Group

_SELECTOR = re.compile(r"([^@:]*)(?:@([^@:]+)(?::([^@:]+))?)?")
_REPLACING = re.compile(r"^[0-9a-f]{12}_")
"""Compose gives a container this prefix while it replaces another."""
_LIMITS = (("ingress_kbit_s", "ingress_burst_kbit"), ("egress_kbit_s", "egress_burst_kbit"), ("dscp",))
"""The fields of `Qos` that are set together."""


class Selector(NamedTuple):
    """The ports of containers that an operator has named. `host` and `network` (a name) "": all."""

    name: str
    host: str = ""
    network: str = ""

    @classmethod
    def parse(cls, text: str) -> Self:
        """Text in another form is a name that no container has."""
        match = _SELECTOR.fullmatch(text)
        return cls(*match.groups("")) if match else cls(text)

    def __str__(self) -> str:
        return self.name + (self.host and f"@{self.host}") + (self.network and f":{self.network}")

    @property
    def narrowness(self) -> tuple[bool, bool, bool]:
        return bool(self.network), "/" not in self.name, bool(self.host)

    def covers(self, other: "Selector") -> bool:
        """Whether it selects all that another does. A service's containers are PROJECT-SERVICE-N."""
        project, is_service, service = map(re.escape, self.name.partition("/"))
        is_replica = is_service and re.fullmatch(f"{project}[-_]{service}[-_][0-9]+", other.name)
        has_name = self.name == other.name or bool(is_replica)
        return has_name and self.host in ("", other.host) and self.network in ("", other.network)


class Subject(msgspec.Struct, frozen=True, kw_only=True):
    """A container's port, as selectors see it. A port without a `workload` has no name that lasts."""

    workload: str | None
    name: str = ""
    host: str = ""
    network: str = ""
    former_names: FormerNames = ()

    @classmethod
    def of(cls, port: Port, network: str) -> Self:
        """`network`: the name of the port's network."""
        return cls(
            workload=port.workload,
            name=port.container_name or "",
            host=port.host or "",
            network=network,
            former_names=port.former_names,
        )

    def selectors(self, group: str = "") -> set[str]:
        """Return all selectors that match it in a group (an id)."""
        if self.workload is None:
            return set()
        former = (name for id, name in self.former_names if id == group)
        names = {self.workload, self.name, _REPLACING.sub("", self.name), *former}
        places = ("", f"@{self.host}", f"@{self.host}:{self.network}")
        return {name + place for name in names for place in places}

    def naming(self, groups: Iterable[Group]) -> Iterator[tuple[Group, Selector]]:
        """Yield the groups that it is a member of by a name, each with that selector."""
        for group in groups:
            if group.containers or group.added:
                own = self.selectors(group.id)
                # `containers` knows the containers of a service only by that service.
                named = {self.workload, *(name for id, name in self.former_names if id == group.id)}
                for text in (*own.intersection(group.added), *filter(named.__contains__, group.containers)):
                    yield group, Selector.parse(text)

    def own_groups(self, groups: Iterable[Group]) -> list[Group]:
        """Return the own groups of the selectors that match it, the widest first."""
        own = (group for group in groups if group.selector and group.selector in self.selectors(group.id))
        return sorted(own, key=lambda group: Selector.parse(group.selector).narrowness)


class Restrictions(msgspec.Struct, frozen=True, omit_defaults=True):
    """The restrictions of one port. `groups`: ids."""

    groups: frozenset[str] = frozenset()
    is_disabled: bool = False
    qos: Qos | None = None

    @classmethod
    def of(cls, subject: Subject, groups: Iterable[Group]) -> Self:
        """Return the restrictions that the groups of its project have for a port."""
        relevant = [group for group in groups if group.containers or group.added or group.selector]
        own, qos = subject.own_groups(relevant), None
        for group in own:
            qos = overlaid(qos, group.qos)
        ids = frozenset(group.id for group, _ in subject.naming(relevant))
        return cls(ids, any(group.disables for group in own), qos)

    def replacing(self, former: "Restrictions", port: Port) -> Port:
        """Return a port with these restrictions in place of `former` ones. Its other settings stay."""
        ended = (former.groups - set(port.labelled)) | set(filter(is_of_selector, port.groups))
        return replace(
            port,
            groups=tuple(sorted(set(port.groups) - ended | self.groups)),
            enabled=not self.is_disabled and (port.enabled or former.is_disabled),
            qos=overlaid(port.qos if former.qos is None else without(port.qos, former.qos), self.qos),
        )


def is_of_selector(group: str) -> bool:
    """Whether an id is that of a selector's own group."""
    return group.startswith(OF_SELECTOR)


def overlaid(below: Qos | None, above: Qos | None) -> Qos | None:
    """Return the limits of `above`, and those of `below` in the other directions."""
    if above is None:
        return below
    return replace(below or Qos(), **{field: getattr(above, field) for field in _given(above)})


def without(limits: Qos | None, removed: Qos) -> Qos | None:
    """Return the limits in the directions in which `removed` has none."""
    rest = replace(limits or Qos(), **dict.fromkeys(_given(removed)))
    return None if rest == Qos() else rest


def _given(qos: Qos) -> list[str]:
    return [field for fields in _LIMITS if getattr(qos, fields[0]) is not None for field in fields]


def after_rename(before: Subject, groups: Iterable[Group]) -> FormerNames:
    """Return the `former_names` of a container that has just lost its name, under rule 2."""
    former = set(before.former_names)
    if before.workload is not None:
        for group in groups:
            if before.name in names_in(group):
                former.add((group.id, before.name))
    return tuple(sorted(former))


def names_in(group: Group) -> set[str]:
    """Return the names in the selectors that a group restricts."""
    own = (group.selector,) if group.disables or group.qos else ()
    return {Selector.parse(text).name for text in (*group.containers, *group.added, *own)}
