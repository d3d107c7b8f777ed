"""`plait router set-gateway|unset-gateway`: a router's external gateway."""

import click

from plait.cli.complete import names_of
from plait.cli.declare import answers, examples
from plait.cli.parameters import OneOf
from plait.cli.rendering.router_rows import RouterRow, router_row
from plait.cli.session import Session, shared_options
from plait.intent import Intent
from plait.model.external import V6Way

WAYS = OneOf(V6Way)


@click.command(
    name="set-gateway",
    epilog=examples(
        "plait router set-gateway main wan", "plait router set-gateway main wan --via-host h1 --via-host h2"
    ),
)
@shared_options
@click.argument("router", shell_complete=names_of("router"))
@click.argument("network", shell_complete=names_of("network"))
@click.option(
    "--no-snat", is_flag=True, help="Turn off SNAT for IPv4: only endpoints with a floating IP have egress."
)
@click.option(
    "--v6",
    type=WAYS,
    help="Whether outgoing IPv6 is routed unchanged or translated by SNAT [default: translated from "
    "unique local addresses (fd…), routed from all others].",
)
@click.option(
    "--via-host",
    "hosts",
    multiple=True,
    metavar="HOST",
    shell_complete=names_of("host"),
    help="A gateway host; repeatable. The first live one carries the traffic [default: each host sends "
    "its own].",
)
@click.option(
    "--address",
    "addresses",
    multiple=True,
    metavar="ADDRESS",
    help="With --via-host: the router's address on the external network; repeatable [default: free ones].",
)
@click.option("--mac", metavar="MAC", help="With --via-host: the router's MAC on the external network.")
@answers(RouterRow)
@click.pass_obj
def set_gateway(
    session: Session,
    router: str,
    network: str,
    *,
    no_snat: bool,
    v6: str | None,
    hosts: tuple[str, ...],
    addresses: tuple[str, ...],
    mac: str | None,
) -> None:
    """Set a router's external gateway, for egress with SNAT.

    NETWORK is an external network: a name, PROJECT/NAME or an id.
    """

    async def work(intent: Intent) -> RouterRow:
        way = None if v6 is None else V6Way(v6)
        after = await intent.gateways.set(
            router, network, snat=not no_snat, v6=way, hosts=hosts, addresses=addresses, mac=mac
        )
        return router_row(after, await intent.gateways.networks([after]))

    session.printer.name(session.run(work))


@click.command(name="unset-gateway", epilog=examples("plait router unset-gateway main"))
@shared_options
@click.argument("router", shell_complete=names_of("router"))
@answers(RouterRow)
@click.pass_obj
def unset_gateway(session: Session, router: str) -> None:
    """Remove a router's external gateway.

    Floating IPs are kept, and work again once the router has a gateway.
    """

    async def work(intent: Intent) -> RouterRow:
        return router_row(await intent.gateways.unset(router))

    session.printer.name(session.run(work))
