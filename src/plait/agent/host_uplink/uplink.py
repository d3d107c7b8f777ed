"""Keep this host's end of the host uplink as the view demands, whatever other programs change.

    the view, notices of the kernel --> link --> the switch's port --> the host's SNAT address is claimed
                                    --> held ports --> nftables, forwarding, other firewalls

Rule 1: nothing is removed before the view is complete, or when the agent stops.
Rule 2: a host of a cluster without the host uplink is not touched.
Rule 3: a firewall that can't be opened delays a container, but does not stop it: at boot, Docker tries once.
Rule 4: only a change of published ports, of bridges or of a firewall starts a process.
Rule 5: only the status needs the verdicts on the firewall, so they follow changes, in a task of their own.
"""

import asyncio
import socket
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from functools import partial
from time import monotonic

import structlog
from msgspec.structs import replace

from plait.agent.engine import Engine
from plait.agent.host_uplink.desired import DesiredUplink, desired
from plait.agent.host_uplink.firewall import HostFirewall
from plait.agent.host_uplink.kernel import KernelUplink, remove_from_kernel
from plait.agent.host_uplink.missed_rules import container_subnets
from plait.agent.host_uplink.ports import HeldPorts
from plait.agent.options.config import Config
from plait.agent.part import DevicePart, Turn
from plait.intent.errors import NotUp, Taken
from plait.model.entities import LiveHost
from plait.model.external import Publication
from plait.model.host_uplink import ABILITY, PHYSICAL, ROUTED_PORTS, ROUTES, Listener, version_of
from plait.model.mesh import Encryption
from plait.model.messages import Message
from plait.model.view.records import Change, Key, KeyKind, RoutedSubnet, Uplinks
from plait.model.view.routed_subnets import candidates, choose
from plait.net import nftables
from plait.net.host_services import digest_of
from plait.net.host_uplink import forwarding, link
from plait.net.host_uplink.ruleset import TABLE
from plait.net.links import LinkUnusable
from plait.net.namespaces import NamespaceUnusable
from plait.net.threads import to_its_end
from plait.net.vswitch.connection import Vswitch
from plait.tasks import notices, until_one_ends, until_tick_s, wait_at_most

log = structlog.get_logger("plait.uplink")

CHECK_S = 2.0
"""The polling interval for iptables-legacy, forwarding, the process that holds ports, and refused ports."""
QUIET_S = 0.2
"""The shortest time between two passes that notices cause: a busy engine changes links all the time."""
VERDICT_AFTER_S = 0.5
"""The changes of one container's start share a verdict on the firewall."""
IN_FORCE_WITHIN_S = 15.0

