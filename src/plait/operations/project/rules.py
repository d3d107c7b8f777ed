"""`plait rule`, and `connect`, `disconnect` and `connections`, which write the rules for a pair."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from operator import itemgetter
from typing import NotRequired, TypedDict

import click

from plait.fields.policy import RuleRow, rule_rows
from plait.intent import Intent, IntentError
from plait.intent.lookup.listing import routers_on
from plait.intent.lookup.names import find_all, network_of_port
from plait.intent.policy.barriers import wait_in_force
from plait.intent.policy.connections import Connection, PairPolicy
from plait.intent.policy.labels import effect_text, labels
from plait.intent.policy.rules import RuleSettings, rules_of_all
from plait.model import checks, spelling
from plait.model.checks import Invalid
from plait.model.entities import Network, Port
from plait.model.security import domains
from plait.model.security.policy import BY_COMMAND, Action, Direction, Protocol, Rule
from plait.operations.lists import Listing, ListOf, list_options
from plait.operations.operation import (
    Context,
    Operations,
    UsageError,
    agent_socket,
    names_of,
    object_option,
    operation,
    wait_options,
)
from plait.operations.parameters import PORT_LIST, CommaList, OneOf, ProtocolName
from plait.operations.project.counters import RULE_COLUMNS, counted, counters_option, with_counters
from plait.operations.results import Columns, Remark, Result, deleted
from plait.store import keys
from plait.store.reads import read_objects

RULE_LIST = ListOf(RuleRow, RULE_COLUMNS, filters={"address": ("cidr",)}, key=("group", "id"))
_wait_options = partial(wait_options, until="the change is in force on all hosts with a port in the group")


rule = Operations(
    "rule",
    "Manage the firewall rules of security groups.",
    "The matching rule with the highest priority decides. At equal priority, deny wins.",
)
FORGOTTEN = "neither connected nor disconnected"
STATES = {PairPolicy.CONNECT: "connected", PairPolicy.DISCONNECT: "disconnected"}


@rule.operation(
    "add",
    "plait rule add db --name postgres --group web --protocol tcp --port 5432",
    "plait rule add web --protocol tcp --port 80,443",
    "plait rule add web --egress --domain '*.example.com' --port 443",
    "plait rule add web --egress --deny --cidr 192.168.0.0/16 --priority 10 --log",
)
@click.argument("group", shell_complete=names_of("group"))
@click.option("--name", metavar="NAME", help="Name within the group [default: the id].")
@click.option("--ingress", "direction", flag_value="ingress", help="Match incoming packets [default].")
@click.option("--egress", "direction", flag_value="egress", help="Match outgoing packets.")
@click.option(
    "--allow/--deny", "is_allowed", default=None, help="Allow or deny matching packets [default: allow]."
)
@click.option(
    "--priority",
    type=int,
    default=0,
    metavar="0-1000",
    help="The matching rule with the highest priority decides [default: 0].",
)
@click.option("--family", type=OneOf(["4", "6"]), help="IP version [default: both].")
@click.option(
    "--protocol",
    cls=CommaList,
    type=ProtocolName(Protocol),
    help="Protocol, or several like tcp,udp; others by name or number: vrrp, gre, 47 [default: any].",
)
@click.option(
    "--port",
    "ports",
    cls=CommaList,
    type=PORT_LIST,
    metavar="PORT[-LAST]",
    help="Destination ports, or several like 80,443 or 53/udp.",
)
@click.option(
    "--icmp-type",
    metavar="TYPE",
    help="The ICMP type: a name like echo-request, which covers both IP versions, or a number with --family.",
)
@click.option("--icmp-code", type=int, metavar="CODE", help="Code of that ICMP type.")
@click.option(
    "--cidr", metavar="PREFIX", help="The remote prefix: the source of ingress, or the destination of egress."
)
@object_option("--group", "remote", help="The remote security group.")
@object_option("--addresses", of="address-group", metavar="NAME", help="The remote address group.")
@click.option(
    "--domain",
    cls=CommaList,
    metavar="DOMAIN",
    help="The DNS name that egress may go to, or several; *.example.com covers all names below example.com. "
    "Its ports are TCP's unless you name a protocol.",
)
@click.option("--log", is_flag=True, help="Log the first packets of connections, and all denied packets.")
@_wait_options
async def add(
    context: Context,
    group: str,
    *,
    name: str | None,
    direction: str | None,
    is_allowed: bool | None,
    priority: int,
    family: str | None,
    protocol: str | None,
    ports: str | None,
    icmp_type: str | None,
    icmp_code: int | None,
    cidr: str | None,
    remote: str | None,
    addresses: str | None,
    domain: str | None,
    log: bool,
    wait: bool,
    timeout_s: float,
) -> Result[RuleRow | list[RuleRow]]:
    """Add a firewall rule to a security group.

    Without --cidr, --group, --addresses or --domain, the rule matches any remote address. Several ports,
    protocols or domains create one rule each, named NAME, NAME:2 and so on. With --domain, the group's ports
    resolve only Plait's names and the domains of their rules. A domain opens public addresses, or with
    --cidr those in that prefix.
    """
    # A direction or an action makes a rule for all packets deliberate.
    selectors = protocol, ports, icmp_type, icmp_code, cidr, remote, addresses, domain
    if all(given is None for given in (direction, is_allowed, *selectors)):
        rule = "this rule" if name is None else f"rule {name!r}"
        raise UsageError(
            f"{rule} may be meant for all traffic from anywhere, or lack its port or peer",
            "add --protocol any for all traffic, or else --port, --group or --cidr",
        )
    shared = RuleSettings(
        action=Action.DENY if is_allowed is False else Action.ALLOW,
        priority=priority,
        icmp_code=icmp_code,
        cidr=cidr,
        remote_group=remote,
        address_group=addresses,
        log=log,
        sources=(BY_COMMAND,),
    )
    wanted = [
        shared | _packets(packets, family, icmp_type, cidr) | RuleSettings(domain=each)
        for packets in spelling.packets(protocol, ports, of_domain=domain is not None)
        for each in ([None] if domain is None else dict.fromkeys(map(domains.domain, domain.split(","))))
    ]
    intent = context.intent
    made = await intent.rules.add_all(group, Direction(direction or Direction.INGRESS), wanted, name=name)
    if wait:
        await wait_in_force(intent.store, context.project, group, timeout_s=timeout_s)
    names = await labels(intent.store, filter(None, (each.remote_set for each in made)))
    rows = await rule_rows(intent, made)
    # Scripts read the names from standard output.
    effects = [
        Remark(f"rule {row['name']} of {row['group']} {effect_text(each, names)}")
        for row, each in zip(rows, made, strict=True)
    ]
    if domain is not None and (of := await intent.groups.get(group)).egress is Action.ALLOW:
        remedy = f"'plait group set {of.name} --egress deny' closes them"
        effects.append(Remark(f"group {of.name} still allows egress to all other addresses: {remedy}"))
    return Result(rows if len(rows) > 1 else rows[0], [*(row["name"] for row in rows), *effects])


def _packets(
    packets: spelling.Packets, family: str | None, icmp_type: str | None, cidr: str | None
) -> RuleSettings:
    """Return the settings that select the packets of one rule. Raises UsageError, Invalid."""
    known = packets.known
    version = known.family if family is None else int(family)
    if known.family not in (None, version):
        raise UsageError(f"this ICMP is of IPv{known.family}", f"leave out --family {family}")
    settings = RuleSettings(protocol=known.protocol, ports=packets.ports, family=version)
    if icmp_type is None:
        return settings
    if version is None and cidr is not None:
        # The two ICMPs number their types differently, and a prefix decides between them.
        version = 6 if ":" in cidr else 4
    icmp = spelling.icmp(icmp_type, version)
    return settings | RuleSettings(family=icmp.family, icmp_type=icmp.number, icmpv6_type=icmp.v6_number)


@rule.operation("remove", "plait rule remove db postgres", "plait rule remove db postgres --wait")
@click.argument("group", shell_complete=names_of("group"))
@click.argument("rules", metavar="RULE...", nargs=-1, required=True)
@_wait_options
async def remove(
    context: Context, group: str, rules: tuple[str, ...], *, wait: bool, timeout_s: float
) -> Result[list[RuleRow]]:
    """Remove rules by name or id: connections that no other rule allows are cut.

    NAME also removes NAME:2 and so on.
    """
    gone = await context.intent.rules.remove_all(group, rules)
    if wait:
        await wait_in_force(context.store, context.project, group, timeout_s=timeout_s)
    return deleted("rule", await rule_rows(context.intent, gone))


@rule.operation(
    "list", "plait rule list db", "plait rule list --filter action=deny --counters --sort -packets"
)
@agent_socket
@counters_option
@click.argument("group", required=False, shell_complete=names_of("group"))
@list_options(RULE_LIST)
async def list_(listed: Listing, group: str | None, counters: bool) -> Result[list[RuleRow]]:
    """List the rules of one security group or of all, in the order in which they are evaluated."""
    if group is not None and listed.all_projects:
        raise UsageError("GROUP belongs to one project", f"write --filter group={group} instead")

    async def rows(intent: Intent, rules: Sequence[Rule]) -> list[RuleRow]:
        found = await rule_rows(intent, rules)
        return await counted(listed.context, found) if counters else found

    async def find(intent: Intent) -> list[Rule]:
        if group is not None:
            return await intent.rules.list(group)
        return await rules_of_all(intent.store, (each.id for each in await intent.groups.list()))

    if group is None:
        listed.columns = listed.columns._replace(always=("group", *listed.columns.always))
    if counters:
        listed.columns, listed.is_polled = with_counters(listed.columns), True
    listed.order = _order_of_evaluation
    return await listed.run(find, lambda walk: walk.rules(group), rows)


def _order_of_evaluation(row: RuleRow) -> tuple[str, str, int, str, str]:
    return row["group"], row["direction"], -row["priority"], row["action"], row["name"]


class ConnectionRow(TypedDict):
    """Two groups or ports that were connected or disconnected. Lists name the ports' `containers`."""

    one: str
    other: str
    containers: NotRequired[list[str]]
    state: str
    project: str


