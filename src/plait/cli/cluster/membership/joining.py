"""`plait cluster init` and `join`: how a host becomes a member."""

import click

from plait.cli.cluster import firewall
from plait.cli.cluster.membership.steps import carry_out, dry_run_option, run, running, say
from plait.cli.cluster.membership.this_host import (
    address_option,
    check_machine,
    hostname,
    manager_address,
    member_name,
    name_option,
)
from plait.cli.cluster.membership.tokens import DURATIONS, invite
from plait.cli.session import Session, shared_options
from plait.model import checks
from plait.model.mesh import NEW_NETWORK
from plait.operations.operation import examples
from plait.operations.results import named

_no_docker = click.option(
    "--no-docker",
    "leaves_docker",
    is_flag=True,
    help="Do not run 'plait docker setup' on a host with Docker.",
)


@click.command(epilog=examples("plait cluster init --address 192.0.2.1"))
@shared_options
@name_option
@address_option
@click.option(
    "--encryption",
    type=click.Choice(["wireguard", "off"]),
    help="The encryption of all traffic between hosts [default: wireguard; off for a cluster that is "
    "taken over].",
)
@click.option(
    "--mesh-network",
    metavar="PREFIX",
    help="The prefix of the hosts' WireGuard addresses, which must not be used elsewhere [default: "
    f"{NEW_NETWORK}].",
)
@_no_docker
@firewall.no_firewall
@dry_run_option
@click.pass_obj
def init(
    session: Session,
    name: str | None,
    address: str | None,
    encryption: str | None,
    mesh_network: str | None,
    leaves_docker: bool,
    leaves_firewall: bool,
    is_dry: bool,
) -> None:
    """Create a cluster with this host as its first manager, which runs the store and admits other hosts.

    If this host's agent already uses an etcd without TLS, the cluster takes over that store with all its
    networks. The store's other hosts keep forwarding, and join like new hosts.
    """
    from plait.cli.cluster import mesh_options
    from plait.cluster import docker, options
    from plait.cluster.bootstrap import Founder, has_store
    from plait.cluster.files import Files
    from plait.cluster.starting import MIGRATE, OFF, WIREGUARD

    files = Files()
    if files.is_member and not files.is_manager:
        raise click.ClickException("this host is a member of a cluster: run 'plait cluster leave' first")
    check_machine()
    own = manager_address(files, address, session.store_url)
    before = options.read(files)
    if name and name != before.get("host", name):
        raise click.ClickException(f"this host is the manager {before['host']!r}: leave out --name {name}")
    takes_over = not files.is_member and has_store(session.store_url, own)
    if encryption == WIREGUARD and ((takes_over and ":" not in own) or before.get("encryption") == MIGRATE):
        encryption = MIGRATE  # Hosts that have not joined yet still need plain tunnels.
    founder = Founder(
        files,
        host=name or str(before.get("host") or hostname()),
        address=own,
        encryption=encryption or str(before.get("encryption") or (OFF if takes_over else WIREGUARD)),
        takes_over=takes_over,
        mesh=mesh_options.for_init(mesh_network, is_new=not files.is_member and not takes_over),
    )
    mesh_options.refuse_overlap(
        founder.host, founder.encryption, founder.mesh, "choose another with --mesh-network"
    )
    with running(files, "init", is_dry=is_dry):
        carry_out(founder.steps(), is_dry=is_dry)
        if not leaves_docker:
            carry_out(docker.setup_steps(say), is_dry=is_dry)
    own_options = {"host": founder.host, "encryption": founder.encryption, **founder.mesh.as_options()}
    firewall.open_for(own_options if is_dry else {}, is_manager=True, is_dry=is_dry, is_left=leaves_firewall)
    if is_dry:
        firewall.say_ports(own_options)
    else:
        invite(session, own, lasts_s=DURATIONS["d"], uses=None, for_managers=False)


@click.command(epilog=examples('plait cluster join "$TOKEN"'))
@shared_options
@click.argument("token")
@name_option
@address_option
@_no_docker
@firewall.no_firewall
@dry_run_option
@click.pass_obj
def join(
    session: Session,
    token: str,
    name: str | None,
    address: str | None,
    leaves_docker: bool,
    leaves_firewall: bool,
    is_dry: bool,
) -> None:
    """Join this host to a cluster, with a TOKEN from 'plait cluster token' on a manager.

    After 'plait cluster set-address' on the only manager, run this again on each member: it learns the new
    address from TOKEN.
    """
    from plait.cli.cluster import mesh_options
    from plait.cluster import docker, joining, options, starting, tokens
    from plait.cluster.address_change import follow_managers
    from plait.cluster.files import Files
    from plait.cluster.managing import NewManager, is_promotion_due

    address = address and str(checks.ip(address))
    files, host, read = Files(), name or hostname(), tokens.parse(token)
    if files.is_member and not joining.is_of(files, read):
        raise click.ClickException(
            "this host is a member of another cluster: run 'plait cluster leave' first"
        )
    if files.is_manager and not files.is_member:
        raise click.ClickException(
            "'plait cluster init' has not finished on this host: run 'plait cluster leave' first"
        )
    check_machine()
    with running(files, "join", is_dry=is_dry):
        if files.is_member:
            if not is_dry:
                run(follow_managers(files, read))
            host, may_manage = member_name(files), run(is_promotion_due(files, read.secret))
            carry_out([starting.start_agent()], is_dry=is_dry)
        else:
            say(f"{'would ' if is_dry else ''}ask {read.address} to admit host {host!r}")
            if is_dry:
                return
            admitted = run(joining.join(files, read, host))
            may_manage = admitted.may_manage
            mesh = options.MeshOptions(admitted.mesh_port, admitted.mesh_network)
            mesh_options.refuse_overlap(
                host, admitted.encryption, mesh, "remove that route, then run this again"
            )
            carry_out(
                starting.as_member(files, host, admitted.managers, admitted.encryption, address, mesh=mesh)
            )
        if not leaves_docker:
            carry_out(docker.setup_steps(say), is_dry=is_dry)
        is_manager = may_manage or files.is_manager
        firewall.open_for({}, is_manager=is_manager, is_dry=is_dry, is_left=leaves_firewall)
        firewall.say_ports({})
        if may_manage:
            own = manager_address(files, address, options.read(files)["store"])
            carry_out(NewManager(files, host, own, read.secret).steps(), is_dry=is_dry)
    session.send(named({"name": host}))
