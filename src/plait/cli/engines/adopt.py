"""`plait docker adopt`."""

from typing import TYPE_CHECKING

import click

from plait.cli.commands import local_command
from plait.cli.output import remark
from plait.cli.session import Session
from plait.operations.results import Columns, tabulated
from plait.runtime import agentless

if TYPE_CHECKING:
    from plait.docker.adoption.plan import Plan

_COLUMNS = ("name", "action", "network", "subnets", "containers")


@local_command(
    "plait docker adopt --all --dry-run",
    "plait docker adopt --project-name shop",
    "plait docker adopt --from h1 proxy",
    "plait docker adopt --update shop_default",
    "plait docker adopt --undo proxy",
)
@click.argument("networks", nargs=-1)
@click.option("--project-name", metavar="NAME", help="All networks that this Compose project uses.")
@click.option("--all", "takes_all", is_flag=True, help="All networks.")
@click.option("--except", "excepted", metavar="NETWORK", multiple=True, help="Leave it out (repeatable).")
@click.option("--from", "host", metavar="HOST", help="Join the networks that this other host has adopted.")
@click.option(
    "--renumber",
    is_flag=True,
    help="Give the networks new subnets. With --from: those of this host that overlap them.",
)
@click.option(
    "--docker-gateway",
    is_flag=True,
    help="Let Docker publish and show the ports. Security groups then miss traffic with the outside.",
)
@click.option("--allow-egress", "allows_egress", is_flag=True, help="Accept egress that a bridge lacks.")
@click.option(
    "--accept",
    "accepted",
    metavar="ID",
    multiple=True,
    help="Accept the obstacle that names this id (repeatable).",
)
@click.option("--update", is_flag=True, help="Apply the changes that their Compose files have for NETWORKS.")
@click.option("--delete", is_flag=True, help="Remove NETWORKS from this host, even if Plait still uses them.")
@click.option("--undo", is_flag=True, help="Restore Docker's bridges.")
@click.option("--dry-run", "is_dry", is_flag=True, help="Only run the checks.")
def adopt(
    session: Session,
    networks: tuple[str, ...],
    project_name: str | None,
    takes_all: bool,
    excepted: tuple[str, ...],
    host: str | None,
    renumber: bool,
    docker_gateway: bool,
    allows_egress: bool,
    accepted: tuple[str, ...],
    update: bool,
    delete: bool,
    undo: bool,
    is_dry: bool,
) -> None:
    """Replace Docker's bridge NETWORKS by Plait's, under their running containers.

    Names, subnets, addresses, aliases, published ports and options stay, and the command first names all that
    can't. It writes no file and restarts nothing. Each network's traffic pauses for a few seconds.

    A network stays adopted over 'docker compose down'. After its removal, the agent restores it only for a
    container, another host, a rule or a service. After an interruption, run the command again, with or
    without --undo.
    """
    from plait.docker.adoption import adopting
    from plait.model.checks import Invalid

    if session.project_option:
        raise click.UsageError("-p and --project name a project of Plait: for Compose's, use --project-name")
    if bool(networks) + (project_name is not None) + takes_all != 1:
        raise click.UsageError("give exactly one of NETWORKS, --project-name and --all")
    if undo and (host is not None or renumber):
        raise click.UsageError("--undo takes neither --from nor --renumber: leave them out")
    if undo and (docker_gateway or allows_egress):
        raise click.UsageError("--undo takes neither --docker-gateway nor --allow-egress: leave them out")
    if update or delete:
        others = (
            undo,
            host is not None,
            docker_gateway,
            allows_egress,
            excepted,
            delete and (update or renumber),
        )
        if any(others) or not networks:
            taken = "--delete takes only" if delete else "--update takes only --renumber, --accept,"
            raise click.UsageError(f"{taken} NETWORKS and --dry-run: leave the other options out")
    if agentless.lacks_store(session.store_url):
        raise click.ClickException(agentless.NO_MOVE)
    flags = {"renumber": renumber, "docker_gateway": docker_gateway, "allows_egress": allows_egress}
    socket, chosen = session.agent_socket, adopting.Selection(networks, project_name, excepted)
    if undo:
        plan = session.wait(adopting.plan_undo(socket, chosen))
    elif delete:
        plan = session.wait(adopting.plan_deletion(socket, networks))
    elif update:
        plan = session.run(lambda to: adopting.plan_update(socket, to.store, networks, renumber=renumber))
    else:
        plan = session.run(
            lambda to: adopting.plan_adoption(socket, to.store, chosen, from_host=host, **flags)
        )
    needs_uplink = not docker_gateway and not all(step.adoption.wanted.is_internal for step in plan.steps)
    if needs_uplink and not plan.has_host_uplink:
        problem = "containers would lose their egress and their published ports"
        plan.note([Invalid(problem, "run 'plait host-uplink enable' first")])
    plan.accept([id.strip().lower() for given in accepted for id in given.split(",")])
    for difference in plan.differences:
        remark(difference)
    for warning in plan.warnings:
        session.warn(warning)
    if len(plan.obstacles) > 1:
        for obstacle in plan.obstacles:
            remark(str(obstacle))
        problem = f"nothing has changed, because of these {len(plan.obstacles)} obstacles"
        raise Invalid(
            problem, f"remove them, or leave their networks out{'' if update or delete else ' by --except'}"
        )
    plan.check()
    if not is_dry:
        session.wait(adopting.carry_out(socket, plan, say=remark))
    session.send(tabulated(_rows(plan), Columns(_COLUMNS)))


def _rows(plan: "Plan") -> list[dict[str, object]]:
    """Return a row for each step, and for each network that is adopted already."""
    rows: list[tuple[object, ...]] = [
        (
            step.name,
            step.action,
            plan.networks.get(step.name),
            step.adoption.wanted.prefixes,
            [*step.containers],
        )
        for step in plan.steps
    ]
    unchanged = sorted(plan.networks.keys() - {step.name for step in plan.steps})
    rows += ((name, "none", plan.networks[name], [], []) for name in unchanged)
    return [dict(zip(_COLUMNS, row, strict=True)) for row in rows]
