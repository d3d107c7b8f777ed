"""The command `plait-octavia`."""

import asyncio
import sys
from pathlib import Path

import click
from octavia.common import config as octavia_config
from oslo_config import cfg
from oslo_db.exception import DBError

from plait.cluster.member_store import MemberStore
from plait.intent import Intent, IntentError
from plait.model.checks import Invalid
from plait.runtime.tasks import closed_after
from plait.store.api import StoreError
from plait_octavia import config, database, settle
from plait_octavia.agent import is_ours


@click.group()
def main() -> None:
    """Octavia on Plait."""


@main.command("sync")
@click.option("--check", is_flag=True, help="List the differences and change nothing.")
@click.option(
    "--config-file",
    "files",
    multiple=True,
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Octavia's configuration; repeatable [default: as octavia-api].",
)
def sync_command(*, check: bool, files: tuple[Path, ...]) -> None:
    """Synchronize Plait's services with Octavia's database. The driver agent also does this by itself."""
    config.register()
    octavia_config.init([f"--config-file={file}" for file in files])
    try:
        sys.exit(1 if asyncio.run(_sync(check=check)) else 0)
    except (StoreError, DBError, IntentError, Invalid) as error:
        raise click.ClickException(str(error)) from None


async def _sync(*, check: bool) -> int:
    """Return how many load balancers differ in the end."""
    differing = 0
    async with closed_after(MemberStore(cfg.CONF.plait.store).open()) as store:
        plait = Intent(store, project=cfg.CONF.plait.project)
        floating = await plait.floating.list()
        services = {each.name for each in await plait.services.list() if is_ours(each, plait)}
        for id in sorted(services.union(database.ids())):
            now = await settle.compare(plait, id, database.read(id), floating)
            for text in now.wanted.left_out.values():
                click.echo(f"warning: load balancer {id}: {text}", err=True)
            if differences := "; ".join(now.differences()):
                click.echo(f"load balancer {id}: {differences}")
                differing += check or not await _write(plait, now)
    return differing


async def _write(plait: Intent, now: settle.Comparison) -> bool:
    """Return whether Plait has taken all of a load balancer; print what it refuses."""
    try:
        refused = list((await settle.write(plait, now)).values())
    except (IntentError, Invalid) as error:
        refused = [str(error)]
    for text in refused:
        click.echo(f"load balancer {now.id}: {text}", err=True)
    return not refused
