"""Valid files that an editor or a template has damaged: the output names all that they delete or open."""

from collections import Counter
from collections.abc import Callable
from itertools import takewhile
from random import Random

import pytest
import yaml
from tests.unit.manifest.stores import project
from tests.unit.manifest.verdicts import passing
from tests.unit.manifest.worlds import SEEDS, world

from plait.intent import Intent
from plait.manifest.applying import Applier
from plait.manifest.kinds.objects import Entities
from plait.manifest.kinds.project import StoredProject
from plait.manifest.plan.desired import Prune
from plait.manifest.text import reading
from plait.model.checks import Invalid
from plait.model.entities import Port
from plait.operations.project import manifests

Damage = Callable[[list[str], int], list[str]]


def depth(line: str) -> int:
    return len(line) - len(line.lstrip(" -"))


def lost(lines: list[str], at: int) -> list[str]:
    return lines[:at] + lines[at + 1 :]


def doubled(lines: list[str], at: int) -> list[str]:
    return lines[: at + 1] + lines[at:]


def indented(lines: list[str], at: int) -> list[str]:
    return [*lines[:at], "  " + lines[at], *lines[at + 1 :]]


def dashed(lines: list[str], at: int) -> list[str]:
    left = depth(lines[at])
    return [*lines[:at], " " * (left - 2) + "- " + lines[at][left:], *lines[at + 1 :]]


def blanked(lines: list[str], at: int) -> list[str]:
    at = next(each for each in range(at, -1, -1) if lines[each].endswith(":"))
    below = list(takewhile(lambda line: depth(line) > depth(lines[at]), lines[at + 1 :]))
    return lines[: at + 1] + lines[at + 1 + len(below) :]


DAMAGES = (lost, doubled, indented, dashed, blanked)


async def harm(intent: Intent, before: Entities, open_before: set[tuple], text: str, prune: Prune) -> str:
    """Assert that the output has all effects of a file; return the worst one."""
    try:
        plan = await Applier(intent, reading.read([("net.yaml", text)], intent.project), prune).plan()
    except Invalid:
        return "refused"
    if not plan.commits:
        return "nothing"
    output = list(manifests.applied_lines(plan.report))
    after = before.after(write for each in plan.commits for write in each.writes.values())
    deleted = StoredProject(before).objects.keys() - StoredProject(after).objects.keys()
    assert {f"{key} deleted" for key in deleted} <= set(output), text
    ports = {each.name: each for each in after.own(Port)}
    losses = {word for line in output if line.startswith("    loses: ") for word in line[11:].split(", ")}
    for old in before.own(Port):
        new = ports.get(old.name)
        assert set(old.ips) - set(new.ips if new else ()) <= losses, text
        assert new is None or new.id == old.id or f"port {old.name} replaced" in output, text
    opened = passing(after) - open_before
    assert not opened or any(line.startswith("    opens: ") for line in output), (text, opened)
    return "opens" if opened else "deletes" if deleted else "changes"


@pytest.mark.ci
async def test_the_output_names_all_that_a_damaged_file_deletes_or_opens() -> None:
    seen: Counter[str] = Counter()
    for seed in SEEDS:
        dice, lines = Random(seed), yaml.safe_dump(world(seed)).splitlines()
        intent = await project(world(seed))
        before = await Entities.read(intent.store, intent.project)
        open_before = passing(before)
        of_policy = range(
            lines.index("groups:"), next(at for at, each in enumerate(lines) if "mirrors:" in each)
        )
        for damage in DAMAGES:
            for at in (*dice.sample(range(len(lines)), 2), *dice.choices(of_policy, k=3)):
                text, prune = "\n".join(damage(lines, at)), dice.choice((*Prune, Prune.PROJECT))
                found = await harm(intent, before, open_before, text, prune)
                assert damage is not blanked or found in ("refused", "nothing"), text
                seen[found] += 1
    assert seen.keys() >= {"refused", "nothing", "opens", "deletes"}, seen


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.ci
async def test_a_plan_without_pruning_reports_all_that_pruning_would_change(seed: int) -> None:
    intent, file = await project(world(seed)), world(seed)
    dice = Random(seed)
    del file["mirrors"], file["published"][:1]
    for section in ("networks", "groups", "ports", "routers"):
        for body in file[section].values():
            for name in (
                "title",
                "mtu",
                "qos",
                "ingress",
                "egress",
                "rules",
                "routes",
                "hostname",
                "metadata",
            ):
                if dice.random() < 0.5:
                    body.pop(name, None)
    statements = reading.read([("net.yaml", yaml.safe_dump(file))], intent.project)
    kept = (await Applier(intent, statements).plan()).report["kept"]
    pruned = (await Applier(intent, statements, Prune.PROJECT).plan()).report["changes"]
    assert pruned
    assert {(each["kind"], each["name"], each["owner"], each.get("field")) for each in kept} == {
        (each["kind"], each["name"], each["owner"], field)
        for each in pruned
        for field in (each["before"] if each["action"] == "update" else [None])
        if each["kind"] != "connection"
    }
