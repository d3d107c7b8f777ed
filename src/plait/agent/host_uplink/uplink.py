"""The view's half of the host uplink: it gives a machine its orders, and follows the machine's reports.

    the view --> routed subnets --> an order --> `machine.py`, in this process or in a host's relay
    a report --> the switch's port --> the host's SNAT address is claimed
             --> the host's record, its faults, and the frontends that wait

Rule 1: no order is given before the view is complete.
Rule 2: a host of a cluster without the host uplink is not touched.
Rule 3: while a machine does not answer, the switch keeps its port and its routed subnets.
"""

import asyncio
import random
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from typing import TypeVar

from msgspec.structs import replace

from plait.agent.engine import Engine
from plait.agent.host_uplink.desired import DesiredUplink, desired
from plait.agent.host_uplink.machine import CHECK_S, VERDICT_AFTER_S
from plait.agent.host_uplink.missed_rules import container_subnets
from plait.agent.host_uplink.orders import Machine, Order, Report
from plait.agent.part import DevicePart, Turn
from plait.agent.replica.replica import Replica
from plait.intent.errors import NotUp, Taken
from plait.model.engines.docker import DockerNetwork
from plait.model.entities import LiveHost, Network, Port
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault
from plait.model.messages import Message
from plait.model.routing.external import Publication
from plait.model.routing.host_uplink import ABILITY, PHYSICAL, ROUTED_PORTS, ROUTES, Listener, version_of
from plait.model.view.records import Change, Key, KeyKind, RouteClaim, RoutedSubnet, Uplinks
from plait.model.view.routed_subnets import candidates, choose, claim_of, lasting_claims, on_uplink
from plait.model.view.view import View
from plait.net.host_uplink.link import TO_SWITCH
from plait.net.ovs.vswitch.connection import Vswitch
from plait.reach.api import all_upgraded
from plait.runtime.tasks import until_one_ends, until_tick_s, wait_at_most
from plait.store import keys

R = TypeVar("R", RoutedSubnet, RouteClaim)

IN_FORCE_WITHIN_S = 15.0

_RELEVANT_KINDS: frozenset[KeyKind] = frozenset(
    {
        "network",
        "exit",
        "publications",
        "earlier publications",
        "service",
        "gateways to",
        "interfaces",
        "room",
        "host",
        "uplinks",
        "port",
        "part of network",
        "subnets",
    }
)
_NOT_READY = "the host uplink of this host is not ready"
_FIRST_PASS = "its link and its rules are not set up yet"
_SILENCE = Report(versions=())


