"""This host's SNAT addresses (exits) on external networks, which it claims and releases in the store.

    uplinks, routers' gateways, published ports --> wanted networks --> claims in the store

Rule 1: an exit is wanted where this host has an uplink and a router has its gateway, or a port is published.
It needs no address if all routers there use gateway hosts for egress, with addresses of their own, and none
of IPv4 if no router there translates.
Rule 2: it is released when no uplink to its network is configured here any more, and not before: firewalls
outside may have the address in their rules, and a missing bridge may return.
Rule 3: after every failure the store is read again: its records count, not this host's last action.
Rule 4: an address that another machine has (`punts/address_conflicts.py`) is exchanged, if the pool has one
more. Every conflict that stays is reported, also those of floating IPs, routers and endpoints.
"""

import asyncio
from collections.abc import Collection, Iterator
from time import monotonic

import structlog

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.intent.errors import IntentError
from plait.intent.external.snat_addresses import VERSIONS, claim_exit, exits_of_host, give_back_exit
from plait.model.checks import Invalid
from plait.model.entities import Network
from plait.model.messages import Message
from plait.model.networks.segments import physical_of
from plait.model.routing.external import HostSnatAddresses
from plait.model.routing.host_uplink import PHYSICAL, is_host_uplink
from plait.model.routing.routers import Router
from plait.model.view.needs import published_here
from plait.model.view.records import Key, KeyKind, Uplinks, WithheldAddress
from plait.model.view.view import View
from plait.runtime.retry import Retry
from plait.runtime.tasks import wait_at_most
from plait.store import keys
from plait.store.api import Store, StoreError
from plait.store.reads import read_object

log = structlog.get_logger("plait.exits")

AGAIN_S = 30.0
"""The delay before a network with an exhausted pool is tried again."""
MAX_CONFLICTS = 10
"""Addresses that are exchanged in `AGAIN_S`, because a proxy may answer for all (RFC 5227, section 2.1.1)."""

_RELEVANT_KINDS: frozenset[KeyKind] = frozenset({"uplinks", "exit", "gateways to"})
_OF_NETWORKS: frozenset[KeyKind] = frozenset({"network", "subnets"})


