"""Keep this host's end of the host uplink as the view demands, whatever other programs change.

    the view, notices of the kernel --> link --> the switch's port --> the host's SNAT address is claimed
                                    --> held ports --> nftables, forwarding, other firewalls

Rule 1: nothing is removed before the view is complete, or when the agent stops.
Rule 2: a host of a cluster without the host uplink is not touched.
Rule 3: a firewall that can't be opened delays a container, but does not stop it: at boot, Docker tries once.
"""

import asyncio
import re
import shutil
import socket
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from time import monotonic

import structlog
from msgspec.structs import replace

from plait.agent.engine import Engine
from plait.agent.host_uplink.desired import DesiredUplink, HostPort, desired
from plait.agent.host_uplink.ports import HeldPorts
from plait.agent.options.config import Config
from plait.agent.part import Part, Turn
from plait.intent.errors import NotUp, Taken
from plait.model.entities import LiveHost
from plait.model.external import Publication
from plait.model.host_uplink import ABILITY, PHYSICAL, Listener
from plait.model.mesh import Encryption
from plait.model.policy import Protocol
from plait.model.view.records import Key, KeyKind, Uplinks
from plait.net import conntrack, links, nftables
from plait.net.host_services import digest_of
from plait.net.host_uplink import docker_dns, firewalls, forwarding, link
from plait.net.host_uplink.ruleset import HOST_NETWORKS, TABLE, Ruleset
from plait.net.links import LinkUnusable
from plait.net.namespaces import NamespaceUnusable
from plait.net.threads import to_its_end
from plait.net.vswitch.connection import Vswitch
from plait.tasks import notices, wait_at_most

log = structlog.get_logger("plait.uplink")

CHECK_S = 2.0
"""The polling interval for iptables-legacy, the process that holds ports, and refused ports."""
QUIET_S = 0.2
"""The shortest time between two passes that notices cause: a busy engine changes links all the time."""
IN_FORCE_WITHIN_S = 15.0

_MESH_REMEDY = "move the mesh to another port with option mesh_port, or choose another port"
_RELEVANT_KINDS: frozenset[KeyKind] = frozenset(
    {"network", "exit", "publications", "service", "gateways to", "interfaces", "room", "host", "uplinks"}
)
UNUSABLE = (LinkUnusable, NamespaceUnusable, OSError)
"""The exceptions that are raised if the host refuses a part."""

_ENGINES_BRIDGE = re.compile(r"docker0|docker_gwbridge|br-[0-9a-f]{12}|(cni-)?podman[0-9]+")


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


