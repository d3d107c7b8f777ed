"""`plait group`: security groups and their members."""

import click

from plait.fields.policy import GroupFields, GroupRow, RuleRow, group_rows, rule_rows
from plait.intent.errors import some
from plait.intent.lookup import listing, names
from plait.model.entities import Port
from plait.model.security.policy import Group
from plait.operations import batch
from plait.operations.lists import ListOf
from plait.operations.objects import Collection, Settings, create_flags, replaces_lists, set_flags
from plait.operations.operation import Context, Operations, agent_socket, names_of
from plait.operations.project.counters import RULE_COLUMNS, counted, counters_option, with_counters
from plait.operations.results import Block, Columns, Details, Result, Table

LIST = ListOf(
    GroupRow,
    Columns(("name", "id", "ingress", "egress"), wide=("isolated", "stateful", "log", "restrict_dns")),
)


class GroupDetails(GroupRow):
    """A security group with the names of its ports and of their containers, and its rules.

    `added`: the containers that 'group member add' has named, whether or not they run.
    """

    members: list[str]
    member_containers: list[str]
    added: list[str]
    rules: list[RuleRow]


group = Operations("group", "Manage security groups and their members.", "GROUP is a name or an id.")
GROUPS = Collection(group, Group, lambda intent: intent.groups, group_rows, GroupRow)
_FLAGS = "isolated ingress egress stateful log restrict_dns"


@group.operation("create", "plait group create web", "plait group create db --isolated --egress deny")
@click.argument("name")
@create_flags(GroupFields, _FLAGS)
async def create(context: Context, name: str, settings: Settings) -> Result[GroupRow]:
    """Create a security group.

    By default, its members can reach each other, and all other incoming traffic is denied.
    """
    created = await context.intent.groups.create(name, **settings)
    await context.intent.members.follow(created)
    await _warn_of_replicas(context, created)
    return await GROUPS.named(context, created)


@group.operation("show", "plait group show db --counters")
@agent_socket
@counters_option
@GROUPS.argument
async def show(context: Context, group: str, counters: bool) -> Result[GroupDetails]:
    """Show one security group with its members and its rules."""
    intent = context.intent
    found = await intent.groups.get(group)
    members = sorted((await intent.groups.members(found.id)).values())
    ports = (await names.find_all(intent.store, Port, intent.project, members)).values()
    containers = sorted({each.container_name for each in ports if each.container_name})
    whose = f"; {some('container', containers, shown=20)}" if containers else ""
    rules, columns = await rule_rows(intent, await intent.rules.list(found.id)), RULE_COLUMNS
    if counters:
        rules, columns = await counted(context, rules), with_counters(columns)
    row = await GROUPS.row(intent, found)
    details = GroupDetails(
        **row, members=members, member_containers=containers, added=list(found.added), rules=rules
    )
    shown: dict[str, object] = {**row, "members": some("port", members, shown=20) + whose}
    if found.added:
        shown["added"] = details["added"]
    text: list[Block] = [Details(shown), Table(rules, columns, "rules")]
    return Result(details, text)


@replaces_lists(GROUPS.read)
@group.operation("set", "plait group set db --egress allow")
@GROUPS.argument
@set_flags(GroupFields, _FLAGS)
async def set_(context: Context, group: str, settings: Settings) -> Result[GroupRow]:
    """Change a security group."""
    groups, isolated = context.intent.groups, settings.pop("isolated", None)
    # Isolating closes, so it takes effect even if another change is refused.
    if isolated:
        await groups.set_isolated(group, isolated=True)
    before = await groups.get(group) if "containers" in settings else None
    changed = await groups.set(group, **settings)
    if before is not None:
        await context.intent.members.follow(changed, formerly=before.containers)
        await _warn_of_replicas(context, changed)
    if isolated is False:
        await groups.set_isolated(changed.id, isolated=False)
    return await GROUPS.named(context, changed)


async def _warn_of_replicas(context: Context, group: Group) -> None:
    """Warn of names that match nothing, because groups know a service's containers only by that service."""
    lookup = context.intent.lookup
    for name in group.containers:
        workloads = {each.workload for each in await lookup.of_containers(name) if each.workload}
        if workloads and name not in workloads:
            context.remark(f"warning: --container {name} adds no port: name its service, {min(workloads)}")


GROUPS.plain_list("List the project's security groups.", LIST, "plait group list", read=listing.groups)
GROUPS.plain_delete(
    "Delete security groups with their rules, if they have no members and no other rule refers to them.",
    "plait group delete db",
)

member = group.part("member", "Add ports to a security group, or remove them.")
_ports_argument = click.argument("ports", metavar="[PORT...]", nargs=-1, shell_complete=names_of("port"))
_PORTS = batch.MemberNouns("port", "ports", of="group", remedy="give names, or a file of them with --from")


@member.operation(
    "add", "plait group member add web web-1 web-2", "plait group member add web --from names.txt"
)
@GROUPS.argument
@_ports_argument
@batch.from_option
async def add(
    context: Context, group: str, ports: tuple[str, ...], lines: list[str] | None
) -> Result[batch.Counts]:
    """Add ports to a security group, effective at once.

    A container's name means all its ports, also those of later starts: see 'plait restrictions'.
    """
    from plait.intent.restrictions import NamedRestrictions
    from plait.operations.project.restrictions import check_lasting

    restrictions, refs = NamedRestrictions(context.intent), _PORTS.named(ports, lines)
    targets = await restrictions.targets(refs)
    await check_lasting(context, refs, targets)
    added = await restrictions.add(group, targets)
    return _PORTS.counted({"group": group, "added": len(added)})


@member.operation("remove", "plait group member remove web web-2")
@GROUPS.argument
@_ports_argument
@batch.from_option
async def remove(
    context: Context, group: str, ports: tuple[str, ...], lines: list[str] | None
) -> Result[batch.Counts]:
    """Remove ports from a security group, effective at once."""
    from plait.intent.restrictions import NamedRestrictions

    restrictions, refs = NamedRestrictions(context.intent), _PORTS.named(ports, lines)
    targets = await restrictions.targets(refs)
    removed = await restrictions.remove(group, targets)
    return _PORTS.counted({"group": group, "removed": len(removed)})
