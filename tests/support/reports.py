"""The reports that the agents of a scenery would write for observations, with samples that a test chooses."""

import time
from collections import Counter
from collections.abc import Sequence

from msgspec.structs import replace

from plait.intent import Intent
from plait.model.codec import decode, encode
from plait.model.health.observation import Cause, End, Observation, Reason, Report, Sample, Stage, Verdict
from plait.model.security.policy import Direction
from plait.store import keys
from plait.store.api import Put, Store


class Reporter:
    """Answers the observations of one project. The first living host reports all samples."""

    def __init__(self, store: Store, project: str) -> None:
        self._store = store
        self._project = project
        self._ends: dict[str, tuple[str, str]] = {}
        self._groups: dict[str, str] = {}
        self._sequence = 0
        self._drops: dict[str, Counter[Cause]] = {}
        self._answered: set[tuple[str, Stage]] = set()

    async def read(self) -> "Reporter":
        """Read the project's ports and security groups, which `sample` refers to by name."""
        intent = Intent(self._store, project=self._project)
        self._ends = {each.name: (each.ips[0], each.id) for each in await intent.ports.list()}
        self._groups = {each.name: each.id for each in await intent.groups.list()}
        return self

    def sample(self, text: str, *, domain: str | None = None, packets: int = 1) -> Sample:
        """Return a sample like "allow app-1 db-1 tcp 5432 ingress db sql": without a rule, a default decides.

        An end is a port or an address. A `Reason` may stand in place of the direction.
        """
        verdict, source, destination, protocol, number, decider, group, rule = (*text.split(), "", "")[:8]
        (sender, sender_id), (receiver, receiver_id) = (
            self._ends.get(each, (each, None)) for each in (source, destination)
        )
        cause = (
            Cause(
                Reason.RULE if rule else Reason.DEFAULT, Direction(decider), self._groups[group], rule or None
            )
            if decider in tuple(Direction)
            else Cause(Reason(decider), group=self._groups.get(group))
        )
        return Sample(
            verdict=Verdict(verdict),
            cause=cause,
            protocol=protocol,
            source=End(sender, 40000 if int(number) else None, sender_id),
            destination=End(receiver, int(number) or None, receiver_id, domain),
            time=time.time(),
            packets=packets,
        )

    async def answer(self, samples: Sequence[Sample]) -> None:
        """Answer each new stage of the observations. The last report of each has the samples."""
        for each in await self._observations():
            if (each.id, each.stage) not in self._answered:
                await self._write(each, samples if each.stage is Stage.END else (), 0)

    async def report(self, samples: Sequence[Sample] = (), *, unsampled: int = 0) -> None:
        """Write a report for each observation. `unsampled`: further drops that only the counters have."""
        for each in await self._observations():
            await self._write(each, samples, unsampled)

    async def _observations(self) -> list[Observation]:
        items = (await self._store.snapshot(keys.OBSERVATIONS)).items.values()
        asked = (decode(Observation, each.value) for each in items)
        return [each for each in asked if each.project == self._project]

    async def _write(self, of: Observation, samples: Sequence[Sample], unsampled: int) -> None:
        living = (await self._store.snapshot(keys.HOSTS)).items
        first, *others = sorted(key.removeprefix(keys.HOSTS) for key in living)
        drops = self._drops.setdefault(of.id, Counter())
        drops[Cause(Reason.OTHER)] += unsampled
        for each in samples:
            drops[each.cause] += each.packets if each.verdict is Verdict.DROP else 0
        self._sequence += 1
        quiet = Report(run="1", stage=of.stage)
        busy = replace(quiet, sequence=self._sequence, samples=tuple(samples), drops=tuple((+drops).items()))
        writes = [Put(keys.observed(first, of.id), encode(busy))]
        if (of.id, of.stage) not in self._answered:
            self._answered.add((of.id, of.stage))
            writes += [Put(keys.observed(host, of.id), encode(quiet)) for host in others]
        await self._store.commit((), writes)