class HostUplink(Part):
    """The host uplink's reconciler. `on_addresses` is called when the host's addresses have changed."""

    turn = Turn.DATAPATH

    def __init__(
        self,
        engine: Engine,
        config: Config,
        *,
        on_addresses: Callable[[], None],
    ) -> None:
        self._addresses: tuple[str, ...] = ()
        self._engine = engine
        self._owner = owner_of(config)
        self._on_addresses = on_addresses
        self._ports = held_ports(config)
        self._kernel = KernelUplink(
            self._owner, None if config.encryption is Encryption.OFF else str(config.mesh)
        )
        self._is_userspace: bool | None = None
        self._vswitch: Vswitch | None = None
        self._is_linked: bool | None = None
        self._applied: DesiredUplink | None = None
        self._translated: DesiredUplink | None = None
        """The last state that Plait's own rules got. It becomes `_applied` once other firewalls are open."""
        self._state = self._fault = ""
        self._suspects = {"link", "rules"}
        self._wake = asyncio.Event()
        self._progress = asyncio.Event()
        engine.on_dirty(self._on_dirty, endpoints=False)

    # -- calls from frontends

    async def refuse_taken(self, listeners: Iterable[Listener], *, engine: str | None = None) -> None:
        """Raise Taken if a program on the host uses one of these ports, or the host lacks its address.

        `engine`: the name of a process that may have bound them for the container.
        """
        if (refusal := await to_its_end(partial(self._ports.refusal, listeners, engine))) is not None:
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

    def _are_in_force(self, publications: Collection[str], state: DesiredUplink | None) -> bool:
        for id in publications:
            if id in self._ports.refused:
                raise Taken(*self._ports.refused[id])
        applied = set() if state is None else {each.publication for each in state.ports}
        return self._has_port and all(
            id in applied and self._engine.is_in_force(Key("publication", id)) for id in publications
        )

    # -- calls from the agent

    def describe(self, here: LiveHost) -> LiveHost:
        return replace(here, abilities=(*here.abilities, ABILITY), addresses=self._addresses)

    def confirmed(self) -> None:
        """Wake the frontends that wait for flows."""
        self._progress.set()
        self._progress = asyncio.Event()

    async def carry_out(self, vswitch: Vswitch, *, is_userspace: bool) -> None:
        """Keep the switch's port, as long as its database is connected."""
        self._vswitch, self._is_userspace = vswitch, is_userspace
        self._plug()
        self._wake.set()
        try:
            await asyncio.Event().wait()
        finally:
            self._vswitch = None

    def _on_dirty(self, dirty: set[Key]) -> None:
        kinds = _RELEVANT_KINDS if self._is_linked or self._fault else ("network",)
        if any(key.kind in kinds for key in dirty):
            self._wake.set()

    # -- the work

    async def run(self) -> None:
        """Run for ever."""
        await self._engine.gate.opened()
        while True:
            await self._wake.wait()
            self._wake.clear()
            if self._is_userspace is not None and self._desired() is not None:
                of_links, of_rules = partial(self._notice, "link"), partial(self._notice, "rules")
                with notices({link.subscribe: of_links, nftables.subscribe: of_rules}):
                    await self._keep()
            if self._is_userspace is not None and self._is_linked is not False:
                await self._remove()

    async def _keep(self) -> None:
        """Keep the desired state, for as long as the view has a host uplink."""
        self._suspects = {"link", "rules"}
        while (wanted := self._desired()) is not None:
            suspects, self._suspects = self._suspects, set()
            try:
                await self._apply(wanted, suspects)
                self._applied, self._fault = wanted, ""
            except UNUSABLE as error:
                self._applied, self._fault = None, " ".join(str(error).split())
                self._suspects |= {"link", "rules"}
            self._report(wanted)
            self.confirmed()
            await self._rest(wanted, after_notices=bool(suspects))

    async def _apply(self, wanted: DesiredUplink, suspects: set[str]) -> None:
        before = self._applied
        if before is None or "link" in suspects or _of_link(before) != _of_link(wanted):
            await to_its_end(partial(self._kernel.ensure_link, wanted, is_userspace=bool(self._is_userspace)))
            self._is_linked = True
            self._plug()
        held = self._ports.held
        if (
            before is None
            or before.ports != wanted.ports
            or self._ports.refused
            or not self._ports.is_alive()
        ):
            await to_its_end(partial(self._ports.hold, wanted.ports, monotonic()))
        if suspects or before != wanted or held != self._ports.held:
            rules = partial(
                self._kernel.ensure_rules, wanted, self._ports.held, is_suspect="rules" in suspects
            )
            await to_its_end(rules)
            self._translated = wanted
            if "rules" in suspects:
                await to_its_end(firewalls.open_all)
        else:
            await to_its_end(firewalls.open_legacy)

    async def _rest(self, applied: DesiredUplink, *, after_notices: bool) -> None:
        """Return when the view demands another state, when a notice has come, or after `CHECK_S`."""
        began = monotonic()
        pause_s = CHECK_S if self._fault else QUIET_S if after_notices else 0
        while self._desired() == applied:
            left_s = began + (pause_s if self._suspects else CHECK_S) - monotonic()
            if left_s <= 0:
                return
            self._wake.clear()
            await wait_at_most(self._wake, left_s)
            self._report(applied)

    async def _remove(self) -> None:
        self._is_linked, self._applied = False, None
        self._plug()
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
        return desired(self._engine.view, link.versions())

    def _plug(self) -> None:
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
        problems += (": ".join(why) for id, why in self._ports.refused.items() if view.get(Publication, id))
        state = "; ".join(dict.fromkeys(problems)) or "ok"
        if state != self._state:
            self._state = state
            self._engine.components.set("host uplink", state)
            if self._fault or self._ports.refused:
                log.warning("host uplink is not as desired, trying again", reason=state)
        if (addresses := () if wanted is None else self._kernel.addresses) != self._addresses:
            self._addresses = addresses
            self._on_addresses()

    def _notice(self, part: str, changes: socket.socket) -> None:
        """Note another program's change of links or rules."""
        try:
            notice = changes.recv(1 << 16)
        except OSError:  # ENOBUFS: notices were lost.
            notice = b""
        if part == "link" or not notice or nftables.changes_rules(notice):
            self._suspects.add(part)
            self._wake.set()


