"""This host in the mesh: a WireGuard device with all other hosts as peers, and the routes into it.

    hosts' records in the store --follow--> peers, by difference
    the switch is there         --set up--> device, routes, peers; then the address that tunnels leave from
    something is missing        --repair--> what is missing is made again

Rule 1: an unavailable or unknown store removes no peer.
Rule 2: the record of this host is written again when it changes, or was removed.
Rule 3: the address belongs to the process: if the store has given it to another host, the agent begins anew.
Rule 4: a new key is on disk first, then in the store, then in the device: others know the key of a host that
boots.
"""

import asyncio
import dataclasses
import secrets
import socket
from collections.abc import Callable, Collection, Mapping
from contextlib import aclosing, closing, suppress
from functools import partial
from math import inf
from time import monotonic, time
from typing import TypeVar

import structlog
from msgspec.structs import replace

from plait.agent.driver import Driver
from plait.agent.part import CachePart, MeshEntry, UnderlayPart
from plait.agent.switch.database import SwitchTrouble
from plait.features.encryption.confined import ConfinedFilter
from plait.features.encryption.contacts import Contacts, Relays
from plait.features.encryption.identities import Identities
from plait.features.encryption.kernel import mesh_detour, mesh_guards, mesh_path
from plait.features.encryption.kernel.mesh_guards import MeshGuards
from plait.features.encryption.kernel.mesh_path import UNUSABLE, MeshPath
from plait.features.encryption.membership import (
    AGAIN_S,
    Membership,
    MeshVtep,
    public_key,
    remember,
    with_successor,
)
from plait.features.encryption.paths import address_of, endpoints
from plait.features.encryption.peers import difference, others, peers
from plait.features.encryption.probes import Probes
from plait.features.encryption.questions import Questions
from plait.features.encryption.rotation import Detours, InstalledMesh, Rotation
from plait.intent.cluster.mesh import join_mesh
from plait.intent.errors import IntentError
from plait.model.checks import Invalid
from plait.model.cluster.grants import CONFINES, Confinement
from plait.model.cluster.membership import Admission
from plait.model.entities import LiveHost
from plait.model.messages import Message
from plait.model.security.domains import with_public_addresses
from plait.model.underlay.mesh import INTERNET_MTU_BYTES, MeshHost
from plait.model.view.records import Key
from plait.model.view.screening import believed, objection_to
from plait.net.devices import link_notices, links, wireguard
from plait.net.devices.namespaces import NamespaceUnusable
from plait.net.devices.wireguard import DeviceState, Peer
from plait.net.ip import netlink, own_addresses
from plait.net.netfilter import nftables
from plait.net.ovs.appctl import AppctlError
from plait.net.ovs.vswitch.connection import Vswitch
from plait.net.ovs.vswitch.types import SwitchMisconfigured, Underlay
from plait.net.processes.watchdog import Helper, Watchdog
from plait.net.transport.stream import Unreachable
from plait.reach.opening import Plane
from plait.runtime.retry import LAST_RETRY_S, Retry
from plait.runtime.tasks import next_tick, notices, until_one_ends, wait_at_most
from plait.runtime.threads import to_its_end
from plait.store import keys
from plait.store.api import StoreError
from plait.store.follow import Changes, Full, follow

log = structlog.get_logger("plait.mesh")

T = TypeVar("T")

CHECK_EVERY_S = 5.0
"""Between checks for changes that the kernel sends no notice of."""
FILTER_EVERY_S = 30.0
"""Between checks of the guards without a notice of the kernel."""
ROUTES_EVERY_S = 60.0
SESSION_S = 180.0
"""WireGuard's REJECT_AFTER_TIME."""


