"""The rotation of this host's key, when it is 90 days old or on request, and this host's help with others'.

    due --> the record gets a `detour_key` --> all pairs hold on the detour --> the successor is on disk
        --> the store has it --> the main device has it --> all pairs return

Rule 1: wait for each living host that answers in the mesh, because its packets would be lost. A request with
`force` waits for `FORCED_AFTER_S`.
Rule 2: packets flow in every state, so each step may take any time.

This host's ends of all handovers (`handover.py`), carried out on the detour (`kernel/mesh_detour.py`).

Rule 3: each round begins with the kernel's state, so the next agent goes on where a killed one was.
Rule 4: a peer that does not answer on the detour is removed, and its pair begins again: it may have booted.

The detour has throwaway keys: the host publishes its public one, and every other host then opens its own
detour. Simply replacing the main key would overflow the kernel's queue of 128 packets for each peer. An
address for each key would move all tunnels.
"""

import asyncio
import secrets
import socket
from collections.abc import Callable, Mapping, Set
from dataclasses import dataclass
from functools import partial
from time import monotonic, time
from typing import TYPE_CHECKING

from plait.agent.engine import Engine
from plait.features.encryption import handover
from plait.features.encryption.handover import HandoverReply, HandoverState, PairEnd, Phase
from plait.features.encryption.kernel import mesh_detour, mesh_path
from plait.features.encryption.kernel.mesh_path import UNUSABLE, MeshPath
from plait.features.encryption.peers import PeerLiveness
from plait.features.encryption.questions import DETOUR, Questions
from plait.intent.errors import some
from plait.model.entities import LiveHost
from plait.model.messages import Message
from plait.model.underlay.mesh import KEY_COMPONENT, KEY_LASTS_S, QUESTIONS_PORT, KeyRequest, MeshHost
from plait.net.devices import wireguard
from plait.net.devices.wireguard import DeviceState, Peer
from plait.reach.refusals import Refusals
from plait.runtime.tasks import until_one_ends, wait_at_most
from plait.runtime.threads import to_its_end
from plait.store import keys
from plait.store.api import Store
from plait.store.follow import follow_record

if TYPE_CHECKING:
    from plait.features.encryption.mesh import Mesh

FIRST_PAUSE_S, LAST_PAUSE_S = 0.25, 3.0
"""Between rounds; the pause grows while nothing changes. Packets on the former path arrive meanwhile."""
IDLE_S = 60.0
FORCED_AFTER_S = 20.0
"""Also the time after which `plait status` names the hosts that a rotation waits for."""


@dataclass(frozen=True, slots=True, kw_only=True)
class InstalledMesh:
    """The main device, and the records whose keys it has; `members` by address."""

    path: MeshPath
    port: int
    mtu_bytes: int
    here: MeshHost
    members: Mapping[str, MeshHost]


