"""`plait project`."""

from typing import TypedDict

import click

from plait.cli.declare import examples
from plait.cli.lists import Listing, ListOf, list_options
from plait.cli.rendering.output import Columns
from plait.cli.session import shared_options
from plait.intent.lookup import listing
from plait.store.api import Reader


class ProjectRow(TypedDict):
    """A project, with the number of its objects of each kind."""

    name: str
    networks: int
    ports: int
    routers: int
    groups: int
    services: int
    floating: int
    published: int
    address_groups: int


LIST = ListOf(
    ProjectRow,
    Columns(
        ("name", "networks", "ports", "routers", "groups", "services", "floating", "published"),
        wide=("address_groups",),
        spare=("published", "floating"),
    ),
    key=("name",),
)


@click.group()
def project() -> None:
    """Show projects, each of which has its own names and addresses.

    A project exists as long as it contains an object.
    """


@project.command(name="list", epilog=examples("plait project list --sort -ports"))
@shared_options
@list_options(LIST)
def list_(listed: Listing) -> None:
    """List all projects, and count their objects."""

    async def work(store: Reader, _: str | None) -> list[ProjectRow]:
        return [
            {
                "name": name,
                "networks": of["network"],
                "ports": of["port"],
                "routers": of["router"],
                "groups": of["group"],
                "services": of["service"],
                "floating": of["floating"],
                "published": of["publication"],
                "address_groups": of["address-group"],
            }
            for name, of in (await listing.projects(store)).items()
        ]

    listed.read(work)
