"""Finding all that differs between Neutron and Plait, at little cost when nothing does."""

from collections.abc import Hashable, Sequence
from typing import Any

from oslo_utils.uuidutils import is_uuid_like

from plait_neutron.sync.kind import Kind, Ref
from plait_neutron.sync.problems import Note
from plait_neutron.sync.settler import READ_TOGETHER, Failures, Settler, note_of, portions

_IMPOSSIBLE = "impossible"
_ROUNDS = 4


class Audit:
    """Reads the versions of Neutron's objects and all of Plait's; of Neutron's, only those that are new.

    It remembers a number for each object instead of its spec, so 50,000 ports take a few megabytes.
    """

    def __init__(self, settler: Settler) -> None:
        self._settler = settler
        self._known: dict[Ref, tuple[Hashable, int]] = {}
        """Version of each object -> hash of the spec that Plait should have."""
        self.left_out: dict[Ref, Note] = {}
        """The objects of which a part is left out, as of the last `differing`."""

    async def differing(self) -> list[Ref]:
        """Return what has to be settled. Objects that change meanwhile may be among them."""
        found: list[Ref] = []
        for kind in self._settler.kinds:
            found.extend(await self._of_kind(kind))
        return found

    async def settle(self, differing: Sequence[Ref]) -> Failures:
        """Settle objects in rounds, because one may wait for another. Return those that stay different."""
        failures: Failures = {}
        for _ in range(_ROUNDS):
            failures = await self._settler.settle(differing)
            if not (differing := await self.differing()):
                return {}
        return failures

    async def _of_kind(self, kind: Kind[Any]) -> Sequence[Ref]:
        wanted = await self._wanted(kind)
        have = {
            Ref(kind.name, id): hash(spec)
            for id, spec in (await kind.found(self._settler.plait, None)).items()
            if is_uuid_like(id)  # Other objects were created by hand, and stay.
        }
        nothing = hash(None)
        unreported = await kind.unreported(self._settler.plait, self._settler.neutron)
        return [
            *(ref for ref in wanted | have if wanted.get(ref, nothing) != have.get(ref, nothing)),
            *(Ref(kind.name, id) for id in unreported),
        ]

    async def _wanted(self, kind: Kind[Any]) -> dict[Ref, int]:
        neutron = self._settler.neutron
        versions = {Ref(kind.name, id): each for id, each in (await neutron.call(kind.versions)).items()}
        new = [ref.id for ref, version in versions.items() if self._known.get(ref, (None,))[0] != version]
        for ref in [ref for ref in self._known if ref.kind == kind.name and ref not in versions]:
            del self._known[ref]
            self.left_out.pop(ref, None)
        for some in portions(new, READ_TOGETHER):
            for row in await neutron.call(kind.read, some):
                ref = Ref(kind.name, row["id"])
                if ref in versions:
                    spec, note = _judged(kind, row)
                    self._known[ref] = versions[ref], spec
                    self.left_out.pop(ref, None)
                    if note is not None:
                        self.left_out[ref] = note
        return {ref: self._known[ref][1] for ref in versions if ref in self._known}


def _judged(kind: Kind[Any], row: Any) -> tuple[int, Note | None]:
    """Return the hash of the spec that Plait should have, and the note of what it leaves out."""
    try:
        return hash(kind.wanted(row)), note_of(kind, row)
    except Exception:
        return hash(_IMPOSSIBLE), None  # differs from whatever Plait has, so each audit reports it
