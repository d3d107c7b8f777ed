"""`plait rule`: the traffic that ports of a security group may receive and send."""

from collections.abc import Sequence
from functools import partial

import click
from click.core import ParameterSource

from plait.cli.complete import names_of
from plait.cli.declare import answers, examples
from plait.cli.lists import Listing, ListOf, Pages, list_options
from plait.cli.parameters import PORT_LIST, CommaList, OneOf, ProtocolName
from plait.cli.project.counters import counted, counters_option, with_counters
from plait.cli.rendering.output import remark
from plait.cli.rendering.rule_rows import RULE_COLUMNS, RuleRow, rule_rows
from plait.cli.session import Session, shared_options, socket_option, wait_options
from plait.intent import Intent
from plait.intent.policy.barriers import wait_in_force
from plait.intent.policy.labels import effect_text, labels
from plait.intent.policy.rules import RuleSettings
from plait.model import spelling
from plait.model.policy import Action, Direction, Protocol, Rule

LIST = ListOf(RuleRow, RULE_COLUMNS, filters={"address": ("cidr",)}, key=("group", "id"))
_WIDE_RULES = ("direction", "is_allowed")
"""The options that make a rule for all packets deliberate, like `--egress` or `--deny`."""
_wait_options = partial(wait_options, until="the change is in force on all hosts with a port in the group")


@click.group()
def rule() -> None:
    """Manage the firewall rules of security groups.

    The matching rule with the highest priority decides. At equal priority, deny wins.
    """


