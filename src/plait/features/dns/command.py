"""`plait resolver`, by which agents of earlier releases have started the process that may still run."""

from pathlib import Path

import click

from plait.features.dns.process import run_resolver


@click.command(hidden=True)
@click.option("--namespace", required=True, help="The network namespace of the host's services.")
@click.option(
    "--socket",
    "path",
    required=True,
    type=click.Path(path_type=Path),
    help="The socket to which the agent connects.",
)
@click.option("--log-level", default="info")
@click.option("--log-format", default="text")
def resolver(namespace: str, path: Path, log_level: str, log_format: str) -> None:
    """Answer endpoints' DNS queries. The agent starts and stops this process."""
    run_resolver(namespace, path, log_level=log_level, log_format=log_format)