class SnatAddresses(Part):
    """Claims and releases the SNAT addresses. `physicals` are the physical networks with an uplink."""

    def __init__(
        self,
        engine: Engine,
        store: Store,
        *,
        physicals: Collection[str],
    ) -> None:
        self._engine = engine
        self._store = store
        self._physicals = frozenset(physicals)
        self._problems: list[str] = []
        self._claimed: list[tuple[str, tuple[int, ...]]] = []
        self._conflicts: list[WithheldAddress] = []
        self._foreign: dict[WithheldAddress, float] = {}
        """Recent conflicts of this host's SNAT addresses, and when each was found."""
        self._wake = asyncio.Event()
        engine.on_dirty(self._on_dirty, endpoints=False)

    async def run(self) -> None:
        """Run for ever."""
        # Before the gate opens, another agent may have this host's name, and the needed SNAT addresses are
        # not known.
        await self._engine.gate.opened()
        while True:
            async for retry in Retry():
                self._wake.clear()
                try:
                    problems = await self._reconcile_claims()
                    break
                except StoreError as error:
                    log.log(retry.level, "SNAT addresses can't be claimed, trying again", reason=str(error))
            if self._physicals:
                self._engine.faults.set_component("addresses outside", problems)
            await wait_at_most(self._wake, AGAIN_S if problems else None)

    def _on_dirty(self, dirty: set[Key]) -> None:
        if any(key.kind == "withheld" for key in dirty) and self._conflicts != _conflicts(self._engine.view):
            self._wake.set()
        if (
            any(key.kind == "publications" for key in dirty)
            and list(self._wanted_networks()) != self._claimed
        ):
            self._wake.set()
        network = self._engine.view.get
        for key in dirty:
            if key.kind in _RELEVANT_KINDS or (
                key.kind in _OF_NETWORKS
                and (known := network(Network, key.id)) is not None
                and known.physical is not None
            ):
                self._wake.set()
                return

    async def _reconcile_claims(self) -> list[str]:
        """Reconcile the claims in the store, and return the problems. Raises StoreError."""
        host = self._engine.view.host
        problems: list[str] = []
        self._conflicts = _conflicts(self._engine.view)
        await self._release_claims(host, problems)
        self._claimed = list(self._wanted_networks())
        for network, versions in self._claimed:
            try:
                foreign = self._foreign_addresses(network)
                claimed = await claim_exit(self._store, host, network, versions=versions, foreign=foreign)
            except (IntentError, Invalid) as error:
                problems.append(Message.quoting(error))
                continue
            if claimed.problem:
                problems.append(claimed.problem)
        for problem in problems:
            if problem not in self._problems:
                log.warning("this host lacks an SNAT address on an external network", reason=problem)
        self._problems = problems
        return [*problems, *(_conflict_text(self._engine.view, conflict) for conflict in self._conflicts)]

    def _foreign_addresses(self, network: str) -> set[str]:
        """Return the addresses of a network that this host must not use for SNAT."""
        now, view = monotonic(), self._engine.view
        self._foreign = {
            withheld: found_at for withheld, found_at in self._foreign.items() if now - found_at < AGAIN_S
        }
        for conflict in self._conflicts:
            if _is_of_snat_address(view, conflict) and len(self._foreign) < MAX_CONFLICTS:
                self._foreign.setdefault(conflict, now)
        return {withheld.address for withheld in self._foreign if withheld.network == network}

    async def _release_claims(self, host: str, problems: list[str]) -> None:
        try:
            for exit in await exits_of_host(self._store, host):
                if not await self._is_mapped(exit.network):
                    addresses = [fixed.address for fixed in exit.addresses]
                    log.info("SNAT addresses released", network=exit.network, addresses=addresses)
                    await give_back_exit(self._store, host, exit.network)
        except (IntentError, Invalid) as error:
            problems.append(Message.quoting(error))

    def _wanted_networks(self) -> Iterator[tuple[str, tuple[int, ...]]]:
        """The ids of external networks, sorted, and the IP versions of the addresses that this host needs."""
        view = self._engine.view
        uplinks = view.get(Uplinks, "")
        published = {network for network, _, _ in published_here(view, by_floating=False)}
        for network in sorted(view.all(Network), key=lambda network: network.id):
            if uplinks is None or uplinks.to(network) is None:
                continue
            routers = view.members_of(Router, "gateways to", network.id)
            gateways = [router.gateway for router in routers if router.gateway]
            is_translating = any(gateway.snat and not gateway.hosts for gateway in gateways)
            if network.id in published or is_translating or is_host_uplink(network):
                yield network.id, VERSIONS
            elif gateways:
                yield network.id, () if all(gateway.hosts for gateway in gateways) else (6,)

    async def _is_mapped(self, network: str) -> bool:
        """Whether this host has an uplink for the network, according to its record in the store."""
        stored, _ = await read_object(self._store, Network, keys.network(network))
        segments = () if stored is None else stored.segments
        return any(physical_of(segment) in {*self._physicals, PHYSICAL} for segment in segments)


def _conflicts(view: View) -> list[WithheldAddress]:
    return sorted(
        (withheld for withheld in view.all(WithheldAddress) if withheld.holder is not None),
        key=lambda withheld: withheld.id,
    )


def _is_of_snat_address(view: View, conflict: WithheldAddress) -> bool:
    exit = view.get(HostSnatAddresses, f"{conflict.network}/{view.host}")
    return exit is not None and any(snat.address == conflict.address for snat in exit.addresses)


def _conflict_text(view: View, conflict: WithheldAddress) -> str:
    network = view.get(Network, conflict.network)
    name = conflict.network if network is None else network.name
    remedy = "set the pool to addresses that no machine uses ('plait subnet set SUBNET --pool FIRST-LAST')"
    if not _is_of_snat_address(view, conflict):
        remedy += ", and choose another address for the floating IP, router or port"
    return Message(
        f"address {conflict.address} of network {name!r} is not used, because this host itself or a "
        f"neighbour has it (MAC {conflict.holder})",
        remedy,
    )
