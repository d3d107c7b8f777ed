"""This host as `plait cluster` sees it: its name, its address and its role."""

import os
import socket
from pathlib import Path
from typing import TYPE_CHECKING

import click

from plait.model import checks

if TYPE_CHECKING:
    from plait.cluster.files import Files

name_option = click.option(
    "--name", metavar="HOST", help="The name of this host in the cluster [default: its hostname]."
)


address_option = click.option(
    "--address",
    metavar="IP",
    help="The address at which other hosts reach this one [default: that of the default route].",
)


def check_machine() -> None:
    if os.geteuid() != 0:
        raise click.ClickException("this command needs root: use sudo")
    if not Path("/run/systemd/system").exists():
        raise click.ClickException(
            "this machine has no systemd to start the cluster's services: "
            "docs/how-to/cluster.md shows how to start them by hand"
        )


def manager_files() -> "Files":
    from plait.cluster.files import Files

    files = Files()
    if not files.is_manager:
        raise click.ClickException("this host is not a manager: 'plait cluster status' lists the managers")
    return files


def member_name(files: "Files") -> str:
    from plait.cluster import options

    return str(options.read(files)["host"])


def hostname() -> str:
    return socket.gethostname().partition(".")[0]


def own_address(address: str | None, store: str) -> str:
    from plait.agent.switch.underlay import underlay_address

    try:
        return str(checks.ip(address)) if address else underlay_address(None, store)
    except OSError:
        raise click.ClickException(
            "this host has no route to other hosts: give its address with --address"
        ) from None


def manager_address(files: "Files", address: str | None, store: str) -> str:
    """Return the address for this host's etcd. Only `set-address` changes a manager's address."""
    from plait.cluster import local_faults, options

    present = local_faults.etcd_address(files.folder)
    if present is None or present not in options.managers(files):
        return own_address(address, store)
    if (own := own_address(address or present, store)) != present:
        raise click.ClickException(
            f"this host is a manager at {present}: run 'plait cluster set-address {own}'"
        )
    return present
