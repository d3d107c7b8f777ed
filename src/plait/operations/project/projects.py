"""`plait project`."""

from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING, TypedDict

from plait.intent.lookup import listing
from plait.operations.lists import Listing, ListOf, Pages, list_options
from plait.operations.operation import Operations
from plait.operations.results import Columns, Result
from plait.store.api import Reader

if TYPE_CHECKING:
    from plait.intent import Intent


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

    async def work(store: Reader, _: str | None) -> list[ProjectRow]:
        return [_row(*each) for each in (await listing.projects(store)).items()]

    async def of_page(_: "Intent", projects: Sequence[tuple[str, Counter[str]]]) -> list[ProjectRow]:
        return [_row(*each) for each in projects]

    listed.pages = Pages(lambda walk: walk.projects(), of_page)
    return await listed.read(work)


def _row(name: str, counts: Counter[str]) -> ProjectRow:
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
