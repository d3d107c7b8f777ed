"""Seeded histories of moves and moves back, over random projects on three hosts."""

import pickle
from operator import methodcaller
from random import Random

import pytest
from tests.support.tiers import sized
from tests.unit.docker.compose.world import ANONYMOUS, Host, Instance, World, config_of, mounting

from plait.docker.compose.request import Choice
from plait.docker.compose.steps import Plan
from plait.model.checks import Invalid


def random_world(random: Random) -> World:
    services = {}
    for name in "abcd"[: random.randint(1, 4)]:
        settings = {"scale": random.choice([1, 1, 2]), "restart": random.choice(["always", "", "on-failure"])}
        if services and random.random() < 0.2:
            settings["profiles"] = ["debug"]
        elif services and random.random() < 0.3:
            settings["depends_on"] = {"a": {}}
        services[name] = settings | random.choice([{}, {}, ANONYMOUS, mounting(f"{name}:/data")])
    world = World(
        config_of(**services), without_agent=random.sample(["h1", "h2", "h3"], random.randint(0, 2))
    )
    for host in world.hosts.values():
        host.instances.append(stranger())
        if random.random() < 0.5:
            host.up(*host.project().active)
            for instance in host.of(services) if random.random() < 0.3 else ():
                instance.status = "exited"
    return world


def stranger() -> Instance:
    return Instance("a", 1, "", "always", "running", "other", project="blog")


def random_command(random: Random, world: World) -> methodcaller:
    if random.random() < 0.25:
        return methodcaller("plan_undo", has_store=True)
    choice, services = random.choice(list(Choice)), sorted(world.config.services)
    named = random.sample(services, random.randint(1, len(services)))
    return methodcaller("plan", *(() if choice in (Choice.ALL, Choice.AS_BEFORE) else named), choice=choice)


def outcome(host: Host) -> tuple:
    """Docker applies no restart policy to a container that has never run."""
    containers = {c.name: (c.status == "running", c.status != "created" and c.policy) for c in host.instances}
    return (
        containers,
        host.driver == "plait",
        host.world.stored,
        host.texts.services,
        host.texts.project,
        host.texts.first_starts(host.name),
        host.moved,
    )


@pytest.mark.parametrize("seed", range(sized(400, quick=20)))
def test_a_plan_keeps_volumes_and_other_hosts_and_is_finished_after_any_interruption(seed: int) -> None:
    random, taken = Random(seed), 0
    world = random_world(random)
    while taken < 8:
        host, command = random.choice(list(world.hosts.values())), random_command(random, world)
        if random.random() < 0.15:
            host.texts = host.texts.without_plait()  # A deployment has replaced the folder.
        try:
            plan = command(host)
        except Invalid:
            continue
        taken += 1
        print(host.name, host.has_agent, command, *plan.steps, sep="; ")
        saved, former = pickle.dumps(host), world.stored
        volumes = {each.volume for each in host.instances}
        host.take(plan.steps)

        assert volumes <= {each.volume for each in host.instances}
        assert stranger() in host.instances
        for other in world.hosts.keys() - {host.name}:
            assert world.stored.services_of(other) == former.services_of(other)
        if plan.placed is not None:
            assert set(host.running()) == set(plan.here) <= world.stored.services_of(host.name)
        assert list(map(str, command(host).steps)) == []
        check_interruptions(saved, command, plan, host)


@pytest.mark.parametrize("seed", range(sized(400, quick=40)))
def test_a_first_move_keeps_scales_and_stopped_services_over_any_interruption(seed: int) -> None:
    random = Random(seed)
    world = random_world(random)
    host, services = world.hosts["h1"], sorted(world.config.services)
    for name in random.sample(services, random.randint(1, len(services))):
        host.up(name, **random.choice([{}, {name: 3}]))
        for instance in host.of([name]) if random.random() < 0.5 else ():
            instance.status = "exited"
    named = random.sample(services, random.randint(1, len(services)))
    if set(host.running()) - set(named):  # A list that also adds a service is refused.
        named = [name for name in named if host.of([name])] or host.running()[:1]
    command = methodcaller("plan", *named)
    if random.random() < 0.3:
        world.stored = command(host).placed  # An operator has placed the services beforehand.
    before = {each.name: each.status == "running" for each in host.of(named)}
    saved, plan = pickle.dumps(host), command(host)
    host.take(plan.steps)

    expected = before if any(before.values()) else dict.fromkeys(before, True)
    assert expected.items() <= {each.name: each.status == "running" for each in host.of(named)}.items()
    check_interruptions(saved, command, plan, host)


def check_interruptions(saved: bytes, command: methodcaller, plan: Plan, host: Host) -> None:
    """`saved`: the host before the plan."""
    for done in range(1, len(plan.steps)):
        interrupted = pickle.loads(saved)
        interrupted.take(plan.steps[:done])
        interrupted.take(command(interrupted).steps)
        assert outcome(interrupted) == outcome(host), f"interrupted after '{plan.steps[done - 1]}'"
