"""Conflicts between this host's addresses on physical networks and those of other machines there.

    a new address here --> withheld --> probes --no answer--> answered for, and announced
    an answer or a request with another MAC --> withheld, with its holder --> `report/snat_addresses.py`

The host's own kernel is such a machine: it answers on the bridge of the uplink.

Rule 1: a new address is withheld in the turn in which it enters the view, before the switch gets its flows.
Rule 2: addresses that the agent finds at its start are probed while in use, so a restart changes no flow.
Rule 3: all gateway hosts probe a router's addresses, so a failover waits for no probe.
Rule 4: probes have this host's MAC, because switches would learn a shared one at the wrong host.

Three probes take 0.12 s instead of the 4 to 7 s of RFC 5227, because a floating IP that moves is silent
meanwhile; a later answer still counts. Addresses of pairs and routed IPv6 prefixes are not probed, because
they pass from one MAC to another on purpose.
"""

import asyncio
from collections.abc import Iterable, Iterator, Mapping
from time import monotonic

import structlog

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.agent.punts.dispatch import Punted, PuntService
from plait.agent.punts.uplink_announcements import address_owners, uplink_to
from plait.agent.switch.access import SwitchLink
from plait.apps.floating_ips import local_floating_ip, shared_floating_network
from plait.apps.floating_relay import relayed_floating_ip
from plait.flows.punt import Punt
from plait.model.entities import Network
from plait.model.networks.addresses import mac_of
from plait.model.routing import host_uplink
from plait.model.view.indexes import Readers
from plait.model.view.lens import Lens
from plait.model.view.records import Attachment, Change, Key, WithheldAddress
from plait.protocols.address_probes import AddressProbes
from plait.protocols.neighbours import Where
from plait.runtime.tasks import wait_until
from plait.wire.openflow.actions import output
from plait.wire.resolution import decode_sender, encode_probe

log = structlog.get_logger("plait.conflicts")


_Addresses = Iterator[tuple[str, str, str]]
"""The id of a network, an address there, and its MAC."""