class HostUplink(DevicePart):
    """The host uplink of a driver. `on_addresses` is called when the result of `describe` changes."""

    turn = Turn.DATAPATH

    def __init__(
        self, engine: Engine, machine: Machine, *, replica: Replica, on_addresses: Callable[[], None]
    ) -> None:
        self._engine = engine
        self._replica = replica
        self._docker_prefix = keys.docker.prefix(engine.view.host)
        self._machine = machine
        self._on_addresses = on_addresses
        self._is_userspace: bool | None = None
        self._vswitch: Vswitch | None = None
        self._order: Order | None = None
        self._routing = random.getrandbits(48)
        """`Order.routing`. It begins at random, because a relay may still report another controller's."""
        self._since: dict[RoutedSubnet, int] = {}
        """The candidates that are routed, or stay translated, each with the `routing` that decided it."""
        self._chosen_for: tuple[tuple[RoutedSubnet, ...], object] | None = None
        """The candidates and `_machine_facts` of the last choice; None: it is still to be made."""
        self._unrouted: tuple[str, ...] = ()
        self._addresses = self._report.addresses, self._report.link_local
        self._described = self._own_fields()
        self._state = ""
        self._wake = asyncio.Event()
        self._needs_verdict = asyncio.Event()
        self._progress = asyncio.Event()
        self._desired_at = -1
        """`Engine.changes` when the desired state was last computed."""
        self._inhabited: set[str] = set()
        """The networks on the uplink that had ports here at that time."""
        self._published: set[str | None] = set()
        """The ports that were published at that time."""
        machine.on_report = self._on_report
        engine.on_dirty(self._on_dirty, endpoints=False)
        replica.records.watchers.append(self._on_records)

    # -- calls from frontends

    async def refuse_taken(self, listeners: Iterable[Listener], *, engines: Collection[str] = ()) -> None:
        """Raise Taken if a program on the host uses one of these ports, or the host lacks its address.

        `engines`: the names of processes that may have bound them for the container. Raises NotUp, too.
        """
        try:
            refusal = await self._machine.port_refusal(list(listeners), engines)
        except OSError as error:
            raise NotUp(_NOT_READY, self._report.fault or str(error)) from None
        if refusal is not None:
            raise Taken(*refusal)

    async def in_force(self, publications: Collection[str]) -> None:
        """Return once clients reach these published ports (ids) here. Raises Taken, NotUp."""
        try:
            async with asyncio.timeout(IN_FORCE_WITHIN_S):
                while not self._are_in_force(publications, self._report.applied or ()):
                    await self._progress.wait()
        except TimeoutError:
            if not self._are_in_force(publications, self._report.translated):
                raise NotUp(_NOT_READY, self._report.fault or "see 'plait status'") from None

    async def released(self, publications: Collection[str]) -> None:
        """Return once other programs can bind these unpublished ports (ids), or the uplink has a fault."""
        with suppress(TimeoutError):
            async with asyncio.timeout(IN_FORCE_WITHIN_S):
                while not self._report.fault and not self._report.held.isdisjoint(publications):
                    await self._progress.wait()

    async def routed(self, network: str, port: str) -> None:
        """Return once the host sees a network's port as it will, so no packet evades its firewall.

        Raises NotUp if that takes too long. A fault of the uplink ends the wait, and is in the status.
        """

        def is_settled(subnet: RoutedSubnet) -> bool:
            is_routed = subnet in self._since and self._since[subnet] <= self._report.routing <= self._routing
            return is_routed and self._engine.is_in_force(Key("routed subnet", subnet.id), for_port=port)

        try:
            async with asyncio.timeout(IN_FORCE_WITHIN_S):
                while self._vswitch is not None and not self._report.fault:
                    own = (subnet for subnet in candidates(self._engine.view) if subnet.network == network)
                    if all(map(is_settled, own)):
                        return
                    await self._progress.wait()
        except TimeoutError:
            raise NotUp("the host does not route this network yet", "see 'plait status'") from None

    def _are_in_force(self, publications: Collection[str], applied: Collection[str]) -> bool:
        for id in publications:
            if id in self._report.refused:
                raise Taken(*self._report.refused[id])
        return self._has_port and all(
            id in applied and self._engine.is_in_force(Key("publication", id)) for id in publications
        )

    # -- calls from the driver

    def describe(self, here: LiveHost) -> LiveHost:
        abilities, (addresses, link_local), unrouted = self._own_fields()
        here = replace(here, addresses=addresses, link_local=link_local)
        return replace(here, abilities=(*here.abilities, *abilities), unrouted=unrouted)

    def confirmed(self) -> None:
        """Wake the frontends that wait for flows."""
        self._progress.set()
        self._progress = asyncio.Event()

    async def keep_devices(self, vswitch: Vswitch, *, is_userspace: bool) -> None:
        """Keep the switch's port, as long as its database is connected."""
        self._vswitch, self._is_userspace = vswitch, is_userspace
        self._update_switch_port()
        self._wake.set()
        try:
            await asyncio.Event().wait()
        finally:
            self._vswitch = None

    def _on_dirty(self, dirty: set[Key]) -> None:
        kinds = _RELEVANT_KINDS if self._ordered else ("network",)
        if relevant := [key for key in dirty if key.kind in kinds]:
            self._needs_verdict.set()
            if not all(map(self._is_further_port, relevant)):
                self._wake.set()

    def _is_further_port(self, key: Key) -> bool:
        """Whether a key is of a port that leaves the desired state as it is."""
        port = self._engine.view.get(Port, key.id) if key.kind == "port" else None
        if port is None or port.is_auxiliary:
            return False
        return port.network in self._inhabited and port.id not in self._published

    def _on_records(self, changed: Collection[str]) -> None:
        """Choose again if a claim may have ended."""
        claimed = {key for claim in self._engine.view.all(RouteClaim) for key in _keys_of(claim)}
        if claimed and any(key in claimed or key.startswith(self._docker_prefix) for key in changed):
            self._chosen_for = None
            self._wake.set()

    def _is_kept_by_engine(self, claim: RouteClaim) -> bool:
        """Return whether Docker or podman has a claim's subnet here, to be routed; True while unknown."""
        records, (network_key, subnet_key) = self._replica.records, _keys_of(claim)
        if not self._replica.has(self._docker_prefix):
            return self._replica.is_needed
        dockers = records.find_all(DockerNetwork, self._docker_prefix)
        if not any(docker.network == claim.network for docker in dockers):
            return False
        network = records.find(Network, network_key)
        return network is None or (network.is_host_routed and subnet_key in records.items)

    # -- orders

    async def run(self) -> None:
        """Run for ever."""
        await self._engine.gate.opened()
        await until_one_ends(self._machine.run(), self._follow_view(), self._follow_containers())

    async def _follow_view(self) -> None:
        while True:
            self._wake.clear()
            if self._is_userspace is not None and self._machine.report is not None:
                with suppress(OSError):  # Rule 3.
                    await self._give_order()
                self._show_report()
            is_owed = self._chosen_for is None and self._machine.report is not None
            while True:
                await wait_at_most(self._wake, until_tick_s(CHECK_S) if self._ordered or is_owed else None)
                if self._wake.is_set() or self._engine.changes != self._desired_at or is_owed:
                    break

    async def _give_order(self) -> None:
        facts = self._machine_facts
        while True:
            view, self._desired_at = self._engine.view, self._engine.changes
            self._inhabited = {subnet.network for subnet in on_uplink(view)}
            self._published = {publication.port for publication in view.all(Publication)}
            wanted = desired(view, self._report.versions)
            subnets = () if wanted is None else wanted.candidates
            if self._chosen_for == (subnets, facts):
                break
            self._chosen_for = None
            await self._choose_routed_subnets(subnets)
            self._chosen_for = subnets, facts
        order = replace(self._order or Order(desired=None), is_userspace=bool(self._is_userspace))
        self._send(replace(order, desired=wanted, routing=self._routing))

    async def _choose_routed_subnets(self, wanted: Collection[RoutedSubnet]) -> None:
        """Put the subnets that this host can route into the view."""
        view = self._engine.view
        self._since = {subnet: number for subnet, number in self._since.items() if subnet in wanted}
        possible = [subnet for subnet in wanted if version_of(subnet.prefix) in self._report.versions]
        reached = await self._machine.reached_otherwise() if possible else []
        reached += (address for host in view.all(LiveHost) for address in (*host.vteps, *host.addresses))
        claims = lasting_claims(view, wanted, self._is_kept_by_engine)
        after = set(choose(possible, reached, claims))
        changes = _replacing(view, RoutedSubnet, after)
        self._engine.change([*_replacing(view, RouteClaim, claims.union(map(claim_of, after))), *changes])
        if changes or self._since.keys() != set(wanted):
            self._routing += 1
            self._since = dict.fromkeys(wanted, self._routing) | self._since
            self._needs_verdict.set()
        self._unrouted = tuple(sorted({subnet.id for subnet in wanted} - {subnet.id for subnet in after}))

    async def _follow_containers(self) -> None:
        """Name the subnets for which the machine judges the operator's rules."""
        while True:
            await self._needs_verdict.wait()
            await asyncio.sleep(VERDICT_AFTER_S)
            self._needs_verdict.clear()
            if self._order is not None:
                view = self._engine.view
                undecided = {subnet.prefix for subnet in candidates(view) if subnet not in self._since}
                subnets = (subnet for subnet in container_subnets(view) if subnet.prefix not in undecided)
                self._send(replace(self._order, container_subnets=tuple(subnets)))

    def _send(self, order: Order) -> None:
        if order != self._order:
            self._order = order
            self._machine.obey(order)

    @property
    def _ordered(self) -> DesiredUplink | None:
        return None if self._order is None else self._order.desired

    # -- reports

    @property
    def _report(self) -> Report:
        return self._machine.report or _SILENCE

    @property
    def _machine_facts(self) -> object:
        return self._report.versions, self._report.links_changed_at

    def _on_report(self) -> None:
        self._show_report()
        self.confirmed()
        if self._chosen_for is None or self._chosen_for[1] != self._machine_facts:
            self._wake.set()

    def _show_report(self) -> None:
        report = self._report
        self._update_switch_port()
        if report.is_linked is not None:
            self._addresses = report.addresses, report.link_local
        if (fields := self._own_fields()) != self._described:
            self._described = fields
            self._on_addresses()
        warnings = report.warnings
        if any(map(_is_new, warnings)) and not all_upgraded(self._engine.view.all(LiveHost)):
            warnings = tuple(fault for fault in warnings if not _is_new(fault))
        self._engine.faults.set("firewall", *warnings)
        state = Message.joined(dict.fromkeys(self._problems(report))) or "ok"
        if self._ordered and report.applied is None and not report.fault:
            state = self._state or _FIRST_PASS  # A relay that is silent keeps its last state.
        if state != self._state and (self._ordered or self._state or state != "ok"):
            self._state = state
            self._engine.faults.set_state("host uplink", state)

    def _problems(self, report: Report) -> Iterable[str]:
        if report.fault and (self._ordered or report.versions):
            yield report.fault
        elif self._ordered and not self._has_port:
            yield f"the switch has no port {TO_SWITCH} yet"
        elif self._ordered and not self._ordered.exits:
            yield "this host has no address on its private link yet"
        view = self._engine.view
        yield from (Message(*why) for id, why in report.refused.items() if view.get(Publication, id))

    def _own_fields(self) -> tuple[tuple[str, ...], tuple[tuple[str, ...], tuple[str, ...]], tuple[str, ...]]:
        """Return the abilities, the addresses and the unrouted subnets for the host's record."""
        is_able = self._machine.report is None or self._report.versions
        return (ABILITY, ROUTES, ROUTED_PORTS) if is_able else (), self._addresses, self._unrouted

    def _update_switch_port(self) -> None:
        if self._vswitch is not None and self._order is not None:
            if self._ordered is None:
                self._vswitch.lead_to_host(None)
            elif self._report.is_linked:
                self._vswitch.lead_to_host(TO_SWITCH)

    @property
    def _has_port(self) -> bool:
        return PHYSICAL in dict((self._engine.view.get(Uplinks, "") or Uplinks()).ofports)


def _is_new(fault: Fault) -> bool:
    """Whether a fault waits until all hosts are upgraded, so that it stops no upgrade."""
    return fault.kind.code in (fault_kinds.PORT_EVADES_RULE.code, fault_kinds.MORE_FAULTS.code)


def _keys_of(claim: RouteClaim) -> tuple[str, str]:
    return keys.network(claim.network), keys.subnet(claim.network, claim.id)


def _replacing(view: View, kind: type[R], after: set[R]) -> list[Change]:
    """Return the changes after which the view has exactly these records of a kind."""
    before = set(view.all(kind))
    records = {record.id: None for record in before - after} | {
        record.id: record for record in after - before
    }
    return [Change(kind, id, record) for id, record in records.items()]
