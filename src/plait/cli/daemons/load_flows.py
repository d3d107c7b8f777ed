"""`plait load-flows`, which the unit of ovs-vswitchd runs at each start (`packaging/ovs-vswitchd.conf`)."""

import asyncio
from pathlib import Path

import click

from plait.net.ovs.appctl import AppctlError
from plait.net.ovs.openflow_link import SwitchRefused, SwitchUnavailable
from plait.net.ovs.vswitch.flow_loading import load
from plait.net.ovs.vswitch.saved_flows import SUFFIX, FlowsUnusable
from plait.net.transport.stream import Unreachable


@click.command(hidden=True)
@click.argument("folder", type=click.Path(path_type=Path))
def load_flows(folder: Path) -> None:
    """Load the flows that agents have saved in FOLDER into their empty bridges."""
    problems = []
    for file in sorted(folder.glob(f"*{SUFFIX}")):
        try:
            click.echo(f"{file.stem}: {asyncio.run(load(file))}")
        except (FlowsUnusable, OSError, SwitchUnavailable, SwitchRefused, AppctlError, Unreachable) as error:
            problems.append(f"{file.stem} stays empty: {' '.join(str(error).split())}")
    if problems:
        raise click.ClickException("; ".join(problems))
