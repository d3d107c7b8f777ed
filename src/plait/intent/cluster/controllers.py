"""The members of the controller pool: a controller joins by running, and leaves only by a command."""

from collections.abc import Mapping, Set

from msgspec.structs import replace

from plait.intent.cluster.host_states import Pool, read_pool
from plait.intent.commit.transactions import Failed, Plan, carry_out
from plait.intent.errors import InUse, NotFound
from plait.model import checks
from plait.model.cluster.pool import PoolMember
from plait.model.codec import encode
from plait.store import keys
from plait.store.api import Delete, Put, Store


async def admit_running(store: Store, pool: Pool) -> None:
    """Make each running controller a member. Raises StoreError."""
    for name, member in pool.present_members().items():
        if member != pool.members.get(name):
            compares = [pool.as_read(key(name)) for key in (keys.pool_member, keys.controller)]
            await store.commit(compares, [Put(keys.pool_member(name), encode(member))])


async def end_obsolete(store: Store, pool: Pool, lacked: Mapping[str, Set[str]]) -> None:
    """Note the targets that hosts have `lacked`, and delete those that no host awaits. Raises StoreError."""
    for name, member in pool.members.items():
        if not (obsolete := {target for targets in member.obsolete for target in targets}):
            continue
        hosts = (host for host in member.awaited if host in pool.hosts)
        awaited = tuple(host for host in hosts if not obsolete <= lacked.get(host, set()))
        if not awaited or awaited != member.awaited:
            key = keys.pool_member(name)
            rest = replace(member, awaited=awaited, former=member.former if awaited else ())
            write = Delete(key) if member.is_retired and not awaited else Put(key, encode(rest))
            await store.commit([pool.as_read(key)], [write])


async def retire(store: Store, name: str) -> PoolMember:
    """Have all switches forget a controller, until it runs again. Raises NotFound, InUse."""
    checks.name(name, "controller")

    async def make(failed: Failed) -> Plan[PoolMember]:
        pool = await read_pool(store)
        if name in pool.controllers:
            raise InUse(
                f"controller {name!r} is running, or its lease has not expired yet",
                "run 'systemctl disable --now plait-controller' on its machine first",
            )
        if name not in pool.members:
            raise NotFound(f"controller {name!r} is not known", "see 'plait controller list'")
        retired = replace(pool.members[name], is_retired=True, awaited=tuple(sorted(pool.hosts)))
        compares = [pool.as_read(key(name)) for key in (keys.pool_member, keys.controller)]
        return Plan(retired, compares, [Put(keys.pool_member(name), encode(retired))])

    return await carry_out(store, make, f"controller {name!r}")
