"""The security groups and address groups of the policies.

Rule 1: a policy's group never changes. Another content is another group, which is complete before a port
enters it. So one commit moves a pod from its old rules to its new ones, and a crash leaves nothing half open.
Rule 2: a namespace's group is known by its name alone, so that operators can give it rules and refer to it.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from itertools import count

from plait.intent import InUse, NotFound, Taken
from plait.model.security.policy import Action, AddressEntry, AddressGroup, Direction, Group, Rule
from plait_kubernetes import names
from plait_kubernetes.policies import GroupSpec, Policies, RuleSpec
from plait_kubernetes.sync.round import Round


class Groups:
    """The ids of the controller's groups: `of_specs`, and by name `of_namespaces` and `of_addresses`."""

    def __init__(self, round: Round, wanted: Policies) -> None:
        self._round, self._intent, self._wanted = round, round.intent, wanted
        mirror = round.mirror
        self._specs = {spec: spec for specs in wanted.groups.values() for spec in specs or ()}
        self.of_addresses = {
            each.name: each.id for each in mirror.all(AddressGroup) if each.name.startswith(names.OWN)
        }
        self._entries = defaultdict[str, set[str]](set)
        for entry in mirror.all(AddressEntry):
            self._entries[entry.group].add(entry.prefix)
        self.of_namespaces: dict[str, str] = {}
        self.of_specs = self._stored()
        self.changed = defaultdict[str, set[str]](set)
        """By the id of an address group, the prefixes that this round has added or removed."""

    def own(self) -> list[Group]:
        return [each for each in self._round.mirror.all(Group) if each.name.startswith(names.OWN)]

    def needed(self) -> set[str]:
        return {*self.of_specs.values(), *self.of_namespaces.values()}

    async def remove_entries(self) -> None:
        for name, id in self.of_addresses.items():
            # The old rules of a pod hold until it is regrouped, so a group that is to go keeps its entries.
            if name in self._wanted.addresses and (stale := self._entries[id] - self._wanted.addresses[name]):
                with suppress(NotFound):
                    await self._intent.address_groups.remove(id, sorted(stale))
                self.changed[id] |= stale

    async def add_entries(self) -> None:
        for name, id in self.of_addresses.items():
            if missing := self._wanted.addresses.get(name, frozenset()) - self._entries[id]:
                with suppress(NotFound):
                    await self._intent.address_groups.add(id, sorted(missing))
                self.changed[id] |= missing

    async def create(self) -> None:
        """Create the missing groups. One that is refused stays out of `of_specs` and `of_namespaces`."""
        existing = {each.name: each.id for each in self.own()}
        for namespace in self._round.cluster.namespaces:
            name = names.of_namespace(namespace.metadata.name)
            with self._round.refusing(namespace.ref, effect="its pods are closed"):
                if name not in existing:
                    created = await self._intent.groups.create(name, isolated=True, ingress=Action.ALLOW)
                    existing[name] = created.id
                self.of_namespaces[namespace.metadata.name] = existing[name]
        for spec in self._specs.keys() - self.of_specs.keys():
            with self._round.refusing(*self._specs[spec].sources, effect="its pods are closed"):
                self.of_specs[spec] = await self._create(self._specs[spec])

    async def tidy(self) -> None:
        """Delete the groups that are not needed, and pass their names on to their successors."""
        needed = self.needed()
        for group in self.own():
            if group.id not in needed:
                with suppress(InUse, NotFound):  # A closed port or an operator's rule keeps it.
                    await self._intent.groups.delete(group.id)
        for name in self.of_addresses.keys() - self._wanted.addresses.keys():
            with suppress(InUse, NotFound):
                await self._intent.address_groups.delete(self.of_addresses[name])
        taken = {each.name for each in self.own()}
        for spec, id in self.of_specs.items():
            if (name := self._specs[spec].name) not in taken:
                taken.add(name)
                with suppress(Taken, NotFound):
                    await self._intent.groups.set(id, name=name)

    def users(self, hosts: Mapping[str, str | None], prefixes: Collection[str]) -> dict[str, set[str]]:
        """Return the address groups that have or had any of the prefixes, with the hosts that use them.

        `hosts`: by the ids of ports.
        """
        concerned = {
            name: id
            for name, id in self.of_addresses.items()
            if not self.changed[id].isdisjoint(prefixes) or not self._entries[id].isdisjoint(prefixes)
        }
        of_spec = defaultdict[GroupSpec, set[str]](set)
        for port, specs in self._wanted.groups.items():
            for spec in specs or ():
                of_spec[spec].update(filter(None, [hosts.get(port)]))
        users = defaultdict[str, set[str]](set)
        for spec, found in of_spec.items():
            for name in concerned.keys() & {rule.address_group for rule in spec.rules}:
                users[concerned[name]] |= found
        return users

    def _stored(self) -> dict[GroupSpec, str]:
        """Return the ids of the stored groups whose content is wanted."""
        mirror, rules = self._round.mirror, defaultdict[str, list[Rule]](list)
        for rule in mirror.all(Rule):
            rules[rule.group].append(rule)
        called = {each.id: each.name for each in (*mirror.all(Group), *mirror.all(AddressGroup))}
        # Of two equal groups the same one counts each time, so that no port moves back and forth.
        found = {
            _spec_of(group, rules[group.id], called): group.id
            for group in sorted(self.own(), key=lambda each: each.id)
        }
        return {spec: id for spec, id in found.items() if spec is not None and spec in self._specs}

    async def _create(self, spec: GroupSpec) -> str:
        for name in {
            rule.address_group for rule in spec.rules if rule.address_group
        } - self.of_addresses.keys():
            entries = self._wanted.addresses[name]
            id = self.of_addresses[name] = (
                await self._intent.address_groups.create(name, sorted(entries))
            ).id
            self._entries[id] = set(entries)
        taken = {each.name for each in self.own()}
        others = (f"{spec.name[: names.LONGEST - 6]}_{number}" for number in count(2))
        ingress, egress = (Action.DENY if each in spec.denied else Action.ALLOW for each in Direction)
        group = await self._intent.groups.create(
            spec.name if spec.name not in taken else next(each for each in others if each not in taken),
            title=spec.title,
            isolated=True,
            ingress=ingress,
            egress=egress,
            # Otherwise queries to the host's resolver would carry data out of a closed pod.
            restrict_dns=egress is Action.DENY,
        )
        for rule in spec.rules:
            await self._intent.rules.add(group.id, **rule._asdict())
        return group.id


def _spec_of(group: Group, rules: Iterable[Rule], called: Mapping[str, str]) -> GroupSpec | None:
    """Return the content of a stored group; None if it has a setting that the controller never writes."""
    specs = set()
    for rule in rules:
        if (rule.action, rule.priority, rule.family, rule.domain) != (Action.ALLOW, 0, None, None):
            return None
        addresses, remote = (
            None if id is None else called.get(id, id) for id in (rule.address_group, rule.remote_group)
        )
        specs.add(
            RuleSpec(rule.name, rule.direction, rule.exact_protocol, rule.ports, addresses, remote, rule.cidr)
        )
    defaults = {Direction.INGRESS: group.ingress, Direction.EGRESS: group.egress}
    denied = frozenset(direction for direction, action in defaults.items() if action is Action.DENY)
    is_plain = group.stateful and group.restrict_dns == (Direction.EGRESS in denied)
    return GroupSpec(group.title, denied, frozenset(specs)) if is_plain else None
