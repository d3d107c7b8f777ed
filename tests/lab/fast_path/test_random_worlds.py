"""Random rules and groups: connections past the switch pass where `plait why` says that they may."""

import os
import random
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from functools import partial

import pytest
from tests.lab.policy.conftest import settled
from tests.lab.policy.probes import Connection, address_of, connected, tcp, udp

from plait.diagnose.why import Question, why
from plait.intent import Intent
from plait.intent.errors import Taken
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.security.policy import Action, Direction, Protocol

pytestmark = pytest.mark.slow

ROUNDS = int(os.environ.get("PLAIT_FAST_ROUNDS", "4"))
TRIES = 6
OTHER_PORTS = 1000
"""From here up each connection that is kept has its own."""
GROUPS, STATELESS = ("red", "green", "blue"), "raw"
PORTS, CLIENTS = (80, 81), (32768, 60999)
PROBES = {Protocol.TCP: tcp, Protocol.UDP: udp}


@pytest.fixture
def ends(lab: Lab) -> Iterator[list[Endpoint]]:
    """Three on each host, in two routed networks; all are members of a random group."""
    prefixes = {"left": "10.1.0", "right": "10.2.0"}
    for number, (name, prefix) in enumerate(prefixes.items(), start=1):
        lab.network(name, f"{prefix}.0/24", f"fd00:{number}::/64")

    async def make(intent: Intent) -> None:
        await intent.routers.create("middle")
        for name in prefixes:
            for subnet in await intent.subnets.list(name):
                await intent.interfaces.add("middle", subnet.id)
        for name in (*GROUPS, STATELESS):
            await intent.groups.create(name, stateful=name != STATELESS)

    lab.frontend.run(make)
    made = []
    for number in range(6):
        network = ("left", "right")[number % 3 // 2]
        end = lab.endpoint(
            f"end{number}", network=network, host=f"h{number % 2 + 1}", groups=(GROUPS[number % 3],)
        )
        for gateway in (f"{prefixes[network]}.1", f"fd00:{1 if network == 'left' else 2}::1"):
            end.exec("ip", "route", "add", "default", "via", gateway)
        made.append(end)
    yield made
    for end in made:
        end.delete()

    async def remove(intent: Intent) -> None:
        await intent.routers.delete("middle", cascade=True)
        for name in prefixes:
            await intent.networks.delete(name, cascade=True)
        for rule in [each for name in (*GROUPS, STATELESS) for each in await intent.rules.list(name)]:
            await intent.rules.remove(rule.group, rule.id)
        for name in (*GROUPS, STATELESS):
            await intent.groups.delete(name)

    lab.frontend.run(remove)


async def change(chance: random.Random, ends: list[Endpoint], intent: Intent) -> None:
    """Add a rule, remove one, or put an endpoint into other groups."""
    group = chance.choice((*GROUPS, STATELESS))
    rules = await intent.rules.list(group)
    what = chance.random()
    if what < 0.2:
        groups = chance.choice([tuple(chance.sample(GROUPS, chance.randint(0, 2))), (STATELESS,)])
        await intent.ports.set(chance.choice(ends).name, groups=groups)
    elif rules and (what < 0.5 or len(rules) > 4):
        await intent.rules.remove(group, chance.choice(rules).id)
    else:
        port = chance.choice(PORTS)
        with suppress(Taken):  # It is there already.
            await intent.rules.add(
                group,
                chance.choice(list(Direction)),
                action=chance.choice([Action.ALLOW, Action.ALLOW, Action.DENY]),
                priority=chance.randint(0, 3),
                protocol=chance.choice(list(PROBES)),
                ports=chance.choice([(port, port), PORTS, CLIENTS]),
                remote_group=chance.choice([None, *GROUPS, STATELESS]),
            )


def test_connections_pass_where_why_says_so(lab: Lab, ends: list[Endpoint]) -> None:
    seed = random.randrange(1 << 30)
    chance = random.Random(seed)

    def may(client: Endpoint, server: Endpoint, family: int, protocol: Protocol, port: int) -> bool:
        asked = Question(
            protocol=protocol,
            number=port,
            from_address=address_of(client, family),
            to_address=address_of(server, family),
        )
        answer = lab.frontend.run(lambda i: why(i.store, "default", client.name, server.name, asked))
        return answer.passes

    with ExitStack() as stack:
        kept: list[tuple[Connection, Endpoint, Endpoint, int]] = []  # the last is the port
        for number in range(ROUNDS):
            where = f"seed {seed}, round {number}"
            lab.frontend.run(partial(change, chance, ends))
            wait_until(lambda: lab.differences() == {}, f"hosts obey, {where}")
            wait_until(lambda: all(settled(lab, host) for host in lab.hosts), f"hosts have settled, {where}")
            for _ in range(TRIES):
                client, server = chance.sample(ends, 2)
                family, port = chance.choice((4, 6)), chance.choice(PORTS)
                protocol = chance.choice(list(PROBES))
                expected = may(client, server, family, protocol, port)
                # The second and the third one may open as the first did.
                for time in range(3):
                    passes = PROBES[protocol](client, server, family, port)
                    assert passes == expected, (
                        f"{where}: {protocol} {family} {client.name} to {server.name} {port}, time {time}"
                    )
            allowed = []
            for connection, client, server, port in kept:
                expected = may(client, server, 4, Protocol.TCP, port)
                assert connection.carries() == expected, f"{where}: {client.name} to {server.name} goes on"
                if expected:  # Once cut, it sends ever less often, and can't be judged by a moment.
                    allowed.append((connection, client, server, port))
            kept = allowed
            client, server = chance.sample(ends, 2)
            port = OTHER_PORTS + number
            if may(client, server, 4, Protocol.TCP, port):
                kept.append((stack.enter_context(connected(client, server, 4, port)), client, server, port))