CONNECTION_LIST = ListOf(
    ConnectionRow,
    Columns(("one", "other", "state"), if_any=("containers",)),
    filters={"state": ("state",)},
    states=tuple(STATES.values()),
    key=("one", "other"),
    name="one other",
)


def _ends(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:
    return sorted({name for kind in ("group", "port") for name in names_of(kind)(ctx, param, incomplete)})


@operation("connect", "plait connect web db", "plait connect port:admin group:db")
@click.argument("one", metavar="A", shell_complete=_ends)
@click.argument("other", metavar="B", shell_complete=_ends)
async def connect(context: Context, one: str, other: str) -> Result[ConnectionRow]:
    """Allow traffic between two security groups, containers or ports, effective at once.

    If a group and a port have the same name, write group:NAME or port:NAME.
    """
    connection = Connection(*await _pair(context, one, other, PairPolicy.CONNECT), PairPolicy.CONNECT)
    near, far = await _reach(context.intent, one), await _reach(context.intent, other)
    if near and far and near.isdisjoint(far):
        context.warn(
            f"the rules allow it, but no router joins the networks of {one} and {other}: "
            "see 'plait router interface add' and 'plait router peer add'"
        )
    return _result(_row(context.intent, connection))


async def _pair(context: Context, one: str, other: str, policy: PairPolicy | None) -> tuple[str, str]:
    from plait.intent.restrictions import NamedRestrictions
    from plait.intent.targets import Target
    from plait.operations.project.restrictions import check_lasting

    restrictions = NamedRestrictions(context.intent)
    if policy is PairPolicy.DISCONNECT:
        ends = [await restrictions.end(ref) for ref in (one, other)]
        await check_lasting(context, (one, other), [end for end in ends if isinstance(end, Target)])
    return await restrictions.pair(one, other, policy)


async def _reach(intent: Intent, end: str) -> set[str]:
    """Return the ids of an end's networks, of their routers and of those routers' peers.

    The set is empty if that does not tell: the end has no port, or its packets may take another path.
    """
    from plait.intent.lookup.router_checks import read_router

    ports: Iterable[str] = ()
    with suppress(IntentError, Invalid):
        ports = await intent.groups.members(end.removeprefix("group:"))
    with suppress(IntentError, Invalid):
        ports = ports or [port.id for port in await intent.lookup.ports(end)]
    reach = set(filter(None, map(network_of_port, ports)))
    for network in await read_objects(intent.store, Network, map(keys.network, reach)):
        routers = await routers_on(intent.store, network.id)
        if network.physical is not None or any(router.routes or router.import_targets for router in routers):
            return set()
        for router in routers:
            state = await read_router(intent.store, router.id)
            reach.update((router.id,), () if state is None else state.asked)
    return reach


@operation("disconnect", "plait disconnect web db", "plait disconnect web db --forget")
@click.argument("one", metavar="A", shell_complete=_ends)
@click.argument("other", metavar="B", shell_complete=_ends)
@click.option(
    "--forget",
    is_flag=True,
    help="Remove what 'connect' and 'disconnect' set between them, and deny nothing.",
)
async def disconnect(context: Context, one: str, other: str, forget: bool) -> Result[ConnectionRow]:
    """Deny traffic between two security groups, containers or ports, and cut their open connections.

    This removes what 'connect' allowed. If 'connect' had allowed nothing, or if one side is a container or
    accepts everything by default, a rule above all others denies the traffic until you connect them. It also
    applies to a container's later starts.
    """
    intent = context.intent
    if forget:
        await _pair(context, one, other, None)
        return _result({"one": one, "other": other, "state": FORGOTTEN, "project": intent.project})
    cut = Connection(*await _pair(context, one, other, PairPolicy.DISCONNECT), PairPolicy.DISCONNECT)
    return _result(_row(intent, cut))


@operation("connections", "plait connections --state disconnected")
@list_options(CONNECTION_LIST)
async def connections(listed: Listing) -> Result[list[ConnectionRow]]:
    """List which security groups and ports were connected or disconnected."""

    async def rows(intent: Intent, pairs: Sequence[Connection]) -> list[ConnectionRow]:
        ends = sorted({name for each in pairs for name in (each.one, each.other) if checks.is_name(name)})
        ports = await find_all(intent.store, Port, intent.project, ends)
        called = {name: port.container_name for name, port in ports.items() if port.container_name}
        return [
            _row(intent, each)
            | {"containers": [called[end] for end in (each.one, each.other) if end in called]}
            for each in pairs
        ]

    listed.order = itemgetter("one", "other")
    return await listed.run(lambda intent: intent.connections.list(), lambda walk: walk.connections(), rows)


def _row(intent: Intent, connection: Connection) -> ConnectionRow:
    return {
        "one": connection.one,
        "other": connection.other,
        "state": STATES[connection.policy],
        "project": intent.project,
    }


def _result(row: ConnectionRow) -> Result[ConnectionRow]:
    return Result(row, [f"{row['one']} and {row['other']} {row['state']}"], CONNECTION_LIST.name)