class Mesh(UnderlayPart):
    """Keeps this host's WireGuard device, its peers, routes and guards, and its record in the store.

    `mtu_bytes`: the largest packet that the mesh carries.
    """

    def __init__(self, driver: Driver, vtep: MeshVtep) -> None:
        membership, engine = vtep.membership, driver.engine
        self._driver = driver
        self._engine = engine
        self._store = driver.store
        self._vtep = vtep
        self._settings = vtep.settings
        self._here = membership.here
        self._identities = Identities(membership.here, membership.peers)
        self._has_conflict = asyncio.Event()
        self._conflicts = engine.faults.refusals("mesh identities")
        driver.planes.screen.check_by(self._check_host, engine.faults.refusals("mesh addresses"))
        self._usable: dict[tuple[str, ...], list[str]] = {}
        self._are_routes_new = False
        self._on_device = peers(membership.here, membership.peers, self.worth_trying)
        self._existing: frozenset[str] | None = None
        self._refusals = engine.faults.refusals("mesh")
        self._name_problem = ""
        self._path: MeshPath | None = None
        self._guards: MeshGuards | None = None
        self._vswitch: Vswitch | None = None
        self._may_be_threaded = False
        self._arranging = asyncio.Lock()
        self._wake = asyncio.Event()
        self._is_unpublished = asyncio.Event()
        self._filtered_at = self._routes_read_at = -inf
        self._carried_bytes = 0
        self._outer_devices: set[str] = set()
        self._followed: tuple[MeshHost, dict[str, MeshHost]] | None = None
        self._has_path = asyncio.Event()
        self._offered: MeshEntry | None = None
        self._device_key = ""
        self._is_unsaved = self._lacks_policy = self._is_guarded = False
        self.questions = Questions()
        self._relays = Relays(self._settings.state_dir)
        self.contacts = Contacts(
            self,
            self._relays,
            Probes(self.questions, self._settings.port),
            driver.presence.report_contacts,
        )
        self.detours = Detours(self.questions, self._arranging, self._offer_entry)
        self._rotation = Rotation(self, engine, self._refusals)
        self.mtu_bytes = 0
        self.kind = ""
        self._filter = ConfinedFilter(engine, driver.config)
        # BGP proves no route's author, and plain tunnels prove no sender.
        if Plane.EVPN not in driver.config.reach and not vtep.accepts_plain:
            self.abilities = (CONFINES,)
        engine.on_dirty(self._follow_confinements, "confinement", "host", "tunnels")
        self._follow_confinements(set())

    @property
    def address(self) -> str:
        """The address that tunnels leave from."""
        return self._here.address

    def describe(self, here: LiveHost) -> LiveHost:
        return with_public_addresses(self._vtep.describe(here, self.kind), self._here.outside_addresses)

    def fit_underlay(self, underlay: Underlay) -> Underlay:
        """Return the underlay with the mesh's MTU, which the switch's database follows a moment later."""
        is_mesh = underlay.address == self.address
        return dataclasses.replace(underlay, mtu_bytes=self.mtu_bytes) if is_mesh else underlay

    def switch_commands(self) -> list[tuple[str, ...]]:
        path = self._path
        return [mesh_guards.switch_route_command(path)] if path is not None and path.is_userspace else []

    # -- confined hosts

    @property
    def confined(self) -> Mapping[str, str]:
        """The addresses of the other hosts that are confined, by name."""
        return self._identities.confined

    def _follow_confinements(self, dirty: set[Key]) -> None:
        view, planes = self._engine.view, self._driver.planes
        self._offer_entry()
        if not view.count(Confinement) and not self.confined and not self._here.gossip_key:
            return
        if self._here.gossip_key != planes.public_key:
            self._change(replace(self._here, gossip_key=planes.public_key))
        confined = {one.host: one.mesh_address for one in view.all(Confinement) if one.host != view.host}
        if confined != self.confined:
            self._identities.confined = confined
            self._choose_members()
        planes.screen.recheck()
        if self._filter.follow(confined):
            self._filtered_at = -inf
            self._wake.set()

    def _check_host(self, host: LiveHost) -> LiveHost | str:
        view = self._engine.view
        if host.name == view.host or (confinement := view.get(Confinement, host.name)) is None:
            return self._identities.objection_to(host) or host
        trusted = (other for other in view.all(LiveHost) if other.name not in self.confined)
        return objection_to(host, confinement, trusted) or believed(host, confinement)

    # -- devices and routes

    async def set_up_underlay(self, vswitch: Vswitch, *, is_userspace: bool) -> None:
        """Create the tunnels' devices and routes."""
        self._vswitch = vswitch
        self._path = MeshPath(self._settings.digest, self.address, self._settings.network, is_userspace)
        self._guards = MeshGuards(self._path, has_docker=self._driver.config.docker)
        self._filtered_at = -inf
        try:
            await self._arrange(self._path)
        except UNUSABLE as error:
            self._report(Message.quoting(error))
            raise SwitchMisconfigured(f"the WireGuard mesh can't be set up: {error}") from None

    async def _arrange(self, path: MeshPath) -> None:
        """Make what is missing, and set the peers. Raises `UNUSABLE`, and as `Vswitch.lead_out`."""
        async with self._arranging:
            await self._guard()
            if monotonic() - self._routes_read_at > ROUTES_EVERY_S or not self._outer_devices:
                await self._read_routes()
            mtu_bytes = self._carried_bytes
            missing = await to_its_end(partial(self._inspect, path, mtu_bytes))
            if missing or self._existing is None:
                await self._make(path, mtu_bytes)
                log.info(
                    "WireGuard device and routes of the mesh are set up",
                    by=self.kind,
                    mtu=mtu_bytes,
                    missing=missing,
                )
            await self._set_peers(path)
            if self.kind == wireguard.KERNEL and self._may_be_threaded and self._on_device:
                await self._turn_threads_off(path)
            if self._is_unsaved:
                self._remember()
            self._report(_diversion(path) if missing else "")
        self._has_path.set()
        self._offer_entry()
        if mtu_bytes != self.mtu_bytes:
            self.mtu_bytes = mtu_bytes
            self._driver.appear_again()

    def _offer_entry(self) -> None:
        """Offer the guarded device to the fast path, unless a detour or a confinement applies."""
        path, entry = self._path, None
        is_plain = self._is_guarded and self.detours.is_closed and not self._engine.view.count(Confinement)
        if path is not None and not path.is_userspace and self.kind == wireguard.KERNEL and is_plain:
            entry = MeshEntry(path.device, path.address, path.network)
        if entry != self._offered:
            self._offered = entry
            self._driver.parts.notify(CachePart, lambda part: part.use_mesh(entry))

    def _inspect(self, path: MeshPath, mtu_bytes: int) -> list[str]:
        """Return what is missing, and enlarge the buffers of new sockets. Blocks."""
        if self.kind == wireguard.USERSPACE:
            wireguard.enlarge_buffers(*path.devices)
        return mesh_path.faults(path, mtu_bytes)

    async def _guard(self) -> None:
        assert self._guards is not None
        assert self._path is not None
        if monotonic() - self._filtered_at > FILTER_EVERY_S:
            self._filtered_at = monotonic()  # Before the work: a notice that comes meanwhile resets it.
            try:
                await to_its_end(self._guards.ensure_route)
                self._filter.report(await to_its_end(self._guards.refused) if self.confined else {})
                await to_its_end(partial(self._guards.ensure_table, self._filter.rules(self._path)))
                await self._ensure_policy(self._guards)
                self._is_guarded = True
            except BaseException:
                self._filtered_at, self._is_guarded = -inf, False
                self._offer_entry()
                raise

    async def _ensure_policy(self, guards: MeshGuards) -> None:
        """A kernel without IPsec policies still carries the mesh, with the table as its only filter."""
        try:
            await to_its_end(guards.ensure_policy)
        except (NamespaceUnusable, OSError) as error:
            if not self._lacks_policy:
                log.warning("only nftables protects the mesh address", reason=str(error))
            self._lacks_policy = True

    async def _make(self, path: MeshPath, mtu_bytes: int) -> None:
        make = partial(
            mesh_path.ensure_device,
            path,
            key_file=self._settings.key_file,
            port=self._settings.port,
            mtu_bytes=mtu_bytes,
        )
        is_new = await to_its_end(make)
        if not is_new and self._existing is None:
            self._existing = await self._at_device(partial(self._take_over, path))
            is_new = self._existing is None and await to_its_end(make)
        self.kind = wireguard.kind(path.device)
        if self.kind == wireguard.KERNEL:
            self._may_be_threaded = True
            await self._at_device(partial(mesh_path.tune_for_tunnels, path.device))
        if is_new:
            self._existing = frozenset()
            if self._on_device:  # Otherwise no host has spoken to a former one.
                self._here = replace(self._here, device=secrets.token_hex(4))
                self._is_unpublished.set()
        await to_its_end(partial(mesh_detour.make, path, mtu_bytes))
        await self._set_peers(path)
        if path.is_userspace:
            is_new = await to_its_end(partial(mesh_path.join, path, mtu_bytes))
            assert self._vswitch is not None
            await self._vswitch.lead_out(mesh_path.BRIDGE, path.link, is_new=is_new)
        await to_its_end(partial(mesh_path.lead_in, path, mtu_bytes))
        await to_its_end(partial(wireguard.enlarge_buffers, *path.devices))

    async def _turn_threads_off(self, path: MeshPath) -> None:
        self._may_be_threaded = False
        try:
            await self._at_device(partial(mesh_path.threaded_napi_off, path.device))
        except UNUSABLE as error:  # A host that is a container may not mount sysfs.
            log.info("threaded NAPI can't be turned off", device=path.device, reason=str(error))

    async def _at_device(self, work: Callable[[], T]) -> T:
        """Do blocking work where the device is."""
        assert self._path is not None
        return await to_its_end(partial(mesh_path.of_device, self._path, work))

    def _take_over(self, path: MeshPath) -> frozenset[str] | None:
        """Return the peers of the last agent's device; None if that is removed, to be created again."""
        wireguard.remove_if_outdated(path.detour)
        if wireguard.remove_if_outdated(path.device):
            return None
        found = wireguard.state(path.device)
        # The last agent may have ended before the device had the key's successor.
        is_ours = found.public_key == self._here.public_key or self._here.first_key
        if is_ours and found.port == self._settings.port:
            self._device_key = found.public_key
            return frozenset(found.peers)
        wireguard.remove(path.device)
        return None

    async def _read_routes(self) -> None:
        """Read this host's addresses, its routes to the others' addresses, and their MTU."""
        self._routes_read_at = monotonic()  # Before the work: a change that comes meanwhile resets it.
        if (own := await to_its_end(self._settings.endpoints)) != self._here.endpoints:
            self._change(replace(self._here, endpoints=own))
            self._driver.appear_again()
        former, self._usable = self._usable, {}
        self._carried_bytes = await to_its_end(partial(self._find_mtu, list(self.members)))
        self._are_routes_new |= self._usable != former

    def worth_trying(self, addresses: tuple[str, ...]) -> list[str]:
        """Return those of another host's addresses that the routes allowed when they were last read."""
        if addresses not in self._usable:
            self._usable[addresses] = own_addresses.worth_trying(
                addresses, [*map(address_of, self._here.endpoints)]
            )
        return self._usable[addresses]

    def _find_mtu(self, members: Collection[MeshHost]) -> int:
        """Return the largest packet that all routes to other hosts carry, and this host's own device."""
        device = netlink.device_with_address(self._settings.outside)
        own = (netlink.device_with_address(address_of(each)) for each in self._here.endpoints)
        self._outer_devices = set(filter(None, own)) if device else set()
        found = [] if device is None else [netlink.device_mtu_bytes(device)]
        addresses = {
            address_of(at) for each in members for at in endpoints(self._here, each, self.worth_trying)
        }
        for address in addresses:
            with suppress(OSError):  # There is no route for the moment.
                found.append(netlink.route_mtu_bytes(address))
        path_bytes = min(found, default=INTERNET_MTU_BYTES)
        if self._settings.migrates:
            return path_bytes
        path_bytes = min(path_bytes, self._settings.path_mtu_bytes)
        is_ipv4 = all(":" not in each for each in (self._settings.outside, *addresses))
        return wireguard.mtu_bytes_within(path_bytes, is_ipv4=is_ipv4, is_kernel=wireguard.is_kernels())

    async def _set_peers(self, path: MeshPath) -> None:
        assert self._existing is not None
        is_followed = (self._here, self._identities.accepted) == self._followed and not self._are_routes_new
        if is_followed and self._on_device.keys() == self._existing:
            return
        followed = self._here, dict(self._identities.accepted)
        wanted = peers(self._here, self.members, self.worth_trying)
        if self._device_key != self._here.public_key:
            key = self._settings.key_file.read_text()
            await self._at_device(partial(wireguard.set_device, path.device, key=key))
            self._device_key = followed[0].public_key
        found = difference(self._on_device, wanted, self._existing)
        if not self._existing.isdisjoint(found.changes) and (state := await self.state()) is not None:
            since = time() - SESSION_S
            working = {
                (key, each.endpoint) for key, each in state.peers.items() if each.shook_hands_at > since
            }
            found = difference(self._on_device, wanted, self._existing, working)
        if found.changes:
            work = partial(wireguard.set_peers, path.device, found.changes, anew=found.anew)
            await self._at_device(work)
            log.info("peers of the mesh changed", changed=len(found.changes), now=len(wanted))
        self._on_device, self._existing, self._followed = wanted, frozenset(wanted), followed
        self._are_routes_new = False
        self._remember()
        self._rotation.hosts_changed()

    def _remember(self) -> None:
        try:
            remember(self._settings.file, Membership(self._here, tuple(self._identities.accepted.values())))
            self._is_unsaved = False
        except OSError as error:
            if not self._is_unsaved:
                log.warning("mesh membership can't be saved to disk, trying again", reason=str(error))
            self._is_unsaved = True

    def _report(self, problem: str) -> None:
        self._engine.faults.set_state("mesh", problem or self._name_problem or "ok")

    # -- for as long as the agent runs

    async def run(self) -> None:
        """Run for ever."""
        await until_one_ends(
            self._follow(),
            self._follow_pins(),
            self._publish(),
            self._repair(),
            self._keep_in_contact(),
            self._route_switch(),
            Watchdog(self._helpers, partial(self._engine.faults.set, "mesh hangs")).run(),
        )

    def _helpers(self) -> list[Helper]:
        devices = () if self._path is None else self._path.devices
        return [*wireguard.helpers(*devices), *self._relays.helpers()]

    async def _route_switch(self) -> None:
        """Give the userspace datapath its own route into the mesh, whenever it lacks that."""
        await self._has_path.wait()
        while (path := self._path) is not None and path.is_userspace:
            reason = None
            async for retry in Retry():
                try:
                    await mesh_guards.set_switch_route(self._driver.config.ovs_rundir, path)
                    break
                except (AppctlError, Unreachable) as error:
                    reason = " ".join(str(error).split())
                log.log(
                    retry.level,
                    "switch's route into the mesh can't be set, trying again",
                    reason=reason,
                )
                remedy = "check that ovs-vswitchd runs, and that option ovs_rundir is its folder"
                self._engine.faults.set_state("mesh route", Message(reason, remedy))
            if reason is not None:
                self._engine.faults.set_state("mesh route", "ok")
            await next_tick(CHECK_EVERY_S)
        await asyncio.Event().wait()

    async def _repair(self) -> None:
        """After every change of the hosts and of the devices, see that all is as it has to be."""
        retry, guards = Retry(first_s=LAST_RETRY_S), self._look_at_guards
        of_links = partial(link_notices.ignoring, self._driver.parts.link_names, links.subscribe)
        of_routes = partial(link_notices.ignoring, self._driver.parts.link_names, netlink.subscribe)
        with notices({of_links: self._look, of_routes: guards, nftables.subscribe: guards}):
            while True:
                await wait_at_most(self._wake, CHECK_EVERY_S)
                self._wake.clear()
                if self._path is None:
                    continue
                try:
                    await self._arrange(self._path)
                    retry.succeeded()
                except (*UNUSABLE, *SwitchTrouble) as error:
                    if retry.is_new(reason := str(error)):
                        log.warning("mesh can't be configured, trying again", reason=reason)
                    self._report(Message.quoting(error))
                    await retry.pause()

    def _look_at_guards(self, changes: socket.socket) -> None:
        if mesh_guards.is_concerned(changes, self._settings.digest, self._settings.network):
            self._filtered_at = -inf
            self._wake.set()

    def _look(self, changes: socket.socket) -> None:
        try:
            changed = links.changed_names(changes)
        except OSError:  # There were too many.
            self._routes_read_at = -inf
            self._wake.set()
            return
        if not changed.isdisjoint(self._outer_devices):
            self._routes_read_at = -inf
            self._wake.set()
        if self._path is not None and not changed.isdisjoint(
            (self._path.entry, self._path.link, self._path.device)
        ):
            self._wake.set()

    async def _follow(self) -> None:
        async with aclosing(follow(self._store, keys.MESH)) as followed:
            async for event in followed:
                match event:
                    case Full(_, items):
                        gone = {
                            keys.mesh_host(name): None
                            for name in (*self._identities.records, self._here.name)
                        }
                        self._take({**gone, **items})
                    case Changes(items=changed):
                        self._take(changed)

    def _take(self, records: Mapping[str, bytes | None]) -> None:
        for key, value in records.items():
            name = key.removeprefix(keys.MESH)
            member = self._refusals.decode(MeshHost, key, value)
            if name == self._here.name:
                if member != self._here:
                    self._is_unpublished.set()
            elif value is None:
                self._identities.records.pop(name, None)
            elif member is not None and member.name == name:
                self._identities.records[name] = member
        self._choose_members()

    async def _follow_pins(self) -> None:
        await self._has_conflict.wait()
        async with aclosing(follow(self._store, keys.ADMITTED)) as followed:
            async for event in followed:
                if isinstance(event, Full | Changes):
                    self._take_pins(event.items)

    def _take_pins(self, records: Mapping[str, bytes | None]) -> None:
        pins = self._identities.pins = self._identities.pins or {}
        for key, value in records.items():
            member = self._refusals.decode(Admission, key, value)
            pins[key.removeprefix(keys.ADMITTED)] = member.mesh_pin if member else ()
        self._choose_members()

    def _choose_members(self) -> None:
        self._identities.decide(self._here)
        self._conflicts.forget_all(keys.MESH)
        for name, reason in self._identities.refused.items():
            self._conflicts.refuse(keys.mesh_host(name), reason)
            self._has_conflict.set()
        self._driver.planes.screen.recheck()
        if (gossip := self._driver.planes.gossip) is not None:
            records = self._identities.records
            gossip.distrust(self.confined, {name: record.gossip_key for name, record in records.items()})
        self._routes_read_at = -inf
        self._wake.set()
        self.contacts.hosts_changed()

    async def _keep_in_contact(self) -> None:
        async for retry in Retry(last_s=CHECK_EVERY_S):
            await self._has_path.wait()
            try:
                await self.questions.open(self.address)
                with closing(self.questions):
                    await until_one_ends(
                        self.contacts.run(), self._rotation.run(self._store, self._here.name)
                    )
            except OSError as error:
                log.log(retry.level, "control socket for mesh peers failed, trying again", reason=str(error))

    async def _publish(self) -> None:
        """Write this host's record whenever the store has another one."""
        while await self._is_unpublished.wait():
            async for _ in Retry(last_s=AGAIN_S):
                self._is_unpublished.clear()
                try:
                    here = await self._write_record()
                    break
                except (StoreError, IntentError, Invalid, OSError) as error:
                    if not isinstance(error, StoreError):
                        self._name_problem = Message.quoting(error)
                        self._wake.set()
            self._name_problem = ""
            if here.address != self.address:
                log.warning(
                    "another host has this host's mesh address, restarting with a new one", now=here.address
                )
                self._here = here
                self._remember()
                with suppress(*UNUSABLE):
                    await to_its_end(partial(mesh_path.remove, self._settings.digest, self._settings.network))
                self._driver.restart()

    async def _write_record(self) -> MeshHost:
        """Write the record, with the key's successor if there is one. Raises OSError, and as `join_mesh`."""
        successor, network = self._settings.next_key_file, self._settings.network
        if not successor.exists():
            return await join_mesh(self._store, self._here, network)
        written = await join_mesh(self._store, with_successor(self._here, successor), network)
        here = with_successor(self._here, successor)
        remember(self._settings.file, Membership(here, tuple(self.members)))
        successor.replace(self._settings.key_file)
        log.info("this host's WireGuard key was rotated", public_key=here.public_key)
        self._change(here)
        return written

    def _change(self, here: MeshHost) -> None:
        self._here = here
        self._is_unpublished.set()
        self._wake.set()

    # -- for rotation.py

    @property
    def installed(self) -> InstalledMesh | None:
        """The device and the records whose keys it has; None until it has any."""
        if self._path is None or self._followed is None:
            return None
        here, members = self._followed
        by_address = {each.address: each for each in others([here, *members.values()], here.name).values()}
        port = self._settings.port
        return InstalledMesh(
            path=self._path, port=port, mtu_bytes=self.mtu_bytes, here=here, members=by_address
        )

    def announce_detour(self, key: str, detour_key: str) -> None:
        """Publish that the public `key` is to change, unless it has."""
        if self._here.public_key == key:
            log.info("this host's WireGuard key is about to be rotated")
            self._change(replace(self._here, detour_key=detour_key))

    def replace_key(self, key: str) -> None:
        """Make and publish the successor of the public `key`, unless it has one. Raises OSError."""
        if self._here.public_key == key:
            public_key(self._settings.next_key_file)
            self._is_unpublished.set()

    # -- for contacts.py

    @property
    def here(self) -> MeshHost:
        """This host's record."""
        return self._here

    @property
    def members(self) -> Collection[MeshHost]:
        """The records of all other hosts."""
        return self._identities.accepted.values()

    async def state(self) -> DeviceState | None:
        """Read the device; None while that is impossible."""
        if self._path is None:
            return None
        try:
            return await self._at_device(partial(wireguard.state, self._path.device))
        except UNUSABLE:
            return None

    async def meet_anew(self, key: str, peer: Peer) -> None:
        """Forget a peer's session, and begin another by the endpoint of `peer`."""
        if self._path is not None:
            with suppress(*UNUSABLE):
                work = partial(wireguard.set_peers, self._path.device, {key: peer}, anew=(key,))
                await self._at_device(work)

    async def send_to(self, key: str, at: str) -> None:
        """Move a peer's session to another endpoint."""
        async with self._arranging:
            if self._path is not None and key in self._on_device:
                log.info("a mesh peer replies on a better path, switching to it", endpoint=at)
                with suppress(*UNUSABLE):
                    await self._at_device(partial(wireguard.set_endpoints, self._path.device, {key: at}))

    def endpoints(self, key: str) -> tuple[str, ...]:
        """Return the direct endpoints of the peer with this public key."""
        return self._on_device[key].endpoints if key in self._on_device else ()

    def see_at(self, seen: str) -> None:
        """Take note of the endpoint at which another host sees this one."""
        seen_at = "" if seen in self._here.endpoints else seen
        if seen_at != self._here.seen_at:
            log.info(
                "this host is behind a NAT" if seen_at else "this host is not behind a NAT", seen_at=seen
            )
            self._change(replace(self._here, seen_at=seen_at))
            self._driver.appear_again()


def _diversion(path: MeshPath) -> str:
    """Return the problem of a host whose routing rules override the mesh's route; "" without one."""
    if mesh_path.has_route(path):
        return ""
    return Message(
        f"another route or rule of this host takes the packets to {path.network}, so they are dropped",
        f"ip rule add to {path.network} lookup main priority 100",
    )
