"""The command `plait-neutron`."""

import asyncio
import logging
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import click
from neutron import manager, server
from neutron.common import config as neutron_config
from neutron_lib.context import get_admin_context
from oslo_config import cfg

from plait.cluster.member_store import MemberStore
from plait.store.api import StoreError
from plait_neutron import sync
from plait_neutron.l3.floating import unserved_warnings
from plait_neutron.sync import former_backend
from plait_neutron.sync.audit import Audit
from plait_neutron.sync.former_leases import former_ports
from plait_neutron.sync.neutron import Neutron
from plait_neutron.sync.report import differences, reason
from plait_neutron.sync.unsupported import unsupported

DIFFERS = 1
"""Exit code: Neutron and Plait differ."""

_config_files = click.option(
    "--config-file",
    "files",
    multiple=True,
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Neutron's configuration; repeatable [default: as neutron-server].",
)


@click.group()
def main() -> None:
    """Neutron on Plait."""


@main.command("sync")
@click.option("--check", is_flag=True, help="List the differences and change nothing.")
@click.option("--strict", is_flag=True, help="Also fail for warnings: unsupported objects, and leftovers.")
@_config_files
def sync_command(*, check: bool, strict: bool, files: tuple[Path, ...]) -> None:
    """Synchronize Plait's store with Neutron's database. The API servers also do this every few minutes."""
    _load_neutron(files)
    try:
        remaining = asyncio.run(_sync(check=check, strict=strict))
    except StoreError as error:
        raise click.ClickException(str(error)) from None
    sys.exit(DIFFERS if remaining else 0)


@main.command("former-ports")
@click.option(
    "--guests-restarted",
    is_flag=True,
    help="Also list the ports that a former route to the metadata may name. dhclient keeps it at a renewal.",
)
@_config_files
def former_ports_command(*, guests_restarted: bool, files: tuple[Path, ...]) -> None:
    """List the DHCP and metadata ports of the former back end that only old leases need.

    You can delete them once every guest has renewed its lease. Ports that have to stay are reported apart.
    """
    _load_neutron(files)
    for id, use in former_ports(get_admin_context(), are_guests_restarted=guests_restarted).items():
        click.echo(id if use is None else f"keep port {id}: {use}", err=use is not None)


def _load_neutron(files: tuple[Path, ...]) -> None:
    neutron_config.register_common_config_options()
    neutron_config.init([], default_config_files=[str(file) for file in files] or server._get_config_files())
    logging.disable(logging.WARNING)
    manager.init()
    if "network" not in sync.worker.kinds:
        raise click.UsageError("Neutron does not use Plait: set [ml2] mechanism_drivers = plait")


async def _sync(*, check: bool, strict: bool) -> int:
    """Return how many objects differ in the end; if `strict`, with those that have a warning."""
    store = MemberStore(cfg.CONF.plait.store).open()
    with ThreadPoolExecutor(4) as executor:
        settler = sync.worker.settler(store, Neutron(executor))
        audit = Audit(settler)
        differing = await audit.differing()
        warnings = [f"{ref.kind} {ref.id}: {note.text}" for ref, note in audit.left_out.items()]
        warnings += await settler.neutron.call(unsupported)
        warnings += await unserved_warnings(settler.plait)
        warnings += await former_backend.on_hosts(settler.plait)
        warnings += await settler.neutron.call(former_backend.in_neutron)
        for line in warnings:
            click.echo(f"warning: {line}", err=True)
        if not check and differing:
            click.echo("synchronizing these differences:", err=True)
        count = 0
        async for line in differences(settler, differing):
            click.echo(line)
            count += 1
        if not check and differing:
            failures = await audit.settle(differing)
            click.echo(f"{max(count - len(failures), 0)} of {count} settled")
            for ref, error in failures.items():
                click.echo(f"{ref.kind} {ref.id}: {reason(error)}", err=True)
            count = len(failures)
    await store.close()
    return count + (len(warnings) if strict else 0)
