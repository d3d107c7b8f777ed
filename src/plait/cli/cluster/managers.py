"""The commands of managers: join tokens, promotion, etcd and the CA; and those that systemd's units run."""

import os
import time
from contextlib import nullcontext, suppress

import click

from plait.cli import interrupts
from plait.cli.cluster import firewall
from plait.cli.cluster.steps import (
    address_option,
    carry_out,
    dry_run_option,
    manager_address,
    manager_files,
    member_name,
    own_address,
    refusals,
    run,
    running,
    say,
    token_argument,
)
from plait.cli.commands import local_command, refuse_given
from plait.cli.session import Session
from plait.model.cluster.grants import Grant, merged
from plait.model.spelling import seconds_text
from plait.operations.cluster.grants import grant_options, read_grants
from plait.operations.operation import examples
from plait.operations.parameters import SECONDS
from plait.operations.results import named

TOKEN_LASTS_S, MANAGER_TOKEN_LASTS_S = 86400.0, 3600.0


@local_command("plait cluster token --lasts 1h --uses 3", "plait cluster token --confined h3")
@click.option(
    "--manager",
    "for_managers",
    is_flag=True,
    help="Let the token also admit managers, which get the CA's key. Keep it secret, like a password.",
)
@click.option(
    "--lasts",
    "lasts_s",
    type=SECONDS,
    metavar="DURATION",
    help="How long the token is valid [default: 1d; with --manager 1h].",
)
@click.option(
    "--uses",
    type=click.IntRange(1),
    metavar="N",
    help="How many hosts the token admits [default: any number; with --manager 1].",
)
@click.option("--withdraw", is_flag=True, help="Revoke all existing join tokens instead.")
@click.option(
    "--confined",
    metavar="HOST",
    help="Admit only this host, once, and confine it to the services that are placed on it and to the "
    "following options.",
)
@grant_options
@address_option
def token(
    session: Session,
    for_managers: bool,
    lasts_s: float | None,
    uses: int | None,
    withdraw: bool,
    confined: str | None,
    address: tuple[str, ...],
    **granted: tuple[str, ...],
) -> None:
    """Create a join token, and print the command that joins other hosts. Run this on a manager."""
    from plait.cluster.admission import admission
    from plait.cluster.confinement import confining
    from plait.cluster.etcd import etcd

    if lasts_s is not None and lasts_s < 1:
        raise click.UsageError(f"a token can't last {seconds_text(lasts_s)}: choose 1s or more")
    if withdraw:
        refuse_given("for_managers", "lasts_s", "uses", "address", "confined", beside="--withdraw")
    if confined is not None:
        refuse_given("for_managers", "uses", beside="--confined")
        admission.check_name(confined)
    elif option := next(filter(granted.get, granted), None):
        raise click.UsageError(f"--{option} is a grant for a confined host: add --confined HOST")
    files = manager_files()
    if withdraw:

        async def work() -> int:
            async with etcd.store(files) as store:
                return await admission.withdraw(store)

        count = run(work())
        session.printer.answer({"withdrawn": count}, [f"{count} tokens withdrawn"])
        return
    own = files.read().etcd_addresses or own_address(files, address, session.store_url).advertised
    if unknown := [each for each in address if each not in own]:
        say(
            f"Hosts must also reach the store at {', '.join(own)}, until you run "
            f"'plait cluster set-address {unknown[0]}'."
        )
    lasts_s = lasts_s or (MANAGER_TOKEN_LASTS_S if for_managers else TOKEN_LASTS_S)
    if confined is None:
        uses = uses or (1 if for_managers else None)
        invite(session, address or own, lasts_s=lasts_s, uses=uses, for_managers=for_managers)
        return

    async def checked_grants() -> tuple[Grant, ...]:
        async with etcd.store(files) as store:
            await confining.check_cluster(store)
            return merged(await read_grants(store, session.project, **granted))

    grants = run(checked_grants())
    invite(
        session, address or own, lasts_s=lasts_s, uses=1, for_managers=False, confined=confined, grants=grants
    )


def invite(
    session: Session,
    addresses: tuple[str, ...],
    *,
    lasts_s: float,
    uses: int | None,
    for_managers: bool,
    confined: str = "",
    grants: tuple[Grant, ...] = (),
) -> None:
    """Print the command that joins other hosts, and the ports that firewalls must allow."""
    from plait.cluster.admission import admission
    from plait.cluster.admission.join_protocol import JOIN_PORT
    from plait.cluster.admission.tokens import Token
    from plait.cluster.etcd.etcd_members import open_members
    from plait.cluster.files import Files
    from plait.cluster.pki import certificates
    from plait.model.security.domains import is_public

    files = Files()

    async def work() -> tuple[str, list[str]]:
        async with open_members(files) as members:
            store = (await members.choose()).store
            secret = await admission.permit(
                store,
                expires_at=time.time() + lasts_s,
                uses=uses,
                for_managers=for_managers,
                confined=confined,
                grants=grants,
            )
            return secret, await admission.confined_hosts(store)

    secret, untrusted = run(work())
    authority = certificates.fingerprint(files.authorities.read_bytes())
    token = str(Token(authority, secret, addresses[0], JOIN_PORT, addresses[1:]))
    invitation = {"token": token, "address": addresses[0], "addresses": list(addresses), "port": JOIN_PORT}
    name = f" --name {confined}" if confined else ""
    session.printer.answer(invitation, [f"plait cluster join {token}{name}"], of="token")
    if session.is_for_people:
        say(f"\nRun this on {confined or 'each other host'}.")
        for host in () if confined else untrusted:
            say(
                f"Keep it from the confined host {host}, which needs 'plait cluster token --confined {host}'."
            )
        ipv4 = [each for each in addresses if ":" not in each]
        if not any(map(is_public, ipv4 or addresses)):
            say(
                f"The token's address {(ipv4 or addresses)[0]} is private. For hosts in other networks, "
                "first name this host's public address: 'plait cluster set-address IP'."
            )
        firewall.say_ports({})


