"""The problems of a cluster with confined hosts that no agent reports."""

from collections.abc import Iterable, Sequence

from plait.intent.cluster.host_states import HostState
from plait.intent.errors import some
from plait.model.cluster.grants import CONFINES, foreign_traffic
from plait.model.cluster.membership import Admission
from plait.model.entities import Port, Problem
from plait.model.health import fault_kinds
from plait.store import keys
from plait.store.api import Reader
from plait.store.reads import readable


async def confinement_problems(
    store: Reader, members: Sequence[Admission], hosts: Sequence[HostState]
) -> list[Problem]:
    """Read nothing unless a member is confined."""
    if not (confined := {member.host: member for member in members if member.is_confined}):
        return []
    faults = [
        (
            live.name,
            fault_kinds.CONFINEMENT_UNCHECKED(host=live.name, confined=some("confined host", [*confined])),
        )
        for live in (state.live for state in hosts)
        if live is not None and live.version and CONFINES not in live.abilities
    ]
    for host, member in confined.items():
        if not member.reads_by_manager:
            faults.append((host, fault_kinds.CONFINED_READS(host=host)))
        if member.is_read_only:
            faults.append((host, fault_kinds.CONFINED_QUOTA(host=host)))
        ports, routers = await store.snapshots([keys.bound.prefix(host), keys.gateway_host.prefix(host)])
        duties = [
            f"port {port.name!r} {why}"
            for port in readable(Port, ports.items)
            if (why := foreign_traffic(port))
        ]
        duties += (f"router {item.value.decode()!r} has its gateway there" for item in routers.items.values())
        faults += ((host, fault_kinds.CONFINED_DUTY(host=host, duty=duty)) for duty in duties)
    return [fault.of("confinement", host) for host, fault in faults]


async def hosts_with_copy(
    store: Reader, hosts: Iterable[HostState], members: Sequence[Admission]
) -> tuple[str, ...]:
    """Return the managers, and the running hosts that keep a standby copy."""
    reports = (await store.snapshot(keys.HOST_REPORTS)).items if members else {}
    keepers = {host.host.name for host in hosts if host.health and keys.standby(host.host.name) in reports}
    keepers -= {member.host for member in members if member.reads_by_manager}
    return tuple(sorted(member.host for member in members if member.is_manager or member.host in keepers))


def copy_notices(copies: Sequence[str], members: Iterable[Admission]) -> list[Problem]:
    """Return a notice if a confined host is why only one host has a standby copy."""
    if len(copies) != 1 or not any(member.is_confined and member.host not in copies for member in members):
        return []
    return [fault_kinds.CONFINED_NO_COPY(keeper=copies[0]).of("confinement", copies[0])]
