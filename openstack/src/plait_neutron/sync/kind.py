"""A kind of object that both Neutron and Plait have."""

from abc import ABC, abstractmethod
from collections.abc import Collection, Hashable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, ClassVar, Generic, NamedTuple, TypeVar

from neutron_lib.context import Context
from neutron_lib.db import api as db_api
from neutron_lib.db import standard_attr
from neutron_lib.plugins import constants, directory

from plait.intent import Intent

if TYPE_CHECKING:
    from plait_neutron.sync.neutron import Neutron

Row = Mapping[str, Any]
"""An object as Neutron's API shows it to an administrator, with all that `Kind.read` adds."""


class Ref(NamedTuple):
    """An object: the name of its kind, and its id in Neutron."""

    kind: str
    id: str


Spec = TypeVar("Spec", bound=Hashable)


class Kind(ABC, Generic[Spec]):
    """One kind. Both sides are compared by its `Spec`: a frozen value that holds all that Plait should have.

    `name` is that of Neutron's API, such as "port"; `plugin` has its methods, and `model` is its table.
    `batch` is how many objects `create` takes at once. `depends_on`: see `depending`.
    """

    name: ClassVar[str]
    plugin: ClassVar[str] = constants.CORE
    model: ClassVar[Any]
    batch: ClassVar[int] = 1
    depends_on: ClassVar[tuple[str, ...]] = ()

    # Neutron's side. These block, and are called in a thread of their own.

    def versions(self, context: Context) -> dict[str, Hashable]:
        """Return every id that Neutron has, with a value that differs after each change of the object.

        One cheap query: an audit reads only objects whose version is new. Override it if `wanted` depends on
        other tables than those that raise the object's own revision number.
        """
        attributes = standard_attr.StandardAttribute
        with db_api.CONTEXT_READER.using(context):
            found = context.session.query(
                self.model.id, attributes.id, attributes.revision_number, attributes.updated_at
            ).join(attributes, self.model.standard_attr_id == attributes.id)
            return {id: tuple(version) for id, *version in found}

    def read(self, context: Context, ids: Collection[str]) -> Iterable[Row]:
        """Return those of the objects that exist now."""
        plugin = directory.get_plugin(self.plugin)
        rows: Iterable[Row] = getattr(plugin, f"get_{self.name}s")(context, filters={"id": list(ids)})
        return rows

    def depending(self, context: Context, kind: str, rows: Mapping[str, Row]) -> Iterable[str]:
        """Return the objects whose `wanted` reads these objects, of a kind in `depends_on`.

        They are settled next.
        """
        return ()

    # From one to the other: pure.

    @abstractmethod
    def wanted(self, row: Row) -> Spec | None:
        """Return what Plait should have for an object; None: nothing. Raises Invalid if Plait can't do it."""

    def left_out(self, row: Row) -> Iterable[str]:
        """Return the parts of an object that `wanted` leaves out, each with its reason and remedy."""
        return ()

    def needs(self, row: Row) -> Iterable[Ref]:
        """Return the objects that have to be in Plait before this one."""
        return ()

    # Plait's side. These raise IntentError, Invalid and StoreError. To find something changed meanwhile is no
    # fault: `settle` looks again.

    @abstractmethod
    async def found(self, plait: Intent, ids: Collection[str] | None) -> dict[str, Spec]:
        """Return what Plait has of these objects, or of all, in the same form as `wanted`."""

    @abstractmethod
    async def create(self, plait: Intent, specs: Mapping[str, Spec]) -> None:
        """Create up to `batch` new objects."""

    @abstractmethod
    async def change(self, plait: Intent, id: str, before: Spec, after: Spec) -> None:
        """Turn the object that Plait has from `before` into `after`."""

    @abstractmethod
    async def remove(self, plait: Intent, id: str) -> None:
        """Remove the object from Plait."""

    # And back.

    async def settled(self, plait: Intent, neutron: "Neutron", rows: Mapping[str, Row]) -> None:
        """Write results back to Neutron, such as the status of ports. Called once both sides are equal."""

    async def unreported(self, plait: Intent, neutron: "Neutron") -> Iterable[str]:
        """Return the objects for which `settled` has something to write; for audits."""
        return ()
