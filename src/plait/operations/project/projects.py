"""`plait project`."""

from collections import Counter
from collections.abc import Iterable
from typing import TypedDict

from plait.intent.lookup import listing
from plait.operations.lists import Listing, ListOf, list_options, row_by_row
from plait.operations.operation import Operations
from plait.operations.results import Columns, Result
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


project = Operations(
    "project",
    "Show projects, each of which has its own names and addresses.",
    "A project exists as long as it contains an object.",
)


@project.operation("list", "plait project list --sort -ports", only_reads_store=True)
@list_options(LIST)
async def list_(listed: Listing) -> Result[list[ProjectRow]]:
    """List all projects, and count their objects."""

    async def find(store: Reader, _: str | None) -> Iterable[tuple[str, Counter[str]]]:
        return (await listing.projects(store)).items()

    return await listed.read(find, lambda walk: walk.projects(), row_by_row(_row))


def _row(counted: tuple[str, Counter[str]]) -> ProjectRow:
    name, counts = counted
    return {
        "name": name,
        "networks": counts["network"],
        "ports": counts["port"],
        "routers": counts["router"],
        "groups": counts["group"],
        "services": counts["service"],
        "floating": counts["floating"],
        "published": counts["publication"],
        "address_groups": counts["address-group"],
    }
