"""`plait cluster set-address`."""

import click

from plait.cli.cluster.membership.steps import carry_out, dry_run_option, running
from plait.cli.cluster.membership.this_host import check_machine, member_name, own_address
from plait.cli.cluster.membership.tokens import DURATIONS, invite
from plait.cli.session import Session, shared_options
from plait.operations.operation import examples
from plait.operations.results import named


@click.command(name="set-address", epilog=examples("plait cluster set-address 192.0.2.7"))
@shared_options
@click.argument("address", required=False)
@dry_run_option
@click.pass_obj
def set_address(session: Session, address: str | None, is_dry: bool) -> None:
    """Move this member to another ADDRESS of its host [default: the one that it has now].

    Run this after the address has changed on a manager, or on a host that joined with --address.
    """
    from plait.cluster import local_faults, options
    from plait.cluster.address_change import NewAddress
    from plait.cluster.files import Files
    from plait.net.netlink import device_with_address

    files = Files()
    if not files.is_member:
        raise click.ClickException("this host is not a member of a cluster: run 'plait cluster join TOKEN'")
    check_machine()
    former = local_faults.etcd_address(files.folder)
    kept = former if former and device_with_address(former) else None
    own, name = own_address(address or kept, session.store_url), member_name(files)
    with running(files, "set-address", is_dry=is_dry):
        carry_out(NewAddress(files, name, own, is_named=address is not None).steps(), is_dry=is_dry)
    if former is None or is_dry or len(options.managers(files)) > 1:
        session.send(named({"name": name}))
    else:
        # The other hosts know no manager that could give them the new address.
        invite(session, own, lasts_s=DURATIONS["d"], uses=None, for_managers=False)
