"""A page of a list costs its rows."""

import json
import random
from collections import Counter
from functools import cache, partial
from unittest.mock import patch

import click
import pytest
from tests.unit.manifest.stores import apply

from plait.api.access import tokens
from plait.api.access.tokens import Caller, Role
from plait.api.rest import operations
from plait.api.running.stores import StoreProxy
from plait.cli.main import cli
from plait.cli.session import Session
from plait.intent import Intent, NotFound
from plait.intent.paging import IndexWalk
from plait.model.cluster.membership import Admission
from plait.model.codec import encode
from plait.model.security.policy import Group
from plait.store import keys
from plait.store.api import Put
from plait.store.memory import MemoryStore

OF_THE_CLUSTER = ("project list", "api token list", "cluster status", "network list --external")


class Counting(StoreProxy):
    """Counts the requests to a store, and the keys in their answers."""

    def __init__(self) -> None:
        super().__init__(MemoryStore())
        self.counts = Counter[str]()

    def __getattr__(self, name):
        return partial(self._call, getattr(self._store, name))

    async def _call(self, method, *arguments):
        answer = await method(*arguments)
        snapshots = answer if isinstance(answer, list) else [answer]
        self.counts.update(requests=1, keys=sum(len(getattr(each, "items", ())) for each in snapshots))
        return answer


class InMemory(Session):
    def __init__(self) -> None:
        super().__init__()
        self.counting = Counting()

    def open_store(self):
        return self.counting

    def refuse_missing_store(self) -> None:
        pass

    def read(self, work):
        return self.run(lambda intent: work(intent.store))


def manifest(count: int) -> dict:
    """`count` objects of each kind that is paged."""
    numbers = range(count)
    return {
        "networks": {"even": {"subnets": ["10.0.0.0/16"]}, "odd": {"subnets": ["10.1.0.0/16"]}},
        "groups": {"third": {}}
        | {f"g-{n}": {"rules": [{"protocol": "tcp", "port": [80, 81][: n % 2 + 1]}]} for n in numbers},
        "ports": {
            f"p-{n}{side}": {
                "network": ("even", "odd")[n % 2],
                "groups": [] if n % 3 else ["third"],
                "host": f"h-{n % 4}",
            }
            for n in numbers
            for side in "ab"
        },
        "services": {f"s-{n}": {"network": ("even", "odd")[n % 2], "ports": [80]} for n in numbers},
        "connections": [{"connect": [f"g-{n}", f"g-{(n + 1) % count}"]} for n in numbers]
        + [{"disconnect": ["p-0a", "g-1"]}, {"connect": ["g-0", "g-0"]}],
        "functions": {f"f-{n}": {} for n in numbers},
        "chains": {f"c-{n}": {"from": f"g-{n}", "to": f"g-{n}", "through": f"f-{n}"} for n in numbers},
        "mirrors": {f"m-{n}": {"ports": [f"p-{n}a"], "to": f"p-{n}b"} for n in numbers},
    }


@cache
def filled(count: int) -> InMemory:
    """Two projects whose names sort differently as names and as keys."""

    async def fill(intent: Intent) -> None:
        for n in range(count):
            await intent.hosts.create(f"h-{n}")
            await tokens.create(intent.store, Caller(f"t-{n}", Role.ADMIN, None), expires_at=None)
            member = Admission(
                host=f"h-{n}",
                public_key="",
                permit="",
                address=f"192.0.2.{n + 1}",
                expires_at=2e9,
                signed_by="",
            )
            await intent.store.commit([], [Put(keys.admitted(member.host), encode(member))])
            provider = Intent(intent.store, project=f"x{'-' * (n % 2)}{n // 2}")
            await provider.networks.create("out", physical=f"lan-{n}")
            await provider.groups.create("web", isolated=True)
        await apply(intent, manifest(count))
        await apply(Intent(intent.store, project="default-2"), manifest(4))

    session, rng = InMemory(), random.Random(count)
    # The cost of a walk by id depends a little on the ids.
    with patch("secrets.token_hex", lambda size: rng.randbytes(size).hex()):
        session.run(fill)
    return session