class AddressConflicts(Part):
    """Probes and withholds addresses."""

    def __init__(self, engine: Engine, switch: SwitchLink) -> None:
        self._engine = engine
        self._switch = switch
        self._probes = AddressProbes()
        self._owned: dict[Key, dict[Where, str]] = {}
        self._owners: dict[Where, Key] = {}
        self._readers: Readers[Key] = Readers()
        self._wake = asyncio.Event()
        self._is_checked = asyncio.Event()
        self._has_begun = False
        engine.on_dirty(self._on_dirty)

    def punts(self) -> Mapping[Punt, PuntService]:
        return {Punt.NEIGHBOUR: self.receive}

    async def checked(self) -> None:
        """Return when the addresses that the agent found at its start have been probed."""
        await self._is_checked.wait()

    def receive(self, punted: Punted) -> None:
        """Check the sender of ARP or of an advertisement from the wire. Raises MalformedMessage."""
        sender = decode_sender(punted.frame)
        networks = (network for network in self._engine.view.all(Network) if network.vni == punted.vni)
        where = Where(next((network.id for network in networks), ""), sender.address)
        owner = self._owners.get(where)
        if owner is None or sender.mac == self._owned[owner][where]:
            return
        self._probes.conflict(where, monotonic())
        self._wake.set()
        known = self._engine.view.get(WithheldAddress, _id(where))
        if known is None or known.holder is None:
            log.warning(
                "address is in use by another machine, not using it until it is free",
                **where._asdict(),
                mac=sender.mac,
            )
            self._engine.change(
                [Change(WithheldAddress, _id(where), WithheldAddress(*where, holder=sender.mac))]
            )

    async def run(self) -> None:
        """Run for ever."""
        await self._engine.gate.opened()
        self._read_all_owners()
        while True:
            self._wake.clear()
            await self._send_due_probes()
            if not self._is_checked.is_set() and not any(self._probes.undecided()):
                self._is_checked.set()
            await wait_until(self._wake, self._probes.next_deadline())

    async def _send_due_probes(self) -> None:
        """Send the probes that are due, and release the addresses whose probes got no answer."""
        now, view = monotonic(), self._engine.view
        probes, freed = [], []
        for where in self._probes.due(now):
            uplink = self._working_uplink(where.network)
            if uplink is None:
                self._probes.postpone(where, now)
            elif self._probes.step(where, now):
                probes.append((encode_probe(mac_of(f"{view.host}/{where.network}"), where.address), uplink))
            elif (withheld := view.get(WithheldAddress, _id(where))) is not None:
                freed.append(Change(WithheldAddress, withheld.id, None))
                if withheld.holder is not None:
                    log.info("address is free again", **where._asdict())
        self._engine.change(freed)
        for frame, uplink in probes:
            await self._switch.put_out(frame, output(uplink))

    def _working_uplink(self, id: str) -> int | None:
        """Return the port to a network, if the switch has the flows that bring answers from there."""
        if self._switch.connection is None or not self._engine.has_flows_of(Key("network", id)):
            return None
        return uplink_to(self._engine.view, id)

    def _read_all_owners(self) -> None:
        view = self._engine.view
        self._refresh_owners(address_owners(view))
        self._has_begun = True
        unused = []
        for withheld in view.all(WithheldAddress):
            if (where := Where(withheld.network, withheld.address)) not in self._owners:
                unused.append(Change(WithheldAddress, withheld.id, None))
            elif withheld.holder is not None:
                self._probes.conflict(where, monotonic())
        self._engine.change(unused)

    def _on_dirty(self, dirty: set[Key]) -> None:
        if not self._has_begun:
            return
        owners = {key for key in dirty if key.kind in _OWNERS and self._may_be_here(key)}
        new, gone = self._refresh_owners(owners.union(self._readers.of(dirty)))
        changes = [Change(WithheldAddress, _id(where), WithheldAddress(*where)) for where in new]
        changes += [Change(WithheldAddress, _id(where), None) for where in gone]
        if changes:
            self._wake.set()
            self._engine.change(changes)

    def _may_be_here(self, key: Key) -> bool:
        is_plugged_in = self._engine.view.get(Attachment, key.id) is not None
        return key.kind != "station" or key in self._readers or is_plugged_in

    def _refresh_owners(self, owners: Iterable[Key]) -> tuple[list[Where], list[Where]]:
        """Read the addresses of these owners again; return those that are new here, and those that left."""
        before: set[Where] = set()
        after: dict[Where, Key] = {}
        for owner in owners:
            before.update(self._owned.pop(owner, ()))
            if owned := self._addresses_of(owner):
                self._owned[owner] = owned
                after |= dict.fromkeys(owned, owner)
        new = [where for where in after if where not in self._owners]
        self._owners |= after
        gone = [where for where in before if where not in self._owned.get(self._owners[where], ())]
        for where in gone:
            del self._owners[where]
            self._probes.forget(where)
        for where in new:
            self._probes.begin(where, monotonic())
        return new, gone

    def _addresses_of(self, owner: Key) -> dict[Where, str]:
        """Return an owner's addresses here with their MACs, and note the records that they depend on."""
        lens = Lens(self._engine.view)
        macs = {
            Where(id, address): mac
            for id, address, mac in _OWNERS[owner.kind](lens, owner.id)
            if (network := lens.network(id)) is not None
            and network.physical not in (None, host_uplink.PHYSICAL)
            if network.enabled and lens.uplink(network) is not None
        }
        self._readers.remember(owner, lens.reads - {owner} if self._engine.view.is_owner(owner) else ())
        return macs


def _id(where: Where) -> str:
    return f"{where.network}/{where.address}"


def _snat_addresses(lens: Lens, id: str) -> _Addresses:
    exit = lens.exit(id.partition("/")[0])
    if exit is not None and exit.id == id:
        yield from ((exit.network, snat.address, exit.mac) for snat in exit.addresses)


def _floating_addresses(lens: Lens, id: str) -> _Addresses:
    floating = lens.floating(id)
    if floating and (
        local_floating_ip(lens, id)
        or relayed_floating_ip(lens, id)
        or shared_floating_network(lens, floating)
    ):
        yield floating.network, floating.address, floating.mac


def _router_addresses(lens: Lens, id: str) -> _Addresses:
    router = lens.router(id)
    gateway = None if router is None else router.gateway
    if gateway is not None and gateway.mac is not None and lens.here_is() in gateway.hosts:
        yield from ((gateway.network, external.address, gateway.mac) for external in gateway.addresses)


def _endpoint_addresses(lens: Lens, id: str) -> _Addresses:
    """Yield the port's own addresses. Those of its address pairs pass between machines on purpose."""
    endpoint = lens.endpoint(id)
    port = None if endpoint is None or endpoint.ofport is None else lens.port(id)
    if endpoint is not None and port is not None and not port.is_bare_metal:
        yield from ((port.network, address, endpoint.mac_of(address)) for address in port.ips)


_OWNERS = {
    "exit": _snat_addresses,
    "floating": _floating_addresses,
    "router": _router_addresses,
    "station": _endpoint_addresses,
}