def _of_link(state: DesiredUplink) -> object:
    return state.exits, state.mtu_bytes


class KernelUplink:
    """Gives the host's kernel the desired state of the host uplink. Calls block.

    `owner` names this agent, and `mesh` is the prefix of its mesh, if any. `addresses`: the host's own, at
    which clients reach published ports.

    For safety, the ruleset is installed before forwarding is switched on.
    """

    def __init__(self, owner: str, mesh: str | None) -> None:
        self.addresses: tuple[str, ...] = ()
        self._owner = owner
        self._mesh = mesh
        self._table = nftables.Table(TABLE)
        self._ruleset: Ruleset | None = None

    def ensure_link(self, desired: DesiredUplink, *, is_userspace: bool) -> None:
        """Create the link, with its addresses and routes. Raises `UNUSABLE`."""
        link.ensure(self._owner, desired.exits, mtu_bytes=desired.mtu_bytes, is_userspace=is_userspace)
        self.addresses = link.public_addresses()

    def ensure_rules(self, desired: DesiredUplink, held: Sequence[HostPort], *, is_suspect: bool) -> None:
        """Translate and forward. `is_suspect`: another program may have changed rules. Raises `UNUSABLE`."""
        if shutil.which("nft") is None:
            raise NamespaceUnusable("nft is missing: apt-get install nftables")
        ruleset = Ruleset(
            exits=desired.exits,
            published={each.listener: each.relayed.target_number for each in held if each.is_translated},
            tunnel_ports=desired.tunnel_ports,
            mesh=self._mesh,
            closed_devices=(HOST_NETWORKS, *_engines_bridges()),
            guarded=forwarding.guard(desired.forwarded),
            docker_dns=docker_dns.next_server(),
        )
        before, self._ruleset = self._ruleset, None
        is_intact = before is not None and (not is_suspect or self._table.is_intact())
        self._table.write(ruleset.text(), is_intact=is_intact)
        forwarding.switch_on(desired.forwarded)
        if not is_intact or before is None or _udp(before) != _udp(ruleset):
            conntrack.delete_of_host(partial(ruleset.is_stale, own=link.own_addresses()))
        self._ruleset = ruleset


def remove_from_kernel(owner: str) -> None:
    """Remove the link and all rules, if they are this owner's. Raises `UNUSABLE`."""
    if not link.belongs_to(owner):
        return
    forwarding.switch_off(forwarding.guarded())
    if shutil.which("nft") is not None:
        firewalls.close_all()
        nftables.remove(TABLE)
    links.remove(link.TO_SWITCH)


def _engines_bridges() -> list[str]:
    """Return the bridges of container engines. Their networks are isolated from all others."""
    bridges = (name for name, each in links.states().items() if each.kind == "bridge")
    return sorted(filter(_ENGINES_BRIDGE.fullmatch, bridges))


def _udp(ruleset: Ruleset) -> object:
    return ruleset.exits, {at: to for at, to in ruleset.published.items() if at.protocol is Protocol.UDP}
