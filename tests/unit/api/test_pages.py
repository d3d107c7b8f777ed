"""A page of a list costs its rows."""

import json
import random
from collections import Counter

import pytest

from plait.api.rest import pages
from plait.api.running.loan import Loan
from plait.cli.main import cli
from plait.cli.session import Session
from plait.intent import Intent, PortSpec
from plait.intent.lookup.paging import things_after
from plait.model.policy import Group
from plait.store.memory import MemoryStore


class Counting(Loan):
    """Counts the requests to a store, and the keys in their answers."""

    def __init__(self) -> None:
        super().__init__(MemoryStore())
        self.counts = Counter[str]()

    async def _call(self, method, *arguments):
        answer = await method(*arguments)
        snapshots = answer if isinstance(answer, list) else [answer]
        self.counts.update(requests=1, keys=sum(len(getattr(each, "items", ())) for each in snapshots))
        return answer


class InMemory(Session):
    def __init__(self) -> None:
        super().__init__()
        self.store = Counting()

    def open_store(self):
        return self.store

    def refuse_missing_store(self) -> None:
        pass

    def read(self, work):
        return self.run(lambda intent: work(intent.store))


def with_ports(count: int) -> InMemory:
    async def fill(intent: Intent) -> None:
        for name in ("even", "odd"):
            await intent.networks.create(name)
        await intent.groups.create("third")
        await intent.ports.create_many(
            [
                PortSpec(name=f"p-{n}", network=("even", "odd")[n % 2], groups=() if n % 3 else ("third",))
                for n in range(count)
            ]
        )

    session = InMemory()
    session.run(fill)
    return session


def listed(session: InMemory, capsys, line: str, **paging):
    session.page = pages.needed(**paging)
    session.store.counts.clear()
    cli.main([*line.split(), "-o", "json"], standalone_mode=False, obj=session)
    return pages.page(json.loads(capsys.readouterr().out), **paging)


def test_a_page_reads_about_its_rows_however_long_the_list_is(capsys) -> None:
    session, after, costs, names = with_ports(1200), "", [], []
    while after is not None:
        page = listed(session, capsys, "port list", limit=20, after=after)
        costs.append(session.store.counts.copy())
        names += [each["name"] for each in page["items"]]
        after = page["next"]
    assert names == sorted(f"p-{n}" for n in range(1200))
    assert max(each["keys"] for each in costs) < 10 * 20
    assert sum(each["requests"] for each in costs) < 1200 * 4


@pytest.mark.parametrize("options", ["--network odd", "--group third", "--filter name=*7", "--state up"])
def test_the_pages_of_a_filtered_list_have_its_rows(capsys, options) -> None:
    session, after, rows = with_ports(60), "", []
    while after is not None:
        page = listed(session, capsys, f"port list {options}", limit=4, after=after)
        rows, after = rows + page["items"], page["next"]
        assert after is None or len(page["items"]) == 4
    assert rows == listed(session, capsys, f"port list {options}")["items"]


async def test_the_names_after_any_name_are_those_of_the_sorted_list() -> None:
    rng, intent = random.Random(1), Intent(MemoryStore())

    def name() -> str:
        return rng.choice("aZ0") + "".join(rng.choices("-.9A_z", k=rng.randrange(4)))

    names = sorted({name() for _ in range(150)})
    for each in names:
        await intent.groups.create(each, isolated=True)
    for after in ("", *(name() for _ in range(100))):
        count = rng.randint(1, 9)
        found, _ = await things_after(intent.store, Group, "default", after=after, count=count)
        assert [each.name for each in found] == [each for each in names if each > after][:count]
