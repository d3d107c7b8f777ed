"""The commands about managers: `plait cluster promote`, `demote`, `etcdctl` and `replace-authority`."""

import os

import click

from plait.cli.cluster import firewall
from plait.cli.cluster.membership.steps import carry_out, dry_run_option, refusals, run, running, say
from plait.cli.cluster.membership.this_host import address_option, manager_address, manager_files, member_name
from plait.cli.session import Session, shared_options
from plait.operations.operation import examples
from plait.operations.results import named


@click.command(epilog=examples('plait cluster promote "$TOKEN"'))
@shared_options
@click.argument("token")
@address_option
@firewall.no_firewall
@dry_run_option
@click.pass_obj
def promote(session: Session, token: str, address: str | None, leaves_firewall: bool, is_dry: bool) -> None:
    """Promote this member to a manager, with a TOKEN from 'plait cluster token --manager'.

    Run one, three or five managers. With two, the failure of either one stops all changes.
    """
    from plait.cluster import options, tokens
    from plait.cluster.files import Files
    from plait.cluster.managing import NewManager

    files, secret = Files(), tokens.parse(token).secret
    if not files.is_member:
        raise click.ClickException("this host is not a member of a cluster: run 'plait cluster join TOKEN'")
    own = manager_address(files, address, session.store_url)
    firewall.open_for({}, is_manager=True, is_dry=is_dry, is_left=leaves_firewall)
    firewall.say_ports({})
    with running(files, "promote", is_dry=is_dry):
        carry_out(NewManager(files, member_name(files), own, secret).steps(), is_dry=is_dry)
    if not is_dry and len(options.managers(files)) % 2 == 0:
        say(
            "promote one more host: an even number of managers survives no more failures than one "
            "manager fewer"
        )


@click.command(epilog=examples("plait cluster demote h3"))
@shared_options
@click.argument("host", required=False)
@dry_run_option
@click.pass_obj
def demote(session: Session, host: str | None, is_dry: bool) -> None:
    """Demote a manager to an ordinary member, even if it is permanently down [default: this host].

    This also undoes a promotion that has not finished. HOST may be the address of its etcd.
    """
    from plait.cluster import local_faults, managing
    from plait.cluster.files import Files

    files = Files()
    with refusals():
        if not (host or files.is_manager) and local_faults.unfinished(files.folder) in ("promote", "demote"):
            with running(files, "demote", is_dry=is_dry):
                session.send(named({"name": member_name(files)}))  # It has no manager's keys to remove.
            return
    files = manager_files()
    if not files.is_member:
        raise click.ClickException("'plait cluster init' has not finished: 'plait cluster leave' undoes it")
    name = host or member_name(files)
    # The demotion of another host leaves this one's record of unfinished commands alone.
    with running(files, "demote", is_dry=is_dry or name != member_name(files)):
        carry_out(managing.demotion(files, name), is_dry=is_dry)
    if name == member_name(files):
        firewall.close_for_managers(is_dry=is_dry)
    session.send(named({"name": name}))


@click.command(
    context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False},
    epilog=examples("plait cluster etcdctl alarm disarm", "plait cluster etcdctl snapshot save plait.db"),
)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def etcdctl(arguments: tuple[str, ...]) -> None:
    """Run etcdctl with ARGUMENTS as the administrator of this manager's etcd."""
    from plait.cluster import etcd

    command = [*etcd.etcdctl(manager_files()), *arguments]
    try:
        os.execvp(command[0], command)
    except FileNotFoundError:
        raise click.ClickException("etcdctl is missing: run 'apt-get install etcd-client'") from None


@click.command(name="replace-authority", epilog=examples("plait cluster replace-authority"))
@shared_options
@click.pass_obj
def replace_authority(session: Session) -> None:
    """Replace the cluster's certificate authority (CA) and all certificates, without packet loss.

    Afterwards the old CA is no longer trusted. This takes half an hour, because members poll a manager every
    ten minutes. If it is interrupted, run it again on the same host.
    """
    from plait.cluster.ca_rotation import replace

    run(replace(manager_files(), say))
