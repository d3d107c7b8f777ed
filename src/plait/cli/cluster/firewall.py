"""`plait cluster firewall`, and the same work for the commands that add and remove members."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, TypedDict

import click

from plait.cli.cluster.steps import check_root, dry_run_option, options_with, say
from plait.cli.commands import local_command
from plait.cli.output import remark
from plait.cli.session import Session

if TYPE_CHECKING:
    from plait.agent.options.config import Config
    from plait.cluster.machine.firewall import Firewall
    from plait.net.firewall.openings import Needs


class FirewallAnswer(TypedDict):
    """The ports and devices that this host needs, and the commands that the operator still has to run."""

    needs: list[str]
    commands: list[str]


no_firewall = click.option(
    "--no-firewall",
    "leaves_firewall",
    is_flag=True,
    help="Don't change this host's ufw or firewalld: only print the commands.",
)


@local_command("plait cluster firewall --dry-run")
@dry_run_option
def firewall(session: Session, is_dry: bool) -> None:
    """Open this host's ufw or firewalld for the cluster; for other firewalls, print the commands.

    'init', 'join' and 'promote' do the same, and 'leave' undoes it. Run it after you have installed a
    firewall, or when the agent's options have changed. Ports of unencrypted tunnels are printed, and never
    opened.
    """
    from plait.cluster.files import Files

    check_root()
    answer = open_for({}, is_manager=Files().is_manager, is_dry=is_dry)
    session.printer.answer(answer, [f"this host needs {', '.join(answer['needs'])}"])


def open_for(
    changes: Mapping[str, object], *, is_manager: bool, is_dry: bool = False, is_left: bool = False
) -> FirewallAnswer:
    """Open the firewall unless it `is_left`, and print the commands for the rest.

    `changes`: options that the agent's files don't have yet. Raises ClickException.
    """
    config = options_with(changes)
    needs = _needs(config, is_manager=is_manager)
    with _firewall(config, is_dry=is_dry) as opened:
        if not is_left:
            opened.open(needs)
        return {"needs": list(map(str, needs)), "commands": opened.missing(needs)}


def close(config: "Config") -> None:
    """Close all ports that Plait has opened. Raises ClickException."""
    with _firewall(config, is_dry=False) as opened:
        opened.close()


def close_for_managers(*, is_dry: bool) -> None:
    """Close the ports that only a manager needs. Raises ClickException."""
    config = options_with({})
    with _firewall(config, is_dry=is_dry) as opened:
        opened.close(but=_needs(config, is_manager=False).keys())


def say_ports(changes: Mapping[str, object]) -> None:
    """Report the ports that firewalls outside of the hosts must allow."""
    from plait.doctor import firewall
    from plait.doctor.facts import last_living

    config = options_with(changes)
    between_hosts = firewall.between_hosts(config, last_living(config.state_dir))
    *to_managers, among = firewall.of_managers()
    to, between = (", ".join(map(str, each)) for each in (to_managers, between_hosts))
    remark(
        f"Firewalls outside of the hosts, such as a provider's, must allow {to} to managers; "
        f"{among} between managers; {between} between all hosts."
    )


def _needs(config: "Config", *, is_manager: bool) -> "Needs":
    from plait.doctor import firewall
    from plait.doctor.facts import last_living

    return firewall.needs(config, last_living(config.state_dir), is_manager=is_manager)


@contextmanager
def _firewall(config: "Config", *, is_dry: bool) -> Iterator["Firewall"]:
    from plait.cluster.machine.firewall import Firewall

    try:
        yield Firewall(config.state_dir, say, is_dry=is_dry)
    except OSError as error:
        raise click.ClickException(str(error)) from None
