"""Operators' requests to the mesh: to switch encryption on, and to replace the keys of hosts.

Each member's timer follows the setting of a cluster of `plait cluster`, and each agent replaces its own key.

A request names the key to replace. So it is fulfilled once the host has another key, and is never deleted.
"""

from collections.abc import Collection

import msgspec
from msgspec.structs import replace

from plait.intent.cluster.host_states import HostState, host_states
from plait.intent.commit.transactions import Failed, Plan, carry_out
from plait.intent.errors import InUse, NotFound, some
from plait.model.cluster.membership import ClusterSettings
from plait.model.codec import decode, encode
from plait.model.underlay.mesh import KEY_COMPONENT, MIGRATION_COMPONENT, Encryption, KeyRequest, MeshHost
from plait.store import keys
from plait.store.api import Put, Reader, Store
from plait.store.reads import read_object


class HostKey(msgspec.Struct, frozen=True, kw_only=True):
    """A host's record in the mesh. `problem`: why its key can't change, as its agent reports."""

    record: MeshHost
    has_agent: bool = False
    is_requested: bool = False
    problem: str = ""


async def host_keys(store: Reader) -> dict[str, HostKey]:
    """Return the keys of all hosts in the mesh, by name."""
    states = {state.host.name: state for state in await host_states(store)}
    parts, requests = await store.snapshots([keys.MESH, keys.REKEY])
    requested = {decode(KeyRequest, item.value).public_key for item in requests.items.values()}
    records = (decode(MeshHost, item.value) for _, item in sorted(parts.items.items()))
    return {each.name: _host_key(each, states.get(each.name), requested) for each in records}


async def request_keys(store: Store, hosts: Collection[str] | None, *, force: bool) -> list[str]:
    """Ask these hosts (None: all) for new keys, and return their names. Raises NotFound."""
    known = await host_keys(store)
    if not known:
        raise NotFound("no host encrypts, so none has a key", "see docs/how-to/encryption.md")
    chosen = sorted(known if hosts is None else set(hosts))
    for name in chosen:
        if name not in known:
            raise NotFound(
                f"host {name!r} has no WireGuard key", "'plait host keys' shows the hosts that have one"
            )
    for name in chosen:
        request = KeyRequest(public_key=known[name].record.public_key, force=force)
        await store.commit([], [Put(keys.rekey(name), encode(request))])
    return chosen


def _host_key(record: MeshHost, state: HostState | None, requested: Collection[str]) -> HostKey:
    health = None if state is None else state.health
    reported = dict(health.components if health else ()).get(KEY_COMPONENT, "ok")
    return HostKey(
        record=record,
        has_agent=health is not None,
        is_requested=record.public_key in requested,
        problem="" if reported == "ok" else reported,
    )


async def switch_on(store: Store, wanted: Encryption) -> list[HostState]:
    """Advance the cluster's setting to `MIGRATE` or `WIREGUARD`, never back; return all hosts.

    Raises NotFound, InUse, Stale.
    """

    async def make(failed: Failed) -> Plan[list[HostState]]:
        settings, unchanged = await read_object(store, ClusterSettings, keys.SETTINGS)
        if settings is None:
            way_out = f'set encryption = "{wanted}" on each host, and restart its agent'
            raise NotFound("this cluster was not created by 'plait cluster init'", way_out)
        states = await host_states(store)
        if settings.encryption in (wanted, Encryption.WIREGUARD):
            return Plan(states)
        _refuse_gap(states, wanted)
        write = Put(keys.SETTINGS, encode(replace(settings, encryption=str(wanted))))
        return Plan(states, (unchanged,), (write,))

    return await carry_out(store, make, "the settings of the cluster")


def obstacle(state: HostState) -> str:
    """Return why a host may still accept unencrypted tunnels; "" if it drops them."""
    if state.live is None or state.health is None:
        return "its agent does not run"
    unbegun = "" if state.live.encryption else "it has not begun"
    return dict(state.health.components).get(MIGRATION_COMPONENT, unbegun)


def _refuse_gap(states: list[HostState], wanted: Encryption) -> None:
    if by_v6 := [each.host.name for each in states if each.live is not None and each.live.vtep_is_v6]:
        problem = (
            f"the tunnels of {some('host', by_v6)} have IPv6, and can't move into the mesh without a gap"
        )
        raise InUse(problem, "see docs/how-to/encryption.md")
    if wanted is Encryption.WIREGUARD and (plain := [each.host.name for each in states if obstacle(each)]):
        problem = f"{some('host', plain)} may still need unencrypted tunnels"
        raise InUse(problem, "run 'plait cluster encrypt' first, which shows why")
