"""`plait port create`: one port, or many with the same settings."""

import time

import click
from msgspec.structs import replace

from plait.cli.complete import names_of
from plait.cli.declare import answers, examples
from plait.cli.project.metadata_options import metadata_settings
from plait.cli.project.port_options import port_settings
from plait.cli.rendering.port_rows import PortRow, port_rows
from plait.cli.session import Session, shared_options, wait_options
from plait.intent import Intent, PortSpec
from plait.intent.ports.port_spec import PortSettings
from plait.model.entities import PortState
from plait.model.metadata import Metadata, MetadataSettings

NUMBER = "{n}"


@click.command(
    epilog=examples(
        "plait port create web-1 --network web --host h1 --device veth1 --wait",
        "plait port create worker --network web --group web --count 20",
    )
)
@shared_options
@click.argument("name")
@click.option(
    "--network",
    metavar="NETWORK",
    required=True,
    shell_complete=names_of("network"),
    help="The port's network: name or id.",
)
@click.option(
    "--host",
    metavar="HOST",
    shell_complete=names_of("host"),
    help="The host on which the port is plugged in.",
)
@click.option(
    "--device",
    metavar="DEVICE",
    help="The interface on the host that is plugged in; with --count it must contain {n}.",
)
@click.option(
    "--address",
    "addresses",
    multiple=True,
    help="Address of the port [default: one of each IP version]; repeatable.",
)
@click.option("--no-address", is_flag=True, help="Give the port no IP address.")
@click.option(
    "--subnet",
    "subnets",
    multiple=True,
    metavar="SUBNET",
    help="Allocate an address from this subnet (name, id or prefix); repeatable.",
)
@click.option("--mac", metavar="MAC", help="MAC address of the port [default: generated].")
@click.option(
    "--count", type=click.IntRange(1, 100_000), metavar="N", help="Number of ports, named NAME-1 to NAME-N."
)
@port_settings
@metadata_settings
@wait_options
@answers(PortRow | list[PortRow])
@click.pass_obj
def create(
    session: Session,
    name: str,
    *,
    network: str,
    host: str | None,
    device: str | None,
    addresses: tuple[str, ...],
    no_address: bool,
    subnets: tuple[str, ...],
    mac: str | None,
    count: int | None,
    settings: PortSettings,
    metadata: MetadataSettings,
    wait: bool,
    timeout_s: float,
) -> None:
    """Create a port. With --count, either all ports are created or none."""
    if count is not None:
        _check_count(addresses, mac, device)
    if no_address and (addresses or subnets):
        raise click.UsageError("--no-address excludes --address and --subnet")
    if wait and host is None and "parent" not in settings:
        raise click.UsageError("--wait needs --host: a port on no host never comes up")
    guest = Metadata(**metadata) if metadata else None
    alike = PortSpec(network=network, subnets=subnets, metadata=guest, **settings)
    specs = [
        replace(
            alike,
            name=each,
            mac=mac,
            host=host,
            device=None if device is None else device.replace(NUMBER, str(number)),
            addresses=() if no_address else addresses or None,
        )
        for number, each in enumerate(
            [name] if count is None else [f"{name}-{n + 1}" for n in range(count)], 1
        )
    ]

    async def work(intent: Intent) -> list[PortRow]:
        ports = await intent.ports.create_many(
            specs, on_progress=session.counter("ports created", len(specs))
        )
        if wait:
            up = session.counter("ports up", len(specs))
            await intent.ports.wait_all_up(ports, timeout_s=timeout_s, on_progress=up)
        of = await intent.networks.get(network)
        return await port_rows(intent.store, ports, {of.id: of.name})

    began = time.monotonic()
    rows = session.run(work)
    if count is None:
        session.printer.name(rows[0])
    elif session.is_json:
        session.printer.data(rows)
    else:
        up = sum(row["state"] == PortState.UP for row in rows)
        state = f", {up} up" if wait else ""
        took_s = time.monotonic() - began
        session.printer.lines(
            [f"{count} ports created on network {rows[0]['network']}{state} in {took_s:.2f} s"]
        )


def _check_count(addresses: tuple[str, ...], mac: str | None, device: str | None) -> None:
    for value, option in ((addresses, "--address"), (mac, "--mac")):
        if value:
            raise click.UsageError(f"{option} is for one port, --count creates many: leave one of them out")
    if device is not None and NUMBER not in device:
        raise click.UsageError(
            f"--device {device!r} would be the same for all: write {NUMBER} where its number belongs"
        )
