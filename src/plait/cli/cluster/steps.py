"""How `plait cluster` runs its steps, and this host as it sees it: its name, its address and its role.

One command runs at a time, with progress and one-line errors.
"""

import errno
import os
import socket
from collections.abc import Coroutine, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click

from plait.cli.output import remark
from plait.cli.session import Session
from plait.model.underlay.mesh import MOST_ADDRESSES, host_address

if TYPE_CHECKING:
    from plait.agent.options.config import Config
    from plait.cluster.files import Files
    from plait.cluster.machine.addresses import Addresses
    from plait.cluster.steps import Step

R = TypeVar("R")


dry_run_option = click.option(
    "--dry-run", "is_dry", is_flag=True, help="Print what would be done, and change nothing."
)

name_option = click.option(
    "--name", metavar="HOST", help="The name of this host in the cluster [default: its hostname]."
)


token_argument = click.argument(
    "token", metavar="TOKEN", nargs=-1, required=True, callback=lambda ctx, param, words: " ".join(words)
)
"""A token that an email has wrapped arrives as several words."""


def read_addresses(ctx: click.Context, param: click.Parameter, values: tuple[str, ...]) -> tuple[str, ...]:
    found = tuple(dict.fromkeys(map(host_address, filter(None, values))))
    if len(found) >= MOST_ADDRESSES:
        raise click.BadParameter(f"{len(found)} addresses are too many: name at most {MOST_ADDRESSES - 1}")
    return found


address_option = click.option(
    "--address",
    metavar="IP",
    multiple=True,
    callback=read_addresses,
    help="An address at which other hosts reach this one, such as the public one of its NAT; repeatable "
    "[default: those of its NICs].",
)


@contextmanager
def running(files: "Files", command: str, *, is_dry: bool) -> Iterator[None]:
    """Record `command` as unfinished until the block succeeds, and refuse a second command meanwhile."""
    from plait.cluster.machine import local_faults

    if command in ("init", "promote", "demote") and (fault := local_faults.clone_fault(files.folder)):
        raise click.ClickException(": ".join(fault))
    with refusals(), nullcontext() if is_dry else local_faults.running(files.folder, command):
        yield


def carry_out(steps: "Sequence[Step]", *, is_dry: bool = False) -> None:
    from plait.cluster.steps import carry_out as run_steps

    run(run_steps(steps, say, is_dry=is_dry))


def say(text: str) -> None:
    """Print progress on standard error."""
    for each in text.split("\n"):
        remark(each)


def run(work: Coroutine[Any, Any, R]) -> R:
    """Run `work`. Raises ClickException if this machine or a manager refuses it."""
    with refusals():
        return Session().wait(work)


@contextmanager
def refusals() -> Iterator[None]:
    """Raise ClickException for the errors of this machine, and for a manager's refusal."""
    from plait.cluster.admission.join_protocol import NotAdmitted
    from plait.cluster.machine.local_faults import Busy
    from plait.cluster.services import MachineError

    try:
        yield
    except Busy:
        raise click.ClickException(
            "another 'plait cluster' command runs on this host: wait until it ends"
        ) from None
    except (MachineError, NotAdmitted) as error:
        raise click.ClickException(str(error)) from None
    except OSError as error:
        where = f"{error.filename}: " if error.filename else ""
        remedy = ": free some disk space, then run this again" if error.errno == errno.ENOSPC else ""
        raise click.ClickException(f"{where}{error.strerror or error}{remedy}") from None


def check_root() -> None:
    if os.geteuid() != 0:
        raise click.ClickException("this command needs root: use sudo")


def check_machine() -> None:
    check_root()
    if not Path("/run/systemd/system").exists():
        raise click.ClickException(
            "this machine has no systemd to start the cluster's services: "
            "docs/reference/installation.md shows how to use your own store instead"
        )


def manager_files() -> "Files":
    from plait.cluster.files import Files

    files = Files()
    if not files.is_manager:
        raise click.ClickException("this host is not a manager: 'plait cluster status' lists the managers")
    return files


def member_name(files: "Files") -> str:

    return files.read().host


def options_with(changes: Mapping[str, object]) -> "Config":
    """Return the agent's options with some of them replaced; None replaces none. Raises ClickException."""
    from plait.agent.options.config import load
    from plait.agent.options.option import ConfigError

    try:
        return load({name: str(value) for name, value in changes.items() if value is not None})
    except ConfigError as error:
        raise click.ClickException(str(error)) from None


def hostname() -> str:
    return socket.gethostname().partition(".")[0]


def own_address(files: "Files", named: Sequence[str], store: str, encryption: str = "") -> "Addresses":
    """Return this host's addresses; by default with those that were named before, and its encryption."""
    from plait.agent.switch.underlay import underlay_address
    from plait.cluster.machine import addresses

    source, is_encrypted = None, (encryption or files.read().encryption) == "wireguard"
    with suppress(OSError):
        source = underlay_address(None, store)
    with refusals():
        return addresses.choose(
            files, named or addresses.named_before(files), source, is_encrypted=is_encrypted
        )


def manager_address(files: "Files", named: Sequence[str], store: str, encryption: str = "") -> "Addresses":
    """Return the addresses for this host's etcd. Only `set-address` changes those of a manager."""
    from plait.cluster.machine import addresses

    present = addresses.of_etcd(files)
    if present is None or not files.read().is_voter:
        return own_address(files, named, store, encryption)
    if not set(named) <= set(present.advertised):
        raise click.ClickException(
            f"this host is a manager at {present}: run 'plait cluster set-address {' '.join(named)}'"
        )
    return present
