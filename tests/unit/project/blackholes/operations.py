"""`plait blackhole`, and its REST resource."""

import click
from plait.features.blackholes.records import Blackhole

from plait.api.resource import ApiExtension, P, Resource
from plait.fields.table import NamedRow
from plait.operations.operation import Context, operation
from plait.operations.results import Result, named
from plait.store.api import Put
from plait.store.kinds import records_of


@operation("blackhole", "plait blackhole web 10.0.0.9")
@click.argument("network")
@click.argument("address")
async def blackhole(context: Context, network: str, address: str) -> Result[NamedRow]:
    """Drop the packets of a network's ports to an address."""
    made = Blackhole(network=(await context.intent.networks.get(network)).id, address=address)
    await context.store.commit([], [Put(*each) for each in records_of(made).items()])
    return named(NamedRow(name=address, id=made.id))


API = ApiExtension([Resource("POST", P + "/networks/{network}/blackholes", blackhole)], before="export")
