"""A resource of the REST API, and the interface by which a feature adds some."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

from plait.operations.operation import Operation, Operations

if TYPE_CHECKING:
    from plait.api.access.audit import Edit

P = "/projects/{project}"


@dataclass(frozen=True, slots=True)
class Resource:
    """An operation at a method and a path."""

    method: str
    path: str
    operation: Operation
    fixed: tuple[str, ...] = ()
    """The first arguments, and flags, that this resource always has."""
    without: tuple[str, ...] = ()
    """Fields that the operation has, and the resource has not."""
    arguments: tuple[str, ...] = ()
    """Fields for the parts of an argument that takes several values of different meaning."""
    only_reads: bool = False
    """The method is POST only because the question needs a body."""
    is_secret: bool = False
    """Only admins may use it."""
    explains_way: bool = False
    """The answer shows the rules on a packet's path, so it is refused if the path enters another project."""
    is_brief: bool = False
    """It changes one object of a project, unless the request asks for more."""

    @property
    def command(self) -> str:
        """The command that is equivalent to the resource."""
        return " ".join((self.operation.path, *self.fixed))

    @property
    def is_safe(self) -> bool:
        return self.method == "GET" or self.only_reads

    @property
    def is_of_project(self) -> bool:
        return self.path.startswith(P)

    @property
    def collection(self) -> str | None:
        """The attribute of `Intent` that finds the object that the path names first, if that has an ETag."""
        name, names_one, _ = self.path.removeprefix(P).partition("/{")
        return (
            name[1:].replace("-", "_")
            if names_one and name not in ("/connections", "/tokens", "/bgp/peers", "/controllers")
            else None
        )


def collection(item: str, operations: Operations) -> Iterator[Resource]:
    """Yield the resources that list, create, show, change and delete the objects at the path `item`."""
    folder, is_brief = item.rpartition("/")[0], item.startswith(P)
    yield Resource("GET", folder, operations["list"])
    yield Resource("POST", folder, operations["create"], is_brief=is_brief)
    yield Resource("GET", item, operations["show"])
    if "set" in operations.commands:
        yield Resource("PATCH", item, operations["set"], is_brief=is_brief)
    yield Resource("DELETE", item, operations["delete"], is_brief=is_brief)


class ApiExtension(NamedTuple):
    """A feature's resources, which are listed `before` the one with that command."""

    resources: Sequence[Resource]
    before: str
    privileges: Callable[["Edit"], Iterable[str]] = lambda edit: ()
    """Yields the parts of an edit that only an admin may make."""