_MESH_REMEDY = "move the mesh to another port with option mesh_port, or choose another port"
_RELEVANT_KINDS: frozenset[KeyKind] = frozenset(
    {
        "network",
        "exit",
        "publications",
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
_ALL = frozenset({"link", "table", "firewalls"})
"""The parts that another program may change."""
_OF_BRIDGED = ("PREROUTING", "POSTROUTING", "DOCKER")
"""The chains that Docker changes for each container on a bridge."""
UNUSABLE = (LinkUnusable, NamespaceUnusable, OSError)
"""The exceptions that are raised if the host refuses a part."""


def owner_of(config: Config) -> str:
    """Return the text that marks the link as this agent's."""
    return f"host uplink {digest_of(ovsdb=config.ovsdb, bridge=config.bridge, host=config.host)}"


def held_ports(config: Config) -> HeldPorts:
    """Return the published ports of the agent with these options."""
    mesh = {} if config.encryption is Encryption.OFF else {config.mesh_port: _MESH_REMEDY}
    return HeldPorts(config.socket.with_name(f"{config.socket.stem}.ports.sock"), config.state_dir, mesh)


def leave(config: Config) -> None:
    """Remove all that a stopped agent has left of the host uplink. Blocks; raises `UNUSABLE`."""
    held_ports(config).hold((), monotonic())
    remove_from_kernel(owner_of(config))


class HostUplink(DevicePart):
    """The host uplink's reconciler. `on_addresses` is called when the result of `describe` changes."""

    turn = Turn.DATAPATH

    def __init__(
        self,
        engine: Engine,
        config: Config,
        *,
        on_addresses: Callable[[], None],
    ) -> None:
        self._addresses: tuple[str, ...] = ()
        self._link_local: tuple[str, ...] = ()
        self._engine = engine
        self._owner = owner_of(config)
        self._on_addresses = on_addresses
        self._ports = held_ports(config)
        self._kernel = KernelUplink(
            self._owner,
            None if config.encryption is Encryption.OFF else str(config.mesh),
            has_resolver=config.docker and config.dns and config.host_services and not config.dns_upstreams,
        )
        self._is_userspace: bool | None = None
        self._vswitch: Vswitch | None = None
        self._is_linked: bool | None = None
        self._applied: DesiredUplink | None = None
        self._translated: DesiredUplink | None = None
        """The last state that Plait's own rules got. It becomes `_applied` once other firewalls are open."""
        self._state = self._fault = ""
        self._suspects = set(_ALL)
        self._settled: set[RoutedSubnet] = set()
        """The candidates that the kernel routes, or that stay translated."""
        self._unrouted: tuple[str, ...] = ()
        self._forwarding: dict[int, str] = {}
        self._firewall = HostFirewall()
        self._needs_verdict = asyncio.Event()
        self._foreign = nftables.ForeignChanges()
        self._wake = asyncio.Event()
        self._progress = asyncio.Event()
        self._desired_at = -1
        """`Engine.changes` when the desired state was last computed."""
        engine.on_dirty(self._on_dirty, endpoints=False)

    # -- calls from frontends

    async def refuse_taken(self, listeners: Iterable[Listener], *, engines: Collection[str] = ()) -> None:
        """Raise Taken if a program on the host uses one of these ports, or the host lacks its address.

        `engines`: the names of processes that may have bound them for the container.
        """
        if (refusal := await to_its_end(partial(self._ports.refusal, listeners, engines))) is not None:
            raise Taken(*refusal)

    async def in_force(self, publications: Collection[str]) -> None:
        """Return once clients reach these published ports (ids) here. Raises Taken, NotUp."""
        try:
            async with asyncio.timeout(IN_FORCE_WITHIN_S):
                while not self._are_in_force(publications, self._applied):
                    await self._progress.wait()
        except TimeoutError:
            if not self._are_in_force(publications, self._translated):
                remedy = self._fault or "see 'plait status'"
                raise NotUp("the host uplink of this host is not ready", remedy) from None

    async def released(self, publications: Collection[str]) -> None:
        """Return once other programs can bind these unpublished ports (ids), or the uplink has a fault."""
        with suppress(TimeoutError):
            async with asyncio.timeout(IN_FORCE_WITHIN_S):
                while not self._fault and any(port.publication in publications for port in self._ports.held):
                    await self._progress.wait()

    async def routed(self, network: str, port: str) -> None:
        """Return once the host sees a network's port as it will, so no packet evades its firewall.

        Raises NotUp if that takes too long. A fault of the uplink ends the wait, and is in the status.
        """

        def is_settled(subnet: RoutedSubnet) -> bool:
            key = Key("routed subnet", subnet.id)
            return subnet in self._settled and self._engine.is_in_force(key, for_port=port)

        try:
            async with asyncio.timeout(IN_FORCE_WITHIN_S):
                while self._vswitch is not None and not self._fault:
                    own = (subnet for subnet in candidates(self._engine.view) if subnet.network == network)
                    if all(map(is_settled, own)):
                        return
                    await self._progress.wait()
        except TimeoutError:
            raise NotUp("the host does not route this network yet", "see 'plait status'") from None

    def _are_in_force(self, publications: Collection[str], state: DesiredUplink | None) -> bool:
        for id in publications:
            if id in self._ports.refused:
                raise Taken(*self._ports.refused[id])
        applied = set() if state is None else {port.publication for port in state.ports}
        return self._has_port and all(
            id in applied and self._engine.is_in_force(Key("publication", id)) for id in publications
        )

    # -- calls from the agent

    def describe(self, here: LiveHost) -> LiveHost:
        abilities = *here.abilities, ABILITY, ROUTES, ROUTED_PORTS
        here = replace(here, link_local=self._link_local)
        return replace(here, abilities=abilities, addresses=self._addresses, unrouted=self._unrouted)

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
        kinds = _RELEVANT_KINDS if self._is_linked or self._fault else ("network",)
        if any(key.kind in kinds for key in dirty):
            self._wake.set()
            self._needs_verdict.set()

    # -- the work

    async def run(self) -> None:
        """Run for ever."""
        await self._engine.gate.opened()
        while True:
            await self._wake.wait()
            self._wake.clear()
            if self._is_userspace is not None and self._desired() is not None:
                of_links, of_rules = partial(self._read_notices, "link"), partial(self._read_notices, "rules")
                with notices({link.subscribe: of_links, nftables.subscribe: of_rules}):
                    await until_one_ends(self._reconcile(), self._judge_firewall())
            if self._is_userspace is not None and self._is_linked is not False:
                await self._remove()

    async def _reconcile(self) -> None:
        """Keep the desired state, for as long as the view has a host uplink."""
        self._suspects = set(_ALL)
        latest = self._desired()
        while (wanted := latest) is not None:
            suspects, self._suspects = self._suspects, set()
            try:
                if "link" in suspects or self._settled != set(wanted.candidates):
                    await self._choose_routed_subnets(wanted.candidates)
                    if (latest := self._desired()) is None or latest.candidates != wanted.candidates:
                        self._suspects |= suspects | {"link"}
                        continue
                    wanted = latest
                await self._apply(wanted, suspects)
                self._applied, self._fault = wanted, ""
            except UNUSABLE as error:
                self._applied, self._fault = None, " ".join(str(error).split())
                self._suspects |= _ALL
            self._report(wanted)
            self.confirmed()
            latest = await self._wait_for_change(wanted, after_notices=bool(suspects))

    async def _choose_routed_subnets(self, wanted: Collection[RoutedSubnet]) -> None:
        """Put the subnets that this host can route into the view."""
        view = self._engine.view
        self._settled.intersection_update(wanted)
        reached = await to_its_end(link.reached_otherwise) if wanted else []
        reached += (address for host in view.all(LiveHost) for address in (*host.vteps, *host.addresses))
        before = set(view.all(RoutedSubnet))
        possible = (subnet for subnet in wanted if version_of(subnet.prefix) in link.versions())
        after = set(choose(possible, reached, before))
        changes = {subnet.id: None for subnet in before - after} | {
            subnet.id: subnet for subnet in after - before
        }
        self._engine.change(Change(RoutedSubnet, id, subnet) for id, subnet in changes.items())
        unrouted = tuple(sorted({subnet.id for subnet in wanted} - {subnet.id for subnet in after}))
        if unrouted != self._unrouted:
            self._unrouted = unrouted
            self._on_addresses()

    async def _apply(self, wanted: DesiredUplink, suspects: set[str]) -> None:
        before = self._applied
        if before is None or "link" in suspects or _link_settings(before) != _link_settings(wanted):
            await to_its_end(partial(self._kernel.ensure_link, wanted, is_userspace=bool(self._is_userspace)))
            self._is_linked = True
            self._update_switch_port()
        held = self._ports.held
        if (
            before is None
            or before.ports != wanted.ports
            or self._ports.refused
            or not self._ports.is_alive()
        ):
            await to_its_end(partial(self._ports.hold, wanted.ports, monotonic()))
            self.confirmed()
        # Docker's switching forwarding on for IPv6 causes no notice.
        settings = forwarding.settings()
        is_changed = bool(suspects) or (before, held, self._forwarding) != (
            wanted,
            self._ports.held,
            settings,
        )
        if is_changed:
            rules = partial(
                self._kernel.ensure_rules, wanted, self._ports.held, is_suspect="table" in suspects
            )
            await to_its_end(rules)
            self._translated, self._forwarding = wanted, settings
        self._settled = set(wanted.candidates)
        if is_reread := "firewalls" in suspects or self._firewall.has_legacy_changed():
            await to_its_end(self._firewall.open)
            if self._firewall.bridges != self._kernel.named_bridges:
                self._kernel.named_bridges = self._firewall.bridges
                self._suspects.add("table")
        if is_changed or is_reread:
            self._needs_verdict.set()

    async def _judge_firewall(self) -> None:
        """Report what the operator's rules block or miss, after each change."""
        while True:
            await self._needs_verdict.wait()
            await asyncio.sleep(VERDICT_AFTER_S)
            self._needs_verdict.clear()
            view = self._engine.view
            undecided = {subnet.prefix for subnet in set(candidates(view)) - self._settled}
            subnets = [subnet for subnet in container_subnets(view) if subnet.prefix not in undecided]
            with suppress(*UNUSABLE):  # The link is gone. `_reconcile` restores it, and asks again.
                await to_its_end(partial(self._firewall.judge, self._ports.held, subnets))
            self._engine.faults.set("firewall", *self._firewall.faults)

    async def _wait_for_change(self, applied: DesiredUplink, *, after_notices: bool) -> DesiredUplink | None:
        """Return the desired state when it has changed, when a notice has come, or within `CHECK_S`."""
        began, check_s = monotonic(), until_tick_s(CHECK_S)
        pause_s = CHECK_S if self._fault else QUIET_S if after_notices else 0

        def left_s() -> float:
            return began + (pause_s if self._suspects else check_s) - monotonic()

        while True:
            await wait_at_most(self._wake, left_s())
            if not self._wake.is_set() and self._engine.changes == self._desired_at:
                return applied
            self._wake.clear()
            if (wanted := self._desired()) != applied or left_s() <= 0:
                return wanted
            self._report(applied)

    async def _remove(self) -> None:
        self._is_linked, self._applied = False, None
        self._update_switch_port()
        await self._choose_routed_subnets(())
        try:
            await to_its_end(partial(self._ports.hold, (), monotonic()))
            await to_its_end(partial(remove_from_kernel, self._owner))
            self._fault = ""
        except UNUSABLE as error:
            self._is_linked = None
            self._fault = f"can't be removed: {' '.join(str(error).split())}: restart the agent"
        if self._state or self._fault:
            self._report(None)

    def _desired(self) -> DesiredUplink | None:
        self._desired_at = self._engine.changes
        return desired(self._engine.view, link.versions())

    def _update_switch_port(self) -> None:
        if self._vswitch is not None and self._is_linked is not None:
            self._vswitch.lead_to_host(link.TO_SWITCH if self._is_linked else None)

    @property
    def _has_port(self) -> bool:
        return PHYSICAL in dict((self._engine.view.get(Uplinks, "") or Uplinks()).ofports)

    def _report(self, wanted: DesiredUplink | None) -> None:
        problems = [self._fault] if self._fault else []
        if wanted is not None and not problems:
            if not self._has_port:
                problems.append(f"the switch has no port {link.TO_SWITCH} yet")
            elif not wanted.exits:
                problems.append("this host has no address on its private link yet")
        view = self._engine.view
        problems += (Message(*why) for id, why in self._ports.refused.items() if view.get(Publication, id))
        state = Message.joined(dict.fromkeys(problems)) or "ok"
        if state != self._state:
            self._state = state
            self._engine.faults.set_state("host uplink", state)
            if self._fault or self._ports.refused:
                log.warning("host uplink can't be configured, trying again", reason=state)
        if wanted is None:
            self._engine.faults.set("firewall")
        addresses = ((), ()) if wanted is None else (self._kernel.addresses, self._kernel.link_local)
        if addresses != (self._addresses, self._link_local):
            self._addresses, self._link_local = addresses
            self._on_addresses()

    def _read_notices(self, part: str, changes: socket.socket) -> None:
        """Note another program's change of links or rules."""
        try:
            notice = changes.recv(1 << 16)
            while part == "link" and not link.matters(notice):
                notice = changes.recv(1 << 16)
        except BlockingIOError:
            return
        except OSError:  # ENOBUFS: notices were lost.
            notice = b""
        if part == "link" or not notice:
            self._suspects |= {part} if part == "link" else _ALL
        else:
            tables = (table for table, chain in self._foreign.chains(notice) if chain not in _OF_BRIDGED)
            self._suspects.update("table" if f"inet {table}" == TABLE else "firewalls" for table in tables)
        if self._suspects:
            self._wake.set()


def _link_settings(state: DesiredUplink) -> object:
    return state.exits, state.mtu_bytes, state.routed