class Rotation:
    """Rotates this host's key, and takes part in the rotations of other hosts."""

    def __init__(self, mesh: "Mesh", engine: Engine, refusals: Refusals) -> None:
        self._mesh = mesh
        self._detours = mesh.detours
        self._engine = engine
        self._refusals = refusals
        self._request: KeyRequest | None = None
        self._began_at: dict[str, float] = {}
        self._wake = asyncio.Event()

    def hosts_changed(self) -> None:
        """Take a round soon, because a record has changed."""
        self._wake.set()

    async def run(self, store: Store, host: str) -> None:
        """Run for ever."""
        key = keys.rekey(host)

        def take(value: bytes | None) -> None:
            self._request = self._refusals.decode(KeyRequest, key, value)
            self._wake.set()

        await until_one_ends(follow_record(store, key, key, take), self._take_rounds())

    async def _take_rounds(self) -> None:
        pause_s = FIRST_PAUSE_S
        while True:
            await asyncio.sleep(FIRST_PAUSE_S)
            self._wake.clear()
            installed, before = self._mesh.installed, self._detours.stances
            if installed is None or not self._engine.gate.is_open:
                continue
            living = {each.name for each in self._engine.view.all(LiveHost)}
            try:
                problem = await self._take_round(installed, living)
            except UNUSABLE as error:
                problem = f"keys can't change: {error}"
            self._engine.faults.set_state(KEY_COMPONENT, problem or "ok")
            is_same = before == self._detours.stances
            pause_s = min(1.5 * pause_s, LAST_PAUSE_S) if is_same else FIRST_PAUSE_S
            is_announced = any(each.detour_key for each in (installed.here, *installed.members.values()))
            is_busy = problem or self._detours.stances or is_announced
            await wait_at_most(self._wake, pause_s - FIRST_PAUSE_S if is_busy else IDLE_S)

    async def _take_round(self, installed: InstalledMesh, living: Set[str]) -> str:
        """Return what keeps this host's key from changing; "" if nothing does."""
        here = installed.here
        request = self._request if self._request and self._request.public_key == here.public_key else None
        is_forced = request is not None and request.force
        # A key from the far future was made by a wrong clock.
        is_due = request is not None or abs(time() - here.key_made_at) >= KEY_LASTS_S
        is_changing = bool(here.detour_key) or is_due
        await self._detours.take_round(installed, living, is_wanted=is_changing)
        by_force = f"or accept lost packets there: plait host rotate-key {here.name} --force"
        if is_changing and (awaited := self._advance(installed, living, is_forced=is_forced)):
            way_out = f"start the agent, let UDP port {QUESTIONS_PORT} pass on the devices wg-*, {by_force}"
            return Message(f"the key waits for {some('host', awaited)}", way_out)
        return ""

    def _advance(self, installed: InstalledMesh, hosts: Set[str], *, is_forced: bool) -> list[str]:
        """Announce the change, or make it; return those of `hosts` that it has waited for too long."""
        key = installed.here.public_key
        self._began_at = {key: self._began_at.get(key, monotonic())}
        if installed.here.detour_key != self._detours.key:
            self._mesh.announce_detour(key, self._detours.key)
            return []
        held = {there.name for at, there in installed.members.items() if self._detours.held.get(at) == key}
        members = {there.name for there in installed.members.values()}
        awaited = sorted((members & hosts) - held - self._mesh.contacts.silent)
        is_late = monotonic() - self._began_at[key] >= FORCED_AFTER_S
        if awaited and not (is_forced and is_late):
            return awaited if is_late else []
        self._mesh.replace_key(key)
        return []


