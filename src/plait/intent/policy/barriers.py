"""Waiting until packets obey the rules of a group, on all hosts that have a port in it.

The caller raises `Group.barrier`. An agent reads a group and its rules by one watch, so it has all earlier
changes of rules when it reads the new number. It repeats the number in `Health.barriers` once packets obey.
Members reach an agent through other watches, so a caller that waits for them lists them in `Group.awaited`.

Announcements have no order with the records of the store, so a host confirms only when it knows those
members. An address group has a barrier of its own, because one watch has it and its entries.
"""

import asyncio
from collections.abc import Collection, Mapping, Sequence
from contextlib import aclosing, suppress
from typing import TypeVar

import msgspec

from plait.intent.commit.transactions import Failed, Plan, carry_out, plan_change
from plait.intent.errors import NotConfirmed, NotFound, some
from plait.intent.lookup import names
from plait.model.entities import Health, Port
from plait.model.security.policy import AddressGroup, Group, Memberships
from plait.store import keys
from plait.store.api import Store
from plait.store.follow import Changes, Followed, Full, follow
from plait.store.reads import portions, read_objects, reported

MAX_AWAITED = 500
"""Ports in one barrier, which keeps the record of a group small."""
_CHANGES = "the changes"

_Barred = TypeVar("_Barred", Group, AddressGroup)


async def wait_in_force(store: Store, project: str, ref: str, *, timeout_s: float) -> None:
    """Return when packets obey the present rules of a group. Raises NotFound, NotConfirmed.

    Hosts without an agent are awaited, too, because their switches go on forwarding.
    """
    group = await _raise_barrier(store, Group, project, ref, awaited=())
    await _wait_for_all_hosts(store, [group], f"the rules of security group {group.name!r}", timeout_s)


async def wait_all_in_force(store: Store, project: str, refs: Sequence[str], *, timeout_s: float) -> None:
    """As `wait_in_force`, for those of several groups that still exist. Raises NotConfirmed."""
    await _wait_for_all_hosts(store, await _raise_barriers(store, project, refs, ()), _CHANGES, timeout_s)


def not_confirmed(late: Collection[str], timeout_s: float, what: str = _CHANGES) -> NotConfirmed:
    """Return the error for hosts that did not confirm in time."""
    problem = f"{what} are stored, but {some('host', sorted(late))} did not confirm them in {timeout_s:g} s"
    return NotConfirmed(problem, "'plait status' shows what is wrong there")


async def _wait_for_all_hosts(store: Store, groups: Sequence[Group], what: str, timeout_s: float) -> None:
    awaited: dict[str, list[Group]] = {}
    for group in groups:
        for host in await _hosts_of(store, group):
            awaited.setdefault(host, []).append(group)
    if late := await _late_hosts(store, awaited, timeout_s):
        raise not_confirmed(late, timeout_s, what)


async def wait_for_members(
    store: Store, project: str, *, groups: Sequence[str], ports: Sequence[Port], timeout_s: float
) -> set[str]:
    """Wait until the hosts of `groups` obey their rules, and treat `ports` by the groups in these records.

    Only `confirming_hosts` are awaited. Returns those that did not confirm in time.
    """
    hosts, late = await confirming_hosts(store), set[str]()
    for of_barrier in portions(ports, MAX_AWAITED):
        portion = tuple((port.id, port.groups) for port in of_barrier)
        awaited: dict[str, list[Group]] = {}
        for group in await _raise_barriers(store, project, groups, portion):
            for host in await _hosts_of(store, group) & (hosts - late):
                awaited.setdefault(host, []).append(group)
        late |= await _late_hosts(store, awaited, timeout_s)
    await _raise_barriers(store, project, groups, ())  # takes the ports out of the records
    return late


async def wait_for_entries(
    store: Store, project: str, hosts: Mapping[str, Collection[str]], *, timeout_s: float
) -> set[str]:
    """Wait until packets obey the present entries of address groups; `hosts`: those that use each one.

    Only `confirming_hosts` are awaited. Returns those that did not confirm in time.
    """
    confirming = await confirming_hosts(store)
    awaited: dict[str, list[AddressGroup]] = {}
    for ref, users in hosts.items():
        if running := confirming.intersection(users):
            raised = await _raise_barrier(store, AddressGroup, project, ref)
            for host in running:
                awaited.setdefault(host, []).append(raised)
    return await _late_hosts(store, awaited, timeout_s)


async def confirming_hosts(store: Store) -> set[str]:
    """Return the hosts whose agents run."""
    return {key.removeprefix(keys.HEALTH) for key in (await store.snapshot(keys.HEALTH)).items}


async def _late_hosts(
    store: Store, awaited: Mapping[str, Sequence[Group | AddressGroup]], timeout_s: float
) -> set[str]:
    """Wait until each host has confirmed the barriers of its groups; return those that have not in time."""
    late = set(awaited)
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s), aclosing(follow(store, keys.HEALTH)) as news:
            while late:
                for health in _reports(await anext(news)):
                    confirmed = dict(health.barriers)
                    if all(
                        confirmed.get(each.id, 0) >= each.barrier for each in awaited.get(health.host, ())
                    ):
                        late.discard(health.host)
    return late


async def _raise_barriers(
    store: Store, project: str, refs: Sequence[str], awaited: Memberships
) -> list[Group]:
    raised = []
    for ref in refs:
        with suppress(NotFound):  # Another writer has deleted it.
            raised.append(await _raise_barrier(store, Group, project, ref, awaited=awaited))
    return raised


async def _raise_barrier(
    store: Store, kind: type[_Barred], project: str, ref: str, **changes: Memberships
) -> _Barred:
    async def make(failed: Failed) -> Plan[_Barred]:
        before, revision = await names.resolve(store, kind, project, ref)
        # The revision keeps the number rising after a frontend has written the group without it.
        after = msgspec.structs.replace(before, barrier=max(before.barrier + 1, revision), **changes)
        return plan_change(before, after, revision)

    return await carry_out(store, make, f"{kind.kind} {ref!r}")


async def _hosts_of(store: Store, group: Group) -> set[str]:
    prefix = keys.member.prefix(group.id)
    members = (await store.snapshot(prefix)).items
    records = [key for each in members if (key := names.record_key(Port, each.removeprefix(prefix)))]
    ports = await read_objects(store, Port, records)
    return {port.host for port in ports if port.host is not None}


def _reports(news: Followed) -> list[Health]:
    match news:
        case Full(_, items):
            reports = [reported(Health, key, value) for key, value in items.items()]
        case Changes(_, changes):
            reports = [reported(Health, change.key, change.value) for change in changes]
        case _:
            reports = []
    return list(filter(None, reports))
