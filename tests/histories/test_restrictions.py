"""The senders of each container stay within what the operator's commands allow, whatever happens to it.

$PLAIT_RESTRICTION_SEEDS sets the number of histories. tests/lab/docker runs some with Docker and packets.
"""

import asyncio
import os

import pytest
from tests.histories.operated import on_site
from tests.support.restrictions import HOSTS, NETWORKS, SERVICES, some_entry
from tests.support.tiers import sized

from plait.intent import IntentError, audit

_EVENTS = (
    *("restrict", "restrict", "restrict", "undo", "run", "restart", "restart", "stop", "recreate"),
    *("rename", "move", "agent", "dockerd", "power", "store", "slow"),
)


async def restrict(site):
    entry = some_entry(site.chance, [site.boxes[container.id] for container in site.containers()])
    site.record.possible.add(entry)
    try:
        await site.plait(entry.command)
    except IntentError:
        assert any(host.is_cut for host in site.hosts.values())  # The store does not know the container yet.
    else:
        site.record.add(entry)


async def undo(site):
    record = site.record
    entry = site.chance.choice(sorted(record.entries))
    before = set(record.entries), set(record.certain), [set(box.inherited) for box in record.renamed]
    record.end(entry)
    try:
        await site.plait(entry.undo)
    except IntentError:
        assert any(other.kind == entry.kind for other in record.entries)  # One of them is wider.
        record.entries, record.certain, inherited = before
        for box, entries in zip(record.renamed, inherited, strict=True):
            box.inherited = entries


async def happen(site, event, number):
    chance, record = site.chance, site.record
    container = chance.choice(site.containers())
    host, box = site.host_of(container), site.boxes[container.id]
    match event:
        case "restrict":
            await restrict(site)
        case "undo" if record.entries:
            await undo(site)
        case "run":
            await site.run(
                chance.choice([*SERVICES]), chance.choice(HOSTS), NETWORKS[: chance.choice((1, 2))]
            )
        case "restart":
            await site.restart(container)
        case "stop":
            await host.docker.stop(container)
        case "recreate":
            await site.run(box.name, box.host, container.networks or NETWORKS)
        case "move":
            await host.docker.stop(container, remove=True)
            await site.run(box.name, next(name for name in HOSTS if name != box.host), NETWORKS)
        case "rename" if record.certain == record.possible and not box.service:
            host.docker.rename(container, f"renamed-{number}")
            record.rename(box, container.name)
            if chance.random() < 0.5:
                host.restart_agent()  # It misses the event.
                await site.restart(container)
        case "agent":
            host.restart_agent()
        case "dockerd":
            host.docker.crash()
        case "power":
            host.lose_power()
        case "store":
            for chosen in chance.choice(([host], site.hosts.values())):
                chosen.set_cut(not host.is_cut)
        case "slow":
            host.docker.delay_s = chance.choice((0.01, 0.3))


@pytest.mark.parametrize("seed", range(int(os.environ.get("PLAIT_RESTRICTION_SEEDS", sized(300, quick=4)))))
@pytest.mark.ci
@on_site
async def test_senders_stay_within_the_record_of_the_operator_s_commands(site, seed):
    await site.create_groups()
    for name in SERVICES:
        await site.run(name, site.chance.choice(HOSTS), NETWORKS)
    for number in range(24):
        event = "restrict" if number < 3 else site.chance.choice(_EVENTS)
        await happen(site, event, number)
        site.check()
        await site.settle()
        if not any(host.is_cut for host in site.hosts.values()):
            await asyncio.sleep(10)
            site.record.reach_all_hosts()
        site.check()
    for host in site.hosts.values():
        host.set_cut(False)
    await asyncio.sleep(60)
    site.record.reach_all_hosts()
    site.check(exactly=True)

    while listed := await site.plait("restrictions"):
        site.record.entries.clear()
        site.record.reach_all_hosts()
        await site.plait(min(listed, key=lambda row: ("@" in row["undo"], "/" not in row["undo"]))["undo"])
    await site.settle()
    site.check(exactly=True)
    assert not any(port.groups or port.qos or not port.enabled for port in await site.intent.ports.list())
    assert await audit(site.intent.store) == []
