"""`plait cluster`: its commands that add, move and remove this host, and the cleanup with the package."""

import os
from contextlib import suppress
from typing import TYPE_CHECKING

import click

from plait.cli import interrupts
from plait.cli.cluster import firewall, managers
from plait.cli.cluster.managers import TOKEN_LASTS_S, invite
from plait.cli.cluster.recovery import recover
from plait.cli.cluster.steps import (
    address_option,
    carry_out,
    check_machine,
    dry_run_option,
    hostname,
    manager_address,
    member_name,
    name_option,
    options_with,
    own_address,
    read_addresses,
    refusals,
    run,
    running,
    say,
    token_argument,
)
from plait.cli.commands import local_command
from plait.cli.session import Session
from plait.model.underlay.mesh import INTERNET_MTU_BYTES, NEW_NETWORK
from plait.operations.cluster.membership import accept_losses, encrypt, members
from plait.operations.results import named

if TYPE_CHECKING:
    from plait.cluster.admission.tokens import Token
    from plait.cluster.files import Files
    from plait.cluster.steps import Step

_no_docker = click.option(
    "--no-docker",
    "leaves_docker",
    is_flag=True,
    help="Do not run 'plait docker setup', which Docker needs before Linux 5.13.",
)


@local_command("plait cluster init --address 192.0.2.1")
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
@click.option(
    "--path-mtu",
    type=click.IntRange(1280, 65535),
    metavar="BYTES",
    help=f"With encryption, the largest packet between all hosts [default: {INTERNET_MTU_BYTES}].",
)
@_no_docker
@firewall.no_firewall
@dry_run_option
def init(
    session: Session,
    name: str | None,
    address: tuple[str, ...],
    encryption: str | None,
    mesh_network: str | None,
    path_mtu: int | None,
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
    own = manager_address(files, address, session.store_url, OFF)
    before = files.read()
    if name and before.host not in ("", name):
        raise click.ClickException(f"this host is the manager {before.host!r}: leave out --name {name}")
    takes_over = not files.is_member and has_store(session.store_url, own.local)
    if encryption == WIREGUARD and ((takes_over and ":" not in own.local) or before.encryption == MIGRATE):
        encryption = MIGRATE  # Hosts that have not joined yet still need plain tunnels.
    encryption = encryption or before.encryption or (OFF if takes_over else options.NEW_ENCRYPTION)
    mesh = mesh_options.for_init(mesh_network, is_new=not files.is_member and not takes_over)
    if path_mtu not in (None, before.options.get("path_mtu_bytes")) and mesh.network is None:
        raise click.ClickException(
            f"this cluster exists already: write path_mtu_bytes = {path_mtu} into each host's plait.toml"
        )
    founder = Founder(
        files,
        host=name or before.host or hostname(),
        own=manager_address(files, address, session.store_url, encryption),
        encryption=encryption,
        takes_over=takes_over,
        mesh=mesh._replace(path_mtu_bytes=path_mtu or INTERNET_MTU_BYTES) if mesh.network else mesh,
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
        invite(session, founder.own.advertised, lasts_s=TOKEN_LASTS_S, uses=None, for_managers=False)


@local_command('plait cluster join "$TOKEN"')
@token_argument
@click.option(
    "--force", is_flag=True, help="On a member, give up a recovery and return to a manager from before it."
)
@click.option(
    "--trust", metavar="HOST", help="On a member, follow a recovery from this confined host's copy."
)
@name_option
@address_option
@_no_docker
@firewall.no_firewall
@dry_run_option
def join(
    session: Session,
    token: str,
    force: bool,
    trust: str | None,
    name: str | None,
    address: tuple[str, ...],
    leaves_docker: bool,
    leaves_firewall: bool,
    is_dry: bool,
) -> None:
    """Join this host to a cluster, with a TOKEN from 'plait cluster token' on a manager.

    On a member, this follows the manager of TOKEN and keeps all endpoints: run it after 'plait cluster
    recover', or after 'set-address' on the only manager. On a clone of a host's disk, it creates a new host.
    In a split cluster, --dry-run lists the changes of policy that this host's side would lose.
    """
    from plait.cli.cluster import mesh_options
    from plait.cluster import docker, options, starting
    from plait.cluster.admission import join_protocol, joining, tokens
    from plait.cluster.admission.admission import check_name
    from plait.cluster.etcd.managing import NewManager, is_promotion_due
    from plait.cluster.files import Files
    from plait.cluster.machine import addresses, local_faults
    from plait.cluster.recovery import returning
    from plait.cluster.recovery.standby import Copies
    from plait.store.api import StoreError

    files, host, read = Files(), name or hostname(), tokens.parse(token)
    if files.is_manager and not files.is_member:
        raise click.ClickException(
            "'plait cluster init' has not finished on this host: run 'plait cluster leave' first"
        )
    check_machine()
    with running(files, "join", is_dry=is_dry):
        read = run(joining.locate(read))
        if is_clone := files.is_member and local_faults.clone_fault(files.folder):
            if host == member_name(files):
                raise click.ClickException(f"this machine is a clone of host {host!r}: choose a new --name")
            check_name(host)
            run(join_protocol.authority(read))
            carry_out([_forget_original(files)], is_dry=is_dry)
        if files.is_member and not is_clone:
            if name not in (None, member_name(files)):
                session.warn(
                    f"this host stays the member {member_name(files)!r}: leave out --name {name}, or rename "
                    "the host by 'plait cluster leave' and a new join (docs/how-to/replace-server.md)"
                )
            follow = returning.preview if is_dry else returning.return_to
            run(follow(files, read, Copies(options_with({}).state_dir), say, is_forced=force, trusts=trust))
            host, may_manage = member_name(files), False
            # A dry run has not followed a new CA, and its store may be lost.
            if joining.is_of(files, read):
                with suppress(*([StoreError] if is_dry else [])):
                    may_manage = run(is_promotion_due(files, read.secret))
            if not is_dry:
                _repair_identity(files, read)
            carry_out([starting.start_agent()], is_dry=is_dry)
        else:
            carry_out([starting.check_switch()], is_dry=is_dry)
            say(f"{'would ' if is_dry else ''}ask {read.address} to admit host {host!r}")
            if is_dry:
                return
            admitted = run(joining.join(files, read, host))
            may_manage = admitted.may_manage
            mesh = options.MeshOptions(admitted.mesh_port, admitted.mesh_network, admitted.path_mtu_bytes)
            mesh_options.refuse_overlap(
                host, admitted.encryption, mesh, "remove that route, then run this again"
            )
            store = run(joining.find_store(files, read, admitted))
            at = addresses.as_options(address, sets_underlay=True)
            carry_out(starting.as_member(files, host, store, admitted.encryption, at, mesh=mesh))
        if not leaves_docker:
            carry_out(docker.setup_steps(say), is_dry=is_dry)
        is_manager = may_manage or files.is_manager
        firewall.open_for({}, is_manager=is_manager, is_dry=is_dry, is_left=leaves_firewall)
        firewall.say_ports({})
        if may_manage:
            own = manager_address(files, address, files.read().store)
            carry_out(NewManager(files, host, own, read.secret).steps(), is_dry=is_dry)
    session.send(named({"name": host}))


def _repair_identity(files: "Files", token: "Token") -> None:
    from plait.cluster.recovery import returning
    from plait.features.encryption.membership import FILE, remembered

    config = options_with({})
    if (kept := remembered(config.state_dir / FILE)) is not None and kept.here.name == config.host:
        run(returning.repair_identity(files, token, kept.here, config.mesh, say))


def _forget_original(files: "Files") -> "Step":
    from plait.cli.cluster.removal import leave_mesh
    from plait.cluster.admission.leaving import forget_original

    config = options_with({})
    return forget_original(files, config.state_dir, leave_mesh=lambda: leave_mesh(config))


@local_command("plait cluster set-address 192.0.2.7", name="set-address")
@click.argument("address", nargs=-1, callback=read_addresses)
@dry_run_option
def set_address(session: Session, address: tuple[str, ...], is_dry: bool) -> None:
    """Set each ADDRESS at which other hosts reach this member [default: those that it has now].

    Run this after an address has changed on a manager, or on a host that joined with --address.
    """
    from plait.cluster.files import Files
    from plait.cluster.machine.address_change import NewAddress

    files = Files()
    if not files.is_member:
        raise click.ClickException("this host is not a member of a cluster: run 'plait cluster join TOKEN'")
    check_machine()
    has_etcd = bool(files.read().etcd_addresses)
    own, name = own_address(files, address, session.store_url), member_name(files)
    with running(files, "set-address", is_dry=is_dry):
        carry_out(NewAddress(files, name, own, is_named=bool(address)).steps(), is_dry=is_dry)
    if not has_etcd or is_dry or len(files.read().managers) > 1:
        session.send(named({"name": name}))
    else:
        # The other hosts know no manager that could give them the new address.
        invite(session, own.advertised, lasts_s=TOKEN_LASTS_S, uses=None, for_managers=False)


@local_command("plait cluster leave")
@click.option(
    "--force", is_flag=True, help="Leave even if this host has endpoints or the only copy of the store."
)
@dry_run_option
def leave(session: Session, force: bool, is_dry: bool) -> None:
    """Remove this host from the cluster, and revoke its certificate."""
    from plait.cli.cluster.removal import forget_cluster, leave_mesh
    from plait.cluster import docker
    from plait.cluster.admission.leaving import Leaver, undo_steps
    from plait.cluster.etcd import etcd
    from plait.cluster.files import Files
    from plait.cluster.machine import local_faults
    from plait.cluster.membership import OWN_DATA

    files = Files()
    with refusals():
        unfinished = local_faults.unfinished(files.folder)
    stays = (
        "the data of the etcd that 'plait cluster init' took over" if files.read().has_taken_over_etcd else ""
    )
    data = etcd.data(files)
    if files.is_member and local_faults.clone_fault(files.folder):
        name, steps = hostname(), [_forget_original(files)]
    elif files.is_member:
        name, options = member_name(files), options_with({})

        def clear_host() -> None:
            leave_mesh(options)
            forget_cluster(options)

        steps = Leaver(files, name, is_forced=force, leave_mesh=clear_host, warn=session.warn).steps()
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
    if not stays and not is_dry and os.path.exists(data):
        stays = f"etcd's data, which may be the store's only copy, in {data}"
        stays += "; the next 'plait cluster init' would use it" if data == OWN_DATA else ""
    if stays:
        say(f"stays: {stays}")
    session.send(named({"name": name}))


@click.command(hidden=True)
def uninstall() -> None:
    """Undo Plait's changes to this host. Removing the package runs this, after it has stopped the agent."""
    from plait.cli.cluster.removal import clear_switch, leave_mesh
    from plait.cluster import docker

    carry_out(docker.undo_steps(say))
    options = options_with({})
    if networks := interrupts.run(docker.own_networks(options.docker_engine)):
        say(f"stays: Docker's networks with the driver 'plait': 'docker network rm {' '.join(networks)}'")
        say("to keep an adopted one, install Plait again, and run 'plait docker adopt --undo NETWORK'")
    leave_mesh(options)
    clear_switch(options)


_COMMANDS = (
    *(init, join, managers.token, members, set_address, recover, accept_losses),
    *(managers.promote, managers.demote, managers.etcdctl, managers.replace_authority),
    *(encrypt, firewall.firewall, leave, uninstall),
    *(managers.renew, managers.serve, managers.update_units, managers.etcd_versions),
)


@click.group(commands=_COMMANDS)
def cluster() -> None:
    """Create a cluster of hosts, and encrypt the traffic between them.

    Run 'plait cluster init' on the first host: it prints the command that joins the others. If a command is
    interrupted, run it again: it resumes where it stopped.
    """