class Detours:
    """Hosts are known by their addresses in the mesh. `main_lock` is held while the main device changes.

    `key`: the detour's public key while it is open. `stances`: of the pairs in a handover; None until
    the first round. `held`: the hosts that let this one change its key, and which key.
    `is_closed`: no route leads to the detour. `on_change` reports a change, before the first route.
    """

    def __init__(self, questions: Questions, main_lock: asyncio.Lock, on_change: Callable[[], None]) -> None:
        self._main_lock = main_lock
        self._on_change = on_change
        self.is_closed = False
        self.key = ""
        self.stances: dict[str, HandoverState] | None = None
        self.held: dict[str, str] = {}
        self._questions = questions
        self._ends: dict[str, PairEnd] = {}
        self._replies: dict[str, HandoverReply] = {}
        self._liveness = PeerLiveness()
        questions.answers[DETOUR] = self._answer

    @property
    def diverted(self) -> Set[str]:
        """The hosts to which packets take the detour."""
        return {address for address, end in self._ends.items() if end.is_diverted}

    async def take_round(self, installed: InstalledMesh, living: Set[str], *, is_wanted: bool) -> None:
        """Take a step for each pair, and ask the other ends. Raises as `mesh_detour`.

        `living`: names of hosts. `is_wanted`: this host needs the device even without a pair.
        """
        here, members, path = installed.here, installed.members, installed.path
        alive = {address for address, there in members.items() if there.name in living}
        needed = {address for address in alive if handover.is_needed(here, members[address])}
        replies, self._replies = self._replies, {}
        is_left_open = self.stances is None and await to_its_end(partial(mesh_detour.is_open, path))
        self._note_closed(not (is_wanted or needed or self.key or is_left_open))
        if self.is_closed:
            self.stances = {}
            return
        ensure = partial(
            mesh_detour.ensure_open, path, mesh_port=installed.port, mtu_bytes=installed.mtu_bytes
        )
        device = await to_its_end(ensure)
        routed = await to_its_end(partial(mesh_detour.diverted, path))
        actual = self._answering(device, routed)
        ends = {
            address: handover.step(
                here, members[address], actual.get(address, PairEnd()), replies.get(address)
            )
            for address in needed | (actual.keys() & alive)
        }
        ends = {address: end for address, end in ends.items() if end.peer_key or address in needed}
        async with self._main_lock:
            await to_its_end(partial(_install, installed, ends, device=device, routed=routed))
        self.key, self._ends = device.public_key, ends
        self.stances = {
            address: handover.stance_of(here, members[address], end, detour_key=self.key)
            for address, end in ends.items()
        }
        if ends or is_wanted:
            await self._ask_all(installed, self.stances)
        else:
            await to_its_end(partial(mesh_detour.close, path))
            self.key = ""
            self._note_closed(True)

    def _note_closed(self, is_closed: bool) -> None:
        if is_closed != self.is_closed:
            self.is_closed = is_closed
            self._on_change()

    def _answering(self, device: DeviceState, routed: Set[str]) -> dict[str, PairEnd]:
        """Return the ends that the kernel has, without those of silent peers."""
        self._liveness.observe(device.peers, monotonic())
        silent = set(self._liveness.silent(monotonic()))
        peers = ((key, peer.address) for key, peer in device.peers.items() if key not in silent)
        return {address: PairEnd(key, address in routed) for key, address in peers}

    async def _ask_all(self, installed: InstalledMesh, stances: Mapping[str, HandoverState]) -> None:
        path, here = installed.path, installed.here
        with mesh_detour.sender(path, path.device) as main, mesh_detour.sender(path, path.detour) as detour:
            async with asyncio.TaskGroup() as tasks:
                for address, own in stances.items():
                    sockets = (detour, main) if own.phase.is_diverted else (main, detour)
                    tasks.create_task(
                        self._ask(address, own.phase, sockets=sockets, leads=here.address < address)
                    )
        # An answer that was lost takes nothing back: among many hosts no round may get all of them.
        unanswered = self.diverted - self._replies.keys()
        self.held = {address: key for address, key in self.held.items() if address in unanswered}
        for address, reply in self._replies.items():
            if handover.is_held(here, reply):
                self.held[address] = here.public_key

    async def _ask(
        self, address: str, phase: Phase, *, sockets: tuple[socket.socket, socket.socket], leads: bool
    ) -> None:
        """Ask by the device that packets take, then probe the other one if it is time."""
        taken, other = sockets
        stance, probed = await self._stance_at(address, taken), None
        if handover.may_probe(phase, stance, leads=leads):
            probed = await self._stance_at(address, other)
        if (latest := probed or stance) is not None:
            self._replies[address] = HandoverReply(
                stance=latest, asked_in=phase, has_passed=probed is not None
            )

    async def _stance_at(self, address: str, by: socket.socket) -> HandoverState | None:
        # The random word keeps a late answer from counting for another question.
        answer = await self._questions.ask(address, DETOUR, secrets.token_hex(4), by=by)
        return None if answer is None else handover.parse_stance(answer)

    async def _answer(self, sender: str, rest: str) -> str | None:
        return None if self.stances is None else str(self.stances.get(sender, HandoverState()))


def _install(
    installed: InstalledMesh, ends: Mapping[str, PairEnd], *, device: DeviceState, routed: Set[str]
) -> None:
    """Give the detour these ends.

    The device that carries a pair's packets has found a path through NATs or a relay. The other device gets
    its endpoint.
    """
    path = installed.path
    diverted = {address for address, end in ends.items() if end.is_diverted}
    mesh_detour.divert(path, added=diverted - routed, removed=routed - diverted)
    main = mesh_path.of_device(path, partial(wireguard.state, path.device)).peers
    peers: dict[str, Peer | None] = dict.fromkeys(device.peers.keys() - {e.peer_key for e in ends.values()})
    endpoints = {}
    for address, end in ends.items():
        key = installed.members[address].public_key
        on_main, on_detour = main.get(key), device.peers.get(end.peer_key)
        if not end.peer_key or on_main is None or (on_detour and on_detour.endpoint == on_main.endpoint):
            continue
        if on_detour is not None and on_detour.address != address:
            continue  # A host has named the key of another one, which keeps it.
        if end.is_diverted and on_detour is not None and on_detour.endpoint is not None:
            endpoints[key] = on_detour.endpoint
        else:
            peers[end.peer_key] = Peer(address, on_main.endpoint)
    mesh_path.of_device(path, partial(wireguard.set_peers, path.detour, peers))
    mesh_path.of_device(path, partial(wireguard.set_endpoints, path.device, endpoints))
