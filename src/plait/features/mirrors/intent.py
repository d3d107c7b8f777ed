"""Mirrors of a project. Their sources and their target are ports and networks of that project only.

A mirror is a use of each of them (`intent/lookup/uses.py`): a deleted one leaves the mirror, which stays.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import msgspec
from msgspec import UNSET, UnsetType

from plait.features.mirrors.model import Mirror, MirrorDirection, MirrorEnd
from plait.features.mirrors.records import MIRROR
from plait.intent.commit.allocation import VniChoice
from plait.intent.commit.transactions import Failed, Plan, carry_out, plan_change, plan_creation
from plait.intent.errors import Full
from plait.intent.lookup import names
from plait.intent.lookup.uses import uses_of_all
from plait.intent.objects import NamedObjects, given
from plait.model.checks import Invalid
from plait.model.entities import Network, Port
from plait.model.numbers import Space
from plait.model.underlay import collectors
from plait.store import keys
from plait.store.api import Compare, KeyAt, Revision

MAX_MIRRORS = 4
"""The mirrors that name one port, or one network, as a source or target."""

_Found = dict[MirrorEnd, tuple[Port | Network, Revision]]


@dataclass(frozen=True)
class Mirrors(NamedObjects[Mirror]):
    """The mirrors of one project."""

    kind = Mirror
    _prefix = MIRROR.prefix
    vnis: Space

    def review(self, ports: Sequence[str], networks: Sequence[str]) -> Iterator[Invalid]:
        """Yield the doubts about a new mirror."""
        if not ports and not networks:
            yield Invalid("the mirror has no source", "name a port or a network")

    async def create(
        self,
        name: str,
        *,
        ports: Sequence[str] = (),
        networks: Sequence[str] = (),
        direction: MirrorDirection = MirrorDirection.BOTH,
        to: str | None = None,
        collector: str | None = None,
        vni: int | None = None,
        enabled: bool = True,
    ) -> Mirror:
        """A new mirror of `ports`, and of all ports in `networks`, to the port `to` or to a collector.

        Raises NotFound, Taken (name, VNI), Full, Invalid.
        """
        url = _canonical(collector)
        choice = VniChoice(self.store, self.vnis, vni)

        async def make(failed: Failed) -> Plan[Mirror]:
            await self._refuse_taken(name, failed)
            sources, target = await self._find(ports, networks), await self._find([] if to is None else [to])
            mirror = Mirror(
                id=names.new_id(),
                name=name,
                vni=await choice.number(failed),
                project=self.project,
                sources=tuple(sorted(sources)),
                direction=direction,
                target=next(iter(target), None),
                collector=url,
                enabled=enabled,
            )
            return plan_creation(mirror, *await self._capacity(sources | target), writes=choice.cursor())

        return await carry_out(self.store, make, f"mirror {name}")

    async def set(
        self,
        ref: str,
        *,
        name: str | UnsetType = UNSET,
        ports: Sequence[str] | UnsetType = UNSET,
        networks: Sequence[str] | UnsetType = UNSET,
        direction: MirrorDirection | UnsetType = UNSET,
        to: str | UnsetType | None = UNSET,
        collector: str | UnsetType | None = UNSET,
        enabled: bool | UnsetType = UNSET,
    ) -> Mirror:
        """Change the given fields. A port `to` replaces a collector, and a collector a port.

        Raises NotFound, Taken, Full, Invalid.
        """
        fields = given({"name": name, "direction": direction, "enabled": enabled})
        if to is not UNSET or collector is not UNSET:
            fields["collector"] = None if collector is UNSET else _canonical(collector)

        async def make(failed: Failed) -> Plan[Mirror]:
            before, revision = await self._resolve(Mirror, ref)
            sources = await self._find(() if ports is UNSET else ports, () if networks is UNSET else networks)
            target = await self._find([to] if isinstance(to, str) else [])
            kept = (each for each in before.sources if (ports if each.port else networks) is UNSET)
            after = msgspec.structs.replace(
                before,
                sources=tuple(sorted((*kept, *sources))),
                target=next(iter(target), None) if "collector" in fields else before.target,
                **fields,
            )
            await self._refuse_taken(after.name, failed)
            new = {each: found for each, found in (sources | target).items() if each not in before.tapped}
            return plan_change(before, after, revision, *await self._capacity(new))

        return await carry_out(self.store, make, f"mirror {ref!r}")

    async def delete(self, ref: str) -> Mirror:
        """Remove a mirror. Raises NotFound."""
        return await self._delete(ref)

    async def _find(self, ports: Sequence[str], networks: Sequence[str] = ()) -> _Found:
        """Raises NotFound, Invalid."""
        found: _Found = {}
        for port, revision in await names.resolve_all(self.store, Port, self.project, ports):
            found[MirrorEnd(port.network, port.id)] = port, revision
        for network, revision in await names.resolve_all(self.store, Network, self.project, networks):
            found[MirrorEnd(network.id)] = network, revision
        return found

    async def _capacity(self, new: _Found) -> Sequence[Compare]:
        """Return compares that hold while these exist, and can take one more mirror. Raises Full."""
        uses = await uses_of_all(self.store, [each.id for each in new]) if new else {}
        compares: list[Compare] = []
        for each, (thing, revision) in new.items():
            if len(uses[each.id].by(Mirror)) >= MAX_MIRRORS:
                raise Full(
                    f"{thing.kind} {thing.name!r} is in {MAX_MIRRORS} mirrors, which is the limit",
                    "delete one, or let one mirror have several sources",
                )
            key = keys.port(each.network, each.port) if each.port else keys.network(each.network)
            compares += KeyAt(key, revision), uses[each.id].unchanged
        return compares


def _canonical(collector: str | None) -> str | None:
    """Raises Invalid."""
    return None if collector is None else collectors.collector(collector).url