@local_command('plait cluster promote "$TOKEN"')
@token_argument
@address_option
@firewall.no_firewall
@dry_run_option
def promote(
    session: Session, token: str, address: tuple[str, ...], leaves_firewall: bool, is_dry: bool
) -> None:
    """Promote this member to a manager, with a TOKEN from 'plait cluster token --manager'.

    Run one, three or five managers. With two, the failure of either one stops all changes.
    """
    from plait.cluster.admission import tokens
    from plait.cluster.etcd.managing import NewManager
    from plait.cluster.files import Files

    files, secret = Files(), tokens.parse(token).secret
    if not files.is_member:
        raise click.ClickException("this host is not a member of a cluster: run 'plait cluster join TOKEN'")
    own = manager_address(files, address, session.store_url)
    firewall.open_for({}, is_manager=True, is_dry=is_dry, is_left=leaves_firewall)
    firewall.say_ports({})
    with running(files, "promote", is_dry=is_dry):
        carry_out(NewManager(files, member_name(files), own, secret).steps(), is_dry=is_dry)
    if not is_dry and len(files.read().managers) % 2 == 0:
        say(
            "promote one more host: an even number of managers survives no more failures than one "
            "manager fewer"
        )


@local_command("plait cluster demote h3")
@click.argument("host", required=False)
@dry_run_option
def demote(session: Session, host: str | None, is_dry: bool) -> None:
    """Demote a manager to an ordinary member, even if it is permanently down [default: this host].

    This also undoes a promotion that has not finished. HOST may be the address of its etcd.
    """
    from plait.cluster.etcd import managing
    from plait.cluster.files import Files
    from plait.cluster.machine import local_faults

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
    from plait.cluster.etcd import etcd

    command = etcd.etcdctl(manager_files(), arguments)
    try:
        os.execvp(command[0], command)
    except FileNotFoundError:
        raise click.ClickException("etcdctl is missing: run 'apt-get install etcd-client'") from None


@local_command("plait cluster replace-authority", name="replace-authority")
def replace_authority(session: Session) -> None:
    """Replace the cluster's certificate authority (CA) and all certificates, without packet loss.

    Afterwards the old CA is no longer trusted. This takes half an hour, because members poll a manager every
    ten minutes. If it is interrupted, run it again on the same host.
    """
    from plait.cluster.pki.ca_rotation import replace

    run(replace(manager_files(), say))


@click.command(hidden=True)
@click.option("--if-reachable", is_flag=True, help="Succeed also if no manager answers.")
@click.pass_obj
def renew(session: Session, if_reachable: bool) -> None:
    """Renew this host's certificate if that is due, and update the managers' addresses. A timer runs this."""
    from plait.cluster.admission.join_protocol import NoAnswer
    from plait.cluster.files import Files
    from plait.cluster.machine import local_faults
    from plait.cluster.pki.renewal import renew as renew_files

    files = Files()
    if fault := local_faults.clone_fault(files.folder):
        raise click.ClickException(": ".join(fault))
    with suppress(local_faults.Busy):  # The running command changes the same files.
        if local_faults.unfinished(files.folder) != "recover":
            # `plait status` reports a missing manager, and a certificate that ends soon.
            with refusals(), suppress(NoAnswer) if if_reachable else nullcontext():
                session.wait(renew_files(files, time.time()))


@click.command(hidden=True)
def serve() -> None:
    """Serve the requests of joining hosts. A systemd service runs this on each manager."""
    from plait.agent import log
    from plait.cluster.admission.admission_service import Manager
    from plait.cluster.etcd import etcd, upkeep
    from plait.cluster.etcd.etcd_members import open_members
    from plait.cluster.etcd.peer_port import PeerPort
    from plait.runtime.tasks import until_one_ends

    interrupts.leave()
    log.configure()
    files = manager_files()

    async def work() -> None:
        async with open_members(files) as members:
            peers = PeerPort(files)
            manager = Manager(files, members, etcd_port=etcd.port(files), on_manager=peers.admit)
            await until_one_ends(manager.run(), peers.run(), upkeep.run(files, members.own.store))

    run(work())


@click.command(name="update-units", hidden=True)
def update_units() -> None:
    """Write today's unit or drop-in for etcd. The package's upgrade runs this."""
    from plait.cluster.files import Files
    from plait.migrations.etcd_unit import update_unit

    with refusals():
        update_unit(Files())


@click.command(name="etcd-versions", hidden=True)
def etcd_versions() -> None:
    """Print the version that each manager's etcd runs. A later package asks before it replaces etcd."""
    from plait.cluster.etcd import etcd

    click.echo("\n".join(run(etcd.running_versions(manager_files()))))
