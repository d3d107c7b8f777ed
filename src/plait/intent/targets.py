"""The selector that a command's name means, with its present ports.

`model/security/restrictions.py` has the rules.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from plait.intent.cluster.containers import read_containers
from plait.intent.errors import NotFound
from plait.intent.intent import Intent
from plait.intent.lookup import listing, names
from plait.intent.lookup.known_hosts import known_hosts
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.engines.containers import CONTAINER, names_container
from plait.model.entities import Port
from plait.model.security.policy import Group
from plait.model.security.restrictions import Selector, Subject, names_in
from plait.store import keys


class Target(NamedTuple):
    """The ports that a name means now. `selector` None: they outlast a restart, or have no lasting name.

    `subjects`: the same ports, as selectors see them. `is_only_port`: the name is that of a port, and its
    container has no other.
    """

    selector: Selector | None
    ports: Sequence[Port]
    subjects: Sequence[Subject] = ()
    is_only_port: bool = False

    def covers(self, other: Selector) -> bool:
        """Whether the end of this target's restriction also ends that of another selector."""
        if (own := self.selector) is None:
            return False
        if own.name in {subject.workload for subject in self.subjects if subject.name == other.name}:
            own = own._replace(name=other.name)  # A service's container may have any name.
        return own.covers(other) or (self.is_only_port and other == Selector(own.name, own.host))

    def overlaps(self, other: Selector, group: str) -> bool:
        """Whether a selector of a group (an id) matches some of its present or later ports."""
        if (own := self.selector) is None:
            return False
        places = own.host or other.host, own.network or other.network
        both = (Selector(name, *places) for name in (own.name, other.name))
        is_present = any(str(other) in subject.selectors(group) for subject in self.subjects)
        return is_present or any(own.covers(common) and other.covers(common) for common in both)


class Targets:
    """Resolves the names of one command. All methods raise StoreError."""

    def __init__(self, intent: Intent) -> None:
        self._intent = intent
        self._lookup = intent.lookup

    async def one(self, ref: str) -> Target:
        """Raises NotFound, Ambiguous, Invalid. A container that does not run is found, too."""
        named = Selector.parse(ref.removeprefix(CONTAINER))
        try:
            ports = await self._lookup.ports(str(named._replace(network="")) if named.network else ref)
        except (NotFound, Invalid):
            if not await self._is_known(named):
                raise
            ports = []
        if ports and ports[0].workload is None:
            return Target(None, ports)
        networks = await listing.network_names(self._intent.store, ports)
        if named.network:
            ports = [port for port in ports if networks.get(port.network) == named.network]
            if not ports and not await self._is_known(named):
                raise NotFound(f"there is no container {ref!r}", "'plait port list' shows those that run")
        subjects = [Subject.of(port, networks.get(port.network, "")) for port in ports]
        if ports and not any(named.name in (subject.name, subject.workload) for subject in subjects):
            first = subjects[0]
            if not names_container(named.name, ports[0]):
                siblings = await self._lookup.of_containers(f"{first.name}@{first.host}")
                return Target(
                    Selector(first.name, first.host, first.network), ports, subjects, len(siblings) == 1
                )
            named = named._replace(name=first.name)
        return Target(named, ports, subjects)

    async def all(self, refs: Sequence[str]) -> list[Target]:
        """As `one` for many names. Those of machines take few reads."""
        with suppress(NotFound, Invalid):
            ports = await self._lookup.all_ports(refs)
            if not any(port.workload for port in ports):
                return [Target(None, ports)]
        return [await self.one(ref) for ref in dict.fromkeys(refs)]

    async def _is_known(self, selector: Selector) -> bool:
        """Whether a restriction, a host or an application knows a name, so that it is no typing error."""
        store, project = self._intent.store, self._intent.project
        if not checks.is_workload(selector.name) or names.network_of_port(selector.name):
            return False
        groups = await listing.things(store, Group, keys.GROUPS, project)
        if any(str(selector) in (group.selector, *group.added) for group in groups):
            return True
        known = set[str]().union(*map(names_in, groups))
        for record in (await read_containers(store, project=project)).records:
            known |= {record.name, "/".join(filter(None, (record.application, record.service)))}
        if selector.name not in known and not await self._lookup.of_containers(selector.name):
            name, is_service, service = selector.name.partition("/")
            application = await self._intent.applications.named(name) if is_service else None
            if application is None or application.service_named(service) is None:
                return False
        await known_hosts(store, [selector.host] if selector.host else [])
        if selector.network:
            return (await self._intent.networks.get(selector.network)).name == selector.network
        return True
