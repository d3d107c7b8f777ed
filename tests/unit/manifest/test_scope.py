"""A commit is judged by its scope alone: with the result of the whole project, and at a cost that stays."""

import cProfile
import json
from collections.abc import Callable, Sequence
from random import Random

import pytest
from tests.unit.manifest.stores import project
from tests.unit.manifest.verdicts import disturbed_by
from tests.unit.manifest.worlds import SEEDS, Document, world

from plait.manifest import applying
from plait.manifest.applying import Applier
from plait.manifest.kinds.objects import Entities, decoded
from plait.manifest.plan import commits
from plait.manifest.plan.desired import Prune
from plait.manifest.plan.rehearsal import RehearsedCommit
from plait.manifest.plan.scope import Scopes
from plait.manifest.plan.shifts import ShiftBounds
from plait.manifest.plan.traffic import Traffic, disturbance
from plait.manifest.text import reading


def islands(objects: int, *, is_edited: bool) -> Document:
    """Networks, each with a group, a rule, three ports and a service. The edit changes every rule."""
    file: Document = {"networks": {}, "groups": {}, "ports": {}, "services": {}}
    for index in range(objects // 10):
        name = f"n{index}"
        file["networks"][name] = {"subnets": [f"10.{index // 256}.{index % 256}.0/24"]}
        file["groups"][name] = {"rules": [{"name": "web", "protocol": "tcp", "port": 80 + is_edited}]}
        file["ports"] |= {f"{name}-{each}": {"network": name, "groups": [name]} for each in range(3)}
        file["services"][name] = {"network": name, "ports": [80], "backends": [f"{name}-0", f"{name}-1"]}
    return file


def crowd(objects: int, *, is_edited: bool) -> Document:
    """One network. The edit puts each of its ports into a second group."""
    groups = ["a", "b"][: 1 + is_edited]
    return {
        "networks": {"web": {"subnets": ["10.0.0.0/16"]}},
        "groups": {"a": {}, "b": {}},
        "ports": {f"p{index}": {"network": "web", "groups": groups} for index in range(objects)},
    }


def groups(objects: int, *, is_edited: bool) -> Document:
    """One network with a group for each port. The edit replaces a rule without a name in every group."""
    names = [f"n{index}" for index in range(objects // 3)]
    return {
        "networks": {"web": {"subnets": ["10.0.0.0/16"]}},
        "groups": {name: {"rules": [{"protocol": "tcp", "port": 80 + is_edited}]} for name in names},
        "ports": {name: {"network": "web", "groups": [name]} for name in names},
    }


def tenants(count: int, edit: str, *, is_edited: bool) -> Document:
    """One routed network in which no two ports are alike. The edit changes one thing of each."""
    done = edit if is_edited else ""
    file: Document = {
        "networks": {
            "web": {"subnets": ["10.0.0.0/16"]},
            "out": {"physical": "lan", "subnets": ["192.0.2.0/24"]},
        },
        "routers": {"edge": {"interfaces": ["web"], "gateway": "out"}},
        "addresses": {"bad": [f"172.{16 + (done == 'prefixes')}.0.{n}" for n in range(count)]},
        "groups": {
            "old": {"rules": [{"protocol": "tcp", "port": 22}]},
            "new": {"rules": [{"protocol": "tcp"}]},
        },
        **{section: {} for section in ("ports", "services")},
        **{section: [] for section in ("published", "connections")},
    }
    for n in range(count):
        port, group = f"p{n}" + "x" * (done == "names"), f"g{n}" + "x" * (done == "own group")
        rules = [
            {"name": "in", "protocol": "tcp", "port": 1000 + n + (done == "both directions")},
            {"name": "out", "direction": "egress", "action": "deny", "protocol": "udp"}
            | {"port": 25 + (done == "both directions")},
            {"protocol": "udp", "cidr": f"198.51.{100 + (done == 'sources')}.0/24"},
            {"protocol": "gre", "addresses": "bad"},
        ]
        file["groups"][group] = {"rules": rules}
        file["ports"][port] = {
            "network": "web",
            "title": "new" if done == "titles" else "old",
            "groups": [group, "new" if done == "shared group" else "old"],
            "addresses": [f"10.0.{1 + (done == 'addresses')}.{1 + n}"],
        }
        if edit == "backends":
            file["services"][f"s{n}"] = {
                "network": "web",
                "ports": [80],
                "backends": [f"p{n - bool(done and n)}"],
            }
        if edit == "published":
            file["published"].append(
                {"number": f"{1000 + n}:{80 + is_edited}", "port": port, "network": "out"}
            )
        if edit == "connections":
            file["connections"].append({"connect": [group, f"g{(n + 1 + is_edited) % count}"]})
    return file


@pytest.mark.parametrize(
    "edit",
    [
        *("both directions", "shared group", "published"),
        *(
            pytest.param(each, marks=pytest.mark.slow)
            for each in (
                "titles",
                "names",
                "addresses",
                "sources",
                "prefixes",
                "own group",
                "connections",
                "backends",
            )
        ),
    ],
)
@pytest.mark.ci
async def test_the_number_of_compared_records_grows_at_most_with_the_edit(
    edit: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Comparing the whole network for each commit would take four times the records for twice the ports."""
    compared, traffic = [], Scopes.traffic

    def counted(self: Scopes, records: dict) -> Traffic:
        compared[-1] += len(records)
        return traffic(self, records)

    for count in (10, 20):
        monkeypatch.undo()
        intent = await project(tenants(count, edit, is_edited=False))
        # Replacing a published port takes more than six writes.
        monkeypatch.setattr(commits, "MAX_COMMIT_OPS", 12 if edit == "published" else 6)
        monkeypatch.setattr(Scopes, "traffic", counted)
        compared.append(0)
        statements = reading.read([("net.json", json.dumps(tenants(count, edit, is_edited=True)))], "default")
        plan = await Applier(intent, statements, Prune.PROJECT).plan()
        assert (len(plan.commits) > count // 5, plan.report["disturbance"]) == (True, None)
    assert compared[1] <= 2.3 * compared[0]


@pytest.mark.slow
@pytest.mark.parametrize(("shape", "objects"), [(islands, 300), (crowd, 80), (groups, 75)])
async def test_editing_twice_the_objects_costs_twice_the_calls(
    shape: Callable[..., Document], objects: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Small commits give these projects as many commits as large ones have."""
    calls = []
    for count in (objects, 2 * objects):
        monkeypatch.undo()
        intent = await project(shape(count, is_edited=False))
        monkeypatch.setattr(commits, "MAX_COMMIT_OPS", 6)
        statements = reading.read([("net.json", json.dumps(shape(count, is_edited=True)))], intent.project)
        with cProfile.Profile() as profile:
            report = await Applier(intent, statements, Prune.LISTS).apply()
        assert report["commits"] >= count // 10
        calls.append(sum(each.callcount for each in profile.getstats()))
    assert calls[1] <= 2.3 * calls[0]


async def judged(old: Document, new: Document, *, stride: int, orders: int) -> list[tuple[bool, bool]]:
    """Compare scopes and bounds with the whole project; return for each step: is harmless, is proven so."""
    verdicts, tried = [], []

    async def compare(
        made: Sequence[RehearsedCommit], stops: dict, now: Entities, **more: int
    ) -> commits.Schedule:
        final = Traffic(now.after(write for each in made for write in each.writes))
        ends = [0, *sorted(end for end, lifted in stops.items() if lifted is None)[::stride]]
        parts = [
            [one for each in made[a:b] for one in each.writes]
            for a, b in zip(ends, [*ends[1:], None], strict=True)
        ]
        scopes = Scopes(now, [decoded(each.writes) for each in made])
        bounds = ShiftBounds(scopes)
        for writes in parts:
            then = now.after(writes)
            whole = disturbance(Traffic(now), Traffic(then), final)
            assert (disturbance(*scopes.moments(decoded(writes))) is None) == (whole is None), whole
            verdicts.append((whole is None, bounds.is_harmless(decoded(writes))))
            assert verdicts[-1] != (False, True), whole
            scopes.advance(decoded(writes))
            now = then
        tried.append(made)
        return commits.Schedule([], "try the next order" if len(tried) < orders else None)

    intent = await project(old)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(applying, "schedule", compare)
        statements = reading.read([("net.json", json.dumps(new))], intent.project)
        await Applier(intent, statements, Prune.PROJECT).plan()
    return verdicts


@pytest.mark.ci
async def test_a_scope_has_a_disturbance_exactly_if_the_whole_project_has() -> None:
    verdicts = []
    for seed in SEEDS:
        verdicts += await judged(world(seed), world(seed, variant=1, change=0.5), stride=4, orders=1)
    assert {is_harmless for is_harmless, _ in verdicts} == {True, False}


def policy(seed: int, *, variant: int) -> Document:
    """A file whose variants differ in a few rules, members, prefixes and published ports."""

    def one(about: str, *choices: object):
        other = Random(f"{seed} {variant} {about}")
        return (other if other.random() < 0.15 else Random(f"{seed} {about}")).choice(choices)

    def rule(name: str) -> Document:
        sides = (
            {},
            {"group": "a"},
            {"group": "b"},
            {"addresses": "set"},
            {"cidr": "10.0.0.0/30"},
            {"family": 6},
        )
        return {
            **one(f"name {name}", {}, {"name": name}),
            **one(f"side {name}", *sides),
            "protocol": "tcp",
            "port": one(f"port {name}", 22, 80, "22-80"),
            "direction": one(f"direction {name}", "ingress", "egress"),
            "action": one(f"action {name}", "allow", "allow", "deny"),
            "priority": ord(name[-1]),
        }

    ports = [n for n in range(2, 6) if n < 4 or one(f"has {n}", True, True, False)]
    prefixes = ("10.0.0.2", "10.0.0.0/30", "10.0.0.4/31", "198.51.100.0/24")
    return {
        "networks": {
            "web": {"subnets": ["10.0.0.0/24"]},
            "out": {"physical": "lan", "subnets": ["192.0.2.0/24"]},
        },
        "routers": {"edge": {"interfaces": ["web"], "gateway": "out"}},
        "addresses": {"set": [each for each in prefixes if one(each, True, False)]},
        "groups": {
            name: {
                "isolated": one(f"isolated {name}", True, False),
                "egress": one(f"egress {name}", "allow", "deny"),
                "rules": [rule(f"{name}{index}") for index in range(2)],
            }
            for name in "abc"
        },
        "ports": {
            f"p{n}": {
                "network": "web",
                "addresses": [f"10.0.0.{n}"],
                "groups": [each for each in "abc" if one(f"{n} in {each}", True, False)],
            }
            for n in ports
        },
        "services": {
            "s": {
                "network": "web",
                "ports": [80],
                "addresses": ["10.0.0.99"],
                "backends": [one("backend", "p2", "p3")],
            }
        },
        "published": [
            {"number": 80, "service": "s", "network": "out"},
            {"number": one("number", 22, 23), "port": one("published", "p2", "p3"), "network": "out"},
        ],
    }


@pytest.mark.ci
async def test_bounds_prove_no_commit_harmless_that_disturbs_a_connection() -> None:
    verdicts = []
    for seed in SEEDS:
        verdicts += await judged(policy(seed, variant=0), policy(seed, variant=1), stride=1, orders=3)
    assert {(True, True), (False, False)} <= set(verdicts)


async def test_a_rule_that_is_replaced_for_another_side_cuts_no_port_of_both(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Only rules of one direction change, and the first order would close before it opens."""

    def file(side: str) -> Document:
        rules = [{"protocol": "tcp", "port": port, "group": side} for port in (22, 80, 443)]
        ports = {
            "client": {"network": "web", "groups": ["a", "b"]},
            "db": {"network": "web", "groups": ["db"]},
        }
        return crowd(0, is_edited=False) | {
            "groups": {"a": {}, "b": {}, "db": {"rules": rules}},
            "ports": ports,
        }

    intent = await project(file("a"))
    monkeypatch.setattr(commits, "MAX_COMMIT_OPS", 6)
    made, wrong = await disturbed_by(intent, file("b"))
    assert (made > 1, wrong) == (True, set())