def listed(session: InMemory, capsys, line: str, **paging):
    session.page = operations.requested_page(**paging)
    session.counting.counts.clear()
    cli.main([*line.split(), "-o", "json"], standalone_mode=False, obj=session)
    return operations.page_of(json.loads(capsys.readouterr().out), session.page)


@pytest.mark.parametrize(
    "line",
    [
        *(f"{kind} list" for kind in ("port", "rule", "host", "chain", "function", "mirror", "service")),
        *(f"port list {option}" for option in ("--host h-1", "--network odd", "--group third", "-A")),
        "service list --network odd",
        "rule list -A",
        "connections",
        *OF_THE_CLUSTER,
    ],
)
@pytest.mark.ci
def test_a_page_reads_about_its_rows_however_long_the_list_is(capsys, line) -> None:
    """The second page, because it has to find its start."""
    costs = []
    for session in (filled(12), filled(72)):
        listed(session, capsys, line, limit=2, after=listed(session, capsys, line, limit=2)["next"])
        costs.append(session.counting.counts["keys"])
    listed(filled(72), capsys, line)
    assert costs[1] < 2 * costs[0] + 20
    assert costs[1] < filled(72).counting.counts["keys"] / 2


@pytest.mark.parametrize(
    "line",
    [
        *(f"{kind} list" for kind in ("rule", "host", "chain", "function", "mirror")),
        *(f"{kind} list -A" for kind in ("port", "rule", "network", "subnet", "group", "service", "chain")),
        *(f"port list {option}" for option in ("--host h-1", "--network odd", "--group third")),
        *(f"port list {option}" for option in ("--filter name=*7a", "--state up", "-A --group third")),
        "port list --host h-1 --network odd --group third",
        "port list -A --host h-2",
        "service list --network odd",
        "subnet list -A --network odd",
        "rule list g-1",
        "connections",
        "connections -A",
        *OF_THE_CLUSTER,
        "project list --filter name=x-*",
    ],
)
@pytest.mark.ci
def test_the_pages_of_a_list_have_each_of_its_rows_once(capsys, line) -> None:
    session, after, rows = filled(12), "", []
    while after is not None:
        page = listed(session, capsys, line, limit=3, after=after)
        assert session.page.is_cut
        rows, after = rows + page["items"], page["next"]
        assert after is None or len(page["items"]) == 3
    assert sorted(rows, key=str) == sorted(listed(session, capsys, line)["items"], key=str)


def test_one_page_of_rules_has_the_order_of_evaluation(capsys) -> None:
    assert listed(filled(12), capsys, "rule list", limit=999) == listed(filled(12), capsys, "rule list")


@pytest.mark.parametrize("option", ["--host", "--network", "--group"])
def test_a_page_refuses_a_filter_that_names_no_object(capsys, option) -> None:
    with pytest.raises(NotFound, match="'nope'"):
        listed(filled(12), capsys, f"port list {option} nope", limit=1)


def test_a_page_refuses_a_start_that_is_no_position(capsys) -> None:
    with pytest.raises(click.UsageError, match="begin without it"):
        listed(filled(12), capsys, "port list", after="default,p-1a,1234")


async def test_the_names_after_any_name_are_those_of_the_sorted_list() -> None:
    rng, intent = random.Random(1), Intent(MemoryStore())

    def name() -> str:
        return rng.choice("aZ0") + "".join(rng.choices("-.9A_z", k=rng.randrange(4)))

    names = sorted({name() for _ in range(150)})
    for each in names:
        await intent.groups.create(each, isolated=True)
    for after in ("", *(name() for _ in range(100))):
        count = rng.randint(1, 9)
        found = await anext(IndexWalk(intent.store, "default", after, count).by_name(Group), [])
        assert [each.thing.name for each in found] == [each for each in names if each > after][:count]
