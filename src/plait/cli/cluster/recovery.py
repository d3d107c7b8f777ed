"""`plait cluster recover`."""

import time
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from plait.cli.cluster import firewall, steps
from plait.cli.cluster.managers import TOKEN_LASTS_S, invite
from plait.cli.cluster.steps import carry_out, run, say
from plait.cli.commands import local_command
from plait.cli.session import Session

if TYPE_CHECKING:
    from plait.cluster.recovery.evidence import Evidence
    from plait.cluster.recovery.recovery_plan import Plan


@local_command("plait cluster recover", "plait cluster recover --from daily.dump --dry-run")
@click.option(
    "--from",
    "file",
    type=click.Path(path_type=Path, dir_okay=False),
    help="A standby copy or a dump [default: this host's current standby copy].",
)
@click.option(
    "--force",
    is_flag=True,
    help="Recover even if the store or another manager answers, or another host has a newer copy.",
)
@steps.name_option
@steps.address_option
@firewall.no_firewall
@steps.dry_run_option
def recover(
    session: Session,
    file: Path | None,
    force: bool,
    name: str | None,
    address: tuple[str, ...],
    leaves_firewall: bool,
    is_dry: bool,
) -> None:
    """Make this host the only manager, after most managers or their data were lost for good.

    Run this on one host only: the one that 'plait status' names, or else a manager if one is left. Containers
    keep running. Managers that don't answer are deleted with their containers' ports, and can join again. If
    they were only cut off, the cluster is split, and 'plait status' shows how to end that.
    """
    from plait.cluster import docker, services
    from plait.cluster.admission.admission import check_name
    from plait.cluster.files import Files
    from plait.cluster.pki import renewal
    from plait.cluster.recovery import recovering, recovery_plan
    from plait.cluster.recovery.standby import Copies

    steps.check_machine()
    files, copies = Files(), Copies(steps.options_with({}).state_dir)
    before = files.read()
    check_name(host := before.host or name or steps.hostname())
    if name not in (None, host):
        raise click.ClickException(f"this host is the member {host!r}: leave out --name {name}")
    if files.is_member and files.is_manager and not is_dry:
        # With expired certificates, a healthy store would seem lost.
        with steps.refusals(), suppress(services.MachineError):
            renewal.sign_own(files, time.time())
    with steps.running(files, "recover", is_dry=is_dry):
        if (plan := None if force else recovering.unfinished_plan(files)) is not None:
            say("resume the unfinished recovery with its options; --force begins another")
        else:
            copy = recovery_plan.choose_copy(files, copies, file)
            own = steps.own_address(
                files, address, session.store_url, recovery_plan.settings_of(copy).encryption
            )
            say("check that the managers are lost")
            replaced = copies.read_current() if force and before.is_member else None
            plan = run(
                recovery_plan.decide(
                    files,
                    copy,
                    host=host,
                    own=own,
                    is_forced=force,
                    is_own_copy=not file,
                    replaced=replaced,
                    ask_gossip=partial(_ask_gossip, session),
                )
            )
        _describe(plan)
        carry_out(recovering.Recoverer(files, plan).steps(), is_dry=is_dry)
        if not before.is_member:
            carry_out(docker.setup_steps(say), is_dry=is_dry)
        firewall.open_for({}, is_manager=True, is_dry=is_dry, is_left=leaves_firewall)
        if is_dry:
            return
        services.restart_running(services.API)
        if file is not None and file.resolve() == copies.newer.resolve():
            copies.set_aside(copies.newer)
        if not plan.has_new_ca and not force:
            say("Hosts that know this manager follow by themselves. The others need this command:")
        invite(session, plan.own.advertised, lasts_s=TOKEN_LASTS_S, uses=None, for_managers=False)
    files.recovery_plan.unlink()


async def _ask_gossip(session: Session) -> "Evidence":
    """Return no evidence if no agent runs here, because a repair must not need one."""
    from msgspec import convert

    from plait.agent.api.calls import CallFailed
    from plait.cluster.recovery.evidence import CALL, Evidence

    try:
        return convert(await session.call(CALL, timeout_s=10.0), Evidence)
    except CallFailed:
        return Evidence()


def _describe(plan: "Plan") -> None:
    from plait.cluster.recovery.history import changes_between, history_of

    when = ""
    if changed_at := plan.copy.origin.changed_at:
        when = time.strftime(", and its last change is of %Y-%m-%d %H:%M:%S %Z", time.localtime(changed_at))
    say(f"the copy has {len(plan.copy.records)} records{when}")
    if host := plan.recovery.confined:
        say(f"the copy comes from the confined host {host}, so other hosts join with --trust {host}")
    for fork in plan.forks[:1]:
        for change in changes_between(history_of(plan.copy).policy, fork.policy):
            say(f"the copy lacks a change: {change}")
    for host in plan.recovery.lost:
        fate = (
            "does not answer, and is removed from the managers"
            if host in plan.dead
            else "is shut out until it joins"
        )
        say(f"the manager {host} {fate}")
