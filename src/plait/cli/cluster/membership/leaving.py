"""`plait cluster leave`, and the cleanup when the package is removed."""

import os

import click

from plait.cli.cluster.membership.steps import carry_out, dry_run_option, refusals, running, say
from plait.cli.cluster.membership.this_host import hostname, member_name
from plait.cli.session import Session, shared_options
from plait.operations.operation import examples
from plait.operations.results import named


@click.command(epilog=examples("plait cluster leave"))
@shared_options
@click.option(
    "--force", is_flag=True, help="Leave even if this host has endpoints or the only copy of the store."
)
@dry_run_option
@click.pass_obj
def leave(session: Session, force: bool, is_dry: bool) -> None:
    """Remove this host from the cluster, and revoke its certificate."""
    from plait.cli.cluster.removal import agent_options, leave_mesh
    from plait.cluster import docker, etcd, local_faults
    from plait.cluster.files import Files
    from plait.cluster.leaving import Leaver, undo_steps

    files = Files()
    with refusals():
        unfinished = local_faults.unfinished(files.folder)
    stays = "the data of the etcd that 'plait cluster init' took over" if etcd.has_earlier_data(files) else ""
    if files.is_member:
        name, options = member_name(files), agent_options()
        steps = Leaver(files, name, is_forced=force, leave_mesh=lambda: leave_mesh(options)).steps()
    elif unfinished:
        name, steps = hostname(), undo_steps(files, is_forced=force)
        if unfinished == "join":
            stays = (
                "this host's name, if 'plait cluster status' on a manager lists it: 'plait host delete' it"
            )
    else:
        raise click.ClickException("this host is not a member of a cluster")
    with running(files, "leave", is_dry=is_dry):
        carry_out([*steps, *docker.undo_steps(say)], is_dry=is_dry)
    if not stays and not is_dry and os.path.exists(etcd.DATA):
        stays = f"etcd's data, which the next 'plait cluster init' would use: 'rm -r {etcd.DATA}' removes it"
    if stays:
        say(f"stays: {stays}")
    session.send(named({"name": name}))


@click.command(hidden=True)
def uninstall() -> None:
    """Undo Plait's changes to this host. Removing the package runs this, after it has stopped the agent."""
    from plait.cli.cluster.removal import agent_options, clear_switch, leave_mesh
    from plait.cluster import docker

    if networks := docker.own_networks():
        say(f"stays: Docker's networks with the driver 'plait': 'docker network rm {' '.join(networks)}'")
    carry_out(docker.undo_steps(say))
    options = agent_options()
    leave_mesh(options)
    clear_switch(options)