@rule.command(
    epilog=examples(
        "plait rule add db --name postgres --group web --protocol tcp --port 5432",
        "plait rule add web --protocol tcp --port 80,443",
        "plait rule add web --egress --deny --cidr 192.168.0.0/16 --priority 10 --log",
    )
)
@shared_options
@click.argument("group", shell_complete=names_of("group"))
@click.option("--name", metavar="NAME", help="Name within the group [default: the id].")
@click.option(
    "--ingress", "direction", flag_value="ingress", default=True, help="Match incoming packets [default]."
)
@click.option("--egress", "direction", flag_value="egress", help="Match outgoing packets.")
@click.option(
    "--allow/--deny", "is_allowed", default=True, help="Allow or deny matching packets [default: allow]."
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
@click.option(
    "--group",
    "remote",
    metavar="GROUP",
    shell_complete=names_of("group"),
    help="The remote security group.",
)
@click.option(
    "--addresses",
    metavar="NAME",
    shell_complete=names_of("address-group"),
    help="The remote address group.",
)
@click.option("--log", is_flag=True, help="Log the first packets of connections, and all denied packets.")
@_wait_options
@answers(RuleRow | list[RuleRow])
@click.pass_obj
def add(
    session: Session,
    group: str,
    *,
    name: str | None,
    direction: str,
    is_allowed: bool,
    priority: int,
    family: str | None,
    protocol: str | None,
    ports: str | None,
    icmp_type: str | None,
    icmp_code: int | None,
    cidr: str | None,
    remote: str | None,
    addresses: str | None,
    log: bool,
    wait: bool,
    timeout_s: float,
) -> None:
    """Add a firewall rule to a security group.

    Without --cidr, --group or --addresses, the rule matches any remote address. Several ports or protocols
    create one rule each, named NAME, NAME:2 and so on.
    """
    if not any((protocol, ports, icmp_type, cidr, remote, addresses, *map(_is_given, _WIDE_RULES))):
        raise click.UsageError(
            "this rule would allow all traffic from anywhere: name a protocol or the remote side, "
            "or write protocol 'any'"
        )
    shared = RuleSettings(
        action=Action.ALLOW if is_allowed else Action.DENY,
        priority=priority,
        icmp_code=icmp_code,
        cidr=cidr,
        remote_group=remote,
        address_group=addresses,
        log=log,
    )
    wanted = [shared | _packets(each, family, icmp_type, cidr) for each in spelling.packets(protocol, ports)]

    async def work(intent: Intent) -> tuple[list[RuleRow], list[str]]:
        made = await intent.rules.add_all(group, Direction(direction), wanted, name=name)
        if wait:
            await wait_in_force(intent.store, session.project, group, timeout_s=timeout_s)
        names = await labels(intent.store, filter(None, (each.remote_set for each in made)))
        return await rule_rows(intent, made), [effect_text(each, names) for each in made]

    rows, effects = session.run(work)
    session.printer.answer(rows if len(rows) > 1 else rows[0], [row["name"] for row in rows])
    # Scripts read the name from standard output.
    for row, effect in () if session.is_json else zip(rows, effects, strict=True):
        remark(f"rule {row['name']} of {row['group']} {effect}")


def _is_given(parameter: str) -> bool:
    return click.get_current_context().get_parameter_source(parameter) is ParameterSource.COMMANDLINE


def _packets(
    packets: spelling.Packets, family: str | None, icmp_type: str | None, cidr: str | None
) -> RuleSettings:
    """Return the settings that select the packets of one rule. Raises UsageError, Invalid."""
    known = packets.known
    version = known.family if family is None else int(family)
    if known.family not in (None, version):
        raise click.UsageError(f"this ICMP is of IPv{known.family}: leave out --family {family}")
    settings = RuleSettings(protocol=known.protocol, ports=packets.ports, family=version)
    if icmp_type is None:
        return settings
    if version is None and cidr is not None:
        # The two ICMPs number their types differently, and a prefix decides between them.
        version = 6 if ":" in cidr else 4
    icmp = spelling.icmp(icmp_type, version)
    return settings | RuleSettings(family=icmp.family, icmp_type=icmp.number, icmpv6_type=icmp.v6_number)


@rule.command(epilog=examples("plait rule remove db postgres", "plait rule remove db postgres --wait"))
@shared_options
@click.argument("group", shell_complete=names_of("group"))
@click.argument("rules", metavar="RULE...", nargs=-1, required=True)
@_wait_options
@answers(list[RuleRow])
@click.pass_obj
def remove(session: Session, group: str, rules: tuple[str, ...], *, wait: bool, timeout_s: float) -> None:
    """Remove rules by name or id: connections that no other rule allows are cut.

    NAME also removes NAME:2 and so on.
    """

    async def work(intent: Intent) -> list[RuleRow]:
        gone = await intent.rules.remove_all(group, rules)
        if wait:
            await wait_in_force(intent.store, session.project, group, timeout_s=timeout_s)
        return await rule_rows(intent, gone)

    session.printer.deleted("rule", session.run(work))


@rule.command(
    name="list",
    epilog=examples("plait rule list db", "plait rule list --filter action=deny --counters --sort -packets"),
)
@shared_options
@socket_option
@counters_option
@click.argument("group", required=False, shell_complete=names_of("group"))
@list_options(LIST)
def list_(listed: Listing, group: str | None, counters: bool) -> None:
    """List the rules of one security group or of all, in the order in which they are evaluated."""
    if group is not None and listed.all_projects:
        raise click.UsageError(f"GROUP belongs to one project: write --filter group={group} instead")

    async def rows(intent: Intent, rules: Sequence[Rule]) -> list[RuleRow]:
        found = await rule_rows(intent, rules)
        return await counted(listed.session, found) if counters else found

    async def work(intent: Intent) -> list[RuleRow]:
        groups = [each.id for each in await intent.groups.list()] if group is None else [group]
        return await rows(intent, [rule for each in groups for rule in await intent.rules.list(each)])

    if group is None:
        listed.columns = listed.columns._replace(always=("group", *listed.columns.always))
    if counters:
        listed.columns, listed.is_polled = with_counters(listed.columns), True
    listed.pages = Pages(lambda walk: walk.rules(group), rows, order=_order_of_evaluation)
    listed.run(work)


def _order_of_evaluation(row: RuleRow) -> tuple[str, str, int, str, str]:
    return row["group"], row["direction"], -row["priority"], row["action"], row["name"]
