"""Security groups, with their rules."""

from collections.abc import Collection, Hashable, Iterable, Mapping
from contextlib import suppress

import msgspec
import sqlalchemy
from neutron.db.models import securitygroup as models
from neutron_lib import constants
from neutron_lib.context import Context
from neutron_lib.db import api as db_api

from plait.intent import Intent, NotFound
from plait.model import spelling
from plait.model.checks import Invalid
from plait.model.codec import decode
from plait.model.security.policy import Action, AddressGroup, Direction, Group, Protocol, Rule
from plait.store import keys
from plait_neutron.kinds import logs
from plait_neutron.kinds.entities import changes, named, neutron_ids, spec_of, title
from plait_neutron.sync.kind import Kind, Ref, Row
from plait_neutron.sync.parts import Parts

_SETTINGS = ("ingress", "egress", "title", "stateful", "log")


class SecurityGroupSpec(msgspec.Struct, frozen=True):
    """A security group, which drops all that no rule allows."""

    group: Group
    rules: frozenset[Rule]


class SecurityGroupKind(Kind[SecurityGroupSpec]):
    """Security groups. Rules are immutable: they are only added and removed."""

    name = "security_group"
    model = models.SecurityGroup

    def versions(self, context: Context) -> dict[str, Hashable]:
        """Return versions with what is logged, and with the number of rules.

        The database deletes a rule with its remote group, and does not raise the revision of its own group.
        """
        logged, of = logs.read(context), models.SecurityGroupRule.security_group_id
        with db_api.CONTEXT_READER.using(context):
            rules = dict(context.session.query(of, sqlalchemy.func.count()).group_by(of).all())
        return {id: (each, logged.get(id), rules.get(id)) for id, each in super().versions(context).items()}

    def read(self, context: Context, ids: Collection[str]) -> Iterable[Row]:
        """Return security groups, each with what is `logged` of its ports."""
        logged = logs.read(context, ids)
        return [{**row, "logged": logged.get(row["id"])} for row in super().read(context, ids)]

    def wanted(self, row: Row) -> SecurityGroupSpec:
        group = Group(
            id=row["id"],
            name=row["id"],
            title=title(row),
            ingress=Action.DENY,
            egress=Action.DENY,
            stateful=row["stateful"],
            log=row.get("logged"),
        )
        return SecurityGroupSpec(group, frozenset(_possible(row["security_group_rules"])))

    def left_out(self, row: Row) -> Iterable[str]:
        for rule in row["security_group_rules"]:
            try:
                wanted_rule(rule)
            except Invalid as error:
                yield f"rule {rule['id']} is left out: {error}"

    def needs(self, row: Row) -> Iterable[Ref]:
        for rule in row["security_group_rules"]:
            if rule["remote_group_id"] not in (None, row["id"]):
                yield Ref("security_group", rule["remote_group_id"])
            if rule["remote_address_group_id"] is not None:
                yield Ref("address_group", rule["remote_address_group_id"])

    async def found(self, plait: Intent, ids: Collection[str] | None) -> dict[str, SecurityGroupSpec]:
        groups = await plait.groups.list() if ids is None else await named(plait, Group, ids)
        stored = await plait.store.snapshots([keys.rule.prefix(group.id) for group in groups])
        rules = {
            group.id: [decode(Rule, item.value) for item in snapshot.items.values()]
            for group, snapshot in zip(groups, stored, strict=True)
        }
        everything = [rule for of_group in rules.values() for rule in of_group]
        of_groups = await neutron_ids(plait, Group, (each.remote_group for each in everything))
        of_addresses = await neutron_ids(plait, AddressGroup, (each.address_group for each in everything))
        return {
            group.name: SecurityGroupSpec(
                spec_of(group, is_dns_open=False, dns_follows_egress=False),
                frozenset(
                    msgspec.structs.replace(
                        rule,
                        id=rule.name,
                        group=group.name,
                        sources=(),
                        remote_group=of_groups.get(rule.remote_group),
                        address_group=of_addresses.get(rule.address_group),
                    )
                    for rule in rules[group.id]
                ),
            )
            for group in groups
        }

    async def create(self, plait: Intent, specs: Mapping[str, SecurityGroupSpec]) -> None:
        for id, spec in specs.items():
            settings = {name: getattr(spec.group, name) for name in _SETTINGS}
            # Every group of Neutron denies egress by default, and none filters DNS names.
            await plait.groups.create(id, isolated=True, restrict_dns=False, **settings)
            await self.change(plait, id, SecurityGroupSpec(spec.group, frozenset()), spec)

    async def change(
        self, plait: Intent, id: str, before: SecurityGroupSpec, after: SecurityGroupSpec
    ) -> None:
        parts = Parts()
        for rule in before.rules - after.rules:
            with parts.one():
                await plait.rules.remove(id, rule.name)
        if settings := changes(before.group, after.group, _SETTINGS):
            with parts.one():
                await plait.groups.set(id, **settings)
        for rule in after.rules - before.rules:
            with parts.one():
                await _add(plait, id, rule)
        parts.raise_refusal()

    async def remove(self, plait: Intent, id: str) -> None:
        """Remove also the rules that have it as their remote group: Neutron deletes them without an event."""
        prefix = keys.reference.prefix((await plait.groups.get(id)).id)
        for key in (await plait.store.snapshot(prefix)).items:
            with suppress(NotFound):
                await plait.rules.remove(*key.removeprefix(prefix).split("/"))
        await plait.groups.delete(id)


async def _add(plait: Intent, group: str, rule: Rule) -> None:
    await plait.rules.add(
        group,
        rule.direction,
        name=rule.name,
        family=rule.family,
        protocol=rule.exact_protocol,
        ports=rule.ports,
        icmp_type=rule.icmp_type,
        icmp_code=rule.icmp_code,
        cidr=rule.cidr,
        remote_group=rule.remote_group,
        address_group=rule.address_group,
    )


def _possible(rows: Iterable[Row]) -> Iterable[Rule]:
    """Return the rules that Plait can match. Others date from an earlier driver, and allow nothing."""
    for row in rows:
        with suppress(Invalid):
            yield wanted_rule(row)


def wanted_rule(row: Row) -> Rule:
    """Return a rule as Plait should have it. Raises Invalid for one that it can't match."""
    name = row["protocol"]
    protocol = Protocol.ANY if name in (None, "0") else spelling.protocol(name).protocol
    known, ip_protocol = protocol.recorded
    low, high = row["port_range_min"], row["port_range_max"]
    is_icmp = protocol is Protocol.ICMP  # Neutron stores its type and code as the port range.
    if low is not None and not is_icmp and not protocol.has_ports:
        raise Invalid(f"ports of {protocol} can't be matched: leave them out, to allow all of it")
    return Rule(
        id=row["id"],
        name=row["id"],
        group=row["security_group_id"],
        direction=Direction(row["direction"]),
        family=6 if row["ethertype"] == constants.IPv6 else 4,
        protocol=known,
        ip_protocol=ip_protocol,
        ports=(low, high) if protocol.has_ports and low is not None else None,
        icmp_type=low if is_icmp else None,
        icmp_code=high if is_icmp else None,
        cidr=row["normalized_cidr"],
        remote_group=row["remote_group_id"],
        address_group=row["remote_address_group_id"],
    )
