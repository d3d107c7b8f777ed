"""`plait metrics`."""

import click

from plait.cli.session import Session, socket_option
from plait.operations.operation import examples


@click.command(epilog=examples("plait metrics"))
@socket_option
@click.pass_obj
def metrics(session: Session) -> None:
    """Print the metrics of this host's agent, in Prometheus's text format.

    Prometheus can scrape the same metrics at the address in the agent's option metrics_listen.
    """
    click.echo(session.wait(session.ask("metrics")), nl=False)
