"""Switches encryption on in a cluster of `plait cluster`. Each member's timer follows the setting."""

from msgspec.structs import replace

from plait.intent.cluster.host_states import HostState, host_states
from plait.intent.commit.transactions import Failed, Plan, carry_out
from plait.intent.errors import InUse, NotFound, some
from plait.model.codec import encode
from plait.model.membership import ClusterSettings
from plait.model.mesh import MIGRATION_COMPONENT, Encryption
from plait.store import keys
from plait.store.api import Put, Store
from plait.store.reads import read_object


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
