"""The hidden commands that serve systemd's units: `renew`, `serve` and `update-units`."""

import time

import click

from plait.cli import interrupts
from plait.cli.cluster.membership.steps import refusals, run
from plait.cli.cluster.membership.this_host import manager_files
from plait.cli.session import Session


@click.command(hidden=True)
@click.pass_obj
def renew(session: Session) -> None:
    """Renew this host's certificate if that is due, and update the managers' addresses. A timer runs this."""
    from plait.cluster.files import Files
    from plait.cluster.renewal import renew as renew_files

    run(renew_files(Files(), time.time()))


@click.command(hidden=True)
def serve() -> None:
    """Serve the requests of joining hosts. A systemd service runs this on each manager."""
    from plait.agent import log
    from plait.cluster import etcd
    from plait.cluster.admission_service import Manager

    interrupts.leave()
    log.configure()
    files = manager_files()

    async def work() -> None:
        async with etcd.store(files) as store, etcd.administration(files) as admin:
            await Manager(files, store, admin).run()

    run(work())


@click.command(name="update-units", hidden=True)
def update_units() -> None:
    """Replace the drop-in that an earlier version wrote for etcd's unit. The package's upgrade runs this."""
    from plait.cluster import etcd
    from plait.cluster.files import Files

    with refusals():
        etcd.update_unit(Files())
