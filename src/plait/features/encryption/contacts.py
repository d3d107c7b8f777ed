"""Contact with each other host: where others see this one, by which path each answers, and what to try next.

    another site reports this host's endpoint     --> this host's record: others know of its NAT
    a host does not answer                        --> its next endpoint; if neither can dial, a relay
    a host answers, and has a better endpoint     --> a probe, and then that endpoint

A relay calls the other end of the pair, so they meet there.
"""

import asyncio
import socket
import sys
from collections.abc import Callable, Set
from contextlib import closing, suppress
from functools import partial
from math import inf
from pathlib import Path
from time import monotonic, time
from typing import TYPE_CHECKING

import structlog

from plait.features.encryption import paths
from plait.features.encryption.paths import address_of
from plait.features.encryption.peers import KEEPALIVE_S, PeerLiveness, others
from plait.features.encryption.probes import Probes
from plait.features.encryption.questions import MEET, RELAY, WHERE
from plait.model.checks import Invalid
from plait.model.entities import Contact
from plait.model.messages import socket_text
from plait.model.underlay.mesh import FIRST_RELAY_PORT, LAST_RELAY_PORT, MeshHost, endpoint
from plait.net.devices.wireguard import DeviceState, Peer
from plait.net.ip.source_address import source_towards
from plait.net.processes import programs, reexec
from plait.net.processes.process_id import ProcessId
from plait.net.processes.watchdog import Helper
from plait.net.transport import sockets
from plait.runtime.hangs import SAMPLE_EVERY_S
from plait.runtime.retry import Retry
from plait.runtime.tasks import until_one_ends

if TYPE_CHECKING:
    from plait.features.encryption.mesh import Mesh

log = structlog.get_logger("plait.mesh")

LOOK_EVERY_S = 5.0
HIDDEN_AGAIN_S, OPEN_AGAIN_S = 25.0, 600.0
"""Between questions of a host behind a NAT, which may give it another endpoint, and of others."""
FIRST_PAUSE_S, LAST_PAUSE_S = 0.5, 60.0
"""Between unanswered questions."""
PROBE_AGAIN_S = 60.0
PROBES_AT_ONCE = 4
_WIREGUARD_BYTES = 32
MOST_REPORTED = 256
"""Contacts in this host's record: those that are worse than others come first."""


class Contacts:
    """Chooses the endpoint or relay of each peer. `on_change` gets the present contacts."""

    def __init__(
        self, mesh: "Mesh", relays: "Relays", probes: Probes, on_change: Callable[[tuple[Contact, ...]], None]
    ) -> None:
        self._mesh = mesh
        self._relays = relays
        self._probes = probes
        self._probed_at: dict[str, float] = {}
        self._on_change = on_change
        mesh.questions.answers |= {
            WHERE: self._answer_where,
            RELAY: self._answer_relay,
            MEET: self._answer_meet,
        }
        self.silent: Set[str] = set()
        """The names of the hosts that don't answer."""
        self._starting_relay = asyncio.Lock()
        self._liveness = PeerLiveness()
        self._tried: dict[str, int] = {}
        self._hosts_changed = asyncio.Event()

    def hosts_changed(self) -> None:
        """There may be other hosts to ask."""
        self._hosts_changed.set()

    async def run(self) -> None:
        """Run for ever."""
        with closing(self._probes):
            await asyncio.to_thread(self._relays.renew)
            await until_one_ends(self._look_from_outside(), self._watch())

    # -- the NAT before this host, if there is one

    async def _look_from_outside(self) -> None:
        """Ask the same host again and again, because a NAT may show another port to each.

        If it is silent, or sees this host by a private path, the next one is asked.
        """
        skipped, retry = 0, Retry(first_s=FIRST_PAUSE_S, last_s=LAST_PAUSE_S)
        while True:
            self._hosts_changed.clear()
            here, confined = self._mesh.here, self._mesh.confined
            asked = paths.guides(here, (host for host in self._mesh.members if host.name not in confined))
            if not asked:
                await self._hosts_changed.wait()
                continue
            guide = asked[skipped % len(asked)]
            seen = await self._mesh.questions.ask(guide.address, WHERE) or ""
            if (
                _is_endpoint(seen)
                and paths.tells_of_nat(here, guide, seen)
                and not self._relay_at(seen, here)
            ):
                retry.succeeded()
                self._mesh.see_at(seen)
                await asyncio.sleep(HIDDEN_AGAIN_S if self._mesh.here.is_hidden else OPEN_AGAIN_S)
            else:
                skipped += 1
                await retry.pause()

    async def _answer_where(self, sender: str, rest: str) -> str | None:
        return await self._endpoint_of(sender)

    async def _endpoint_of(self, address: str) -> str | None:
        """Return the device's endpoint of the host with this address in the mesh."""
        found = await self._mesh.state()
        peers = () if found is None else found.peers.values()
        return next((each.endpoint for each in peers if each.address == address), None)

    async def _answer_relay(self, sender: str, rest: str) -> str | None:
        if not self._mesh.here.is_hidden:
            ends = [each for each in self._mesh.members if each.address in (sender, rest)]
            keys = {each.address: each.public_key for each in ends if await self._is_direct(each)}
            if len(keys) == 2:
                async with self._starting_relay:
                    port = await asyncio.to_thread(self._relays.port, keys[sender], keys[rest])
                if port is not None:
                    self._mesh.questions.tell(rest, MEET, sender, str(port))
                    return str(port)
        return None

    async def _is_direct(self, there: MeshHost) -> bool:
        """Whether this host needs no relay to another one, and so can be its relay."""
        return not ((at := await self._endpoint_of(there.address)) and self._relay_at(at, there))

    async def _answer_meet(self, sender: str, rest: str) -> str | None:
        (address, _, port), members = rest.partition(" "), self._mesh.members
        there = next((each for each in members if each.address == address), None)
        if there is None or sender in self._mesh.confined.values():
            return None
        if (at := await self._relay_endpoint(sender, port)) not in (None, await self._endpoint_of(address)):
            await self._move(there, at, is_relayed=True)
        return None

    # -- the path to each other host

    async def _watch(self) -> None:
        reported: tuple[Contact, ...] = ()
        while True:
            await asyncio.sleep(LOOK_EVERY_S)
            found = await self._mesh.state()
            if found is None:
                continue
            now, diverted = time(), self._mesh.detours.diverted
            self._liveness.observe(
                {key: each for key, each in found.peers.items() if each.address not in diverted}, now
            )
            members = others([self._mesh.here, *self._mesh.members], self._mesh.here.name)
            for key, peer in found.peers.items():
                at = peer.endpoint
                if at and at not in self._mesh.endpoints(key) and source_towards(address_of(at)) is None:
                    self._liveness.give_up(key, now)
            silent = [key for key in self._liveness.silent(now) if key in members]
            await asyncio.gather(*(self._try_next(members[key], found.peers[key].endpoint) for key in silent))
            paused = {each.name for each in members.values() if each.address in diverted}
            known = self._contacts(found, members, now)
            self.silent = {each.host for each in known if not each.answers}
            known += [each for each in reported if each.host in paused]
            known.sort(key=lambda each: (each.answers, not each.relay, each.host))
            contacts = tuple(known[:MOST_REPORTED])
            if contacts != reported:
                reported = contacts
                self._on_change(contacts)
            await self._improve(found, now)

    async def _try_next(self, there: MeshHost, present: str | None) -> None:
        direct = self._mesh.endpoints(there.public_key)
        relays = paths.relays(self._mesh.here, there, self._mesh.members, self._mesh.worth_trying)
        if not relays and (not direct or direct == (present,) or (there.is_hidden and len(direct) == 1)):
            return
        former = direct.index(present) if present in direct else -1
        if present not in direct or present == direct[-1]:
            former = max(former, self._tried.get(there.name, -1))  # A relay may have given no answer.
        number = self._tried[there.name] = (former + 1) % (len(direct) + len(relays))
        if number < len(direct):
            await self._move(there, direct[number], is_relayed=False)
            return
        relay = relays[number - len(direct)].address
        port = await self._mesh.questions.ask(relay, RELAY, there.address)
        at = await self._relay_endpoint(relay, port or "")
        await self._move(there, at, is_relayed=at is not None)

    async def _move(self, there: MeshHost, at: str | None, *, is_relayed: bool) -> None:
        self._liveness.change(there.public_key, time(), is_relayed=is_relayed)
        if at is not None:
            log.info("a mesh peer does not reply, trying another endpoint", host=there.name, endpoint=at)
            # The packet that keeps a NAT open also keeps a relay running.
            keepalive_s = KEEPALIVE_S if self._mesh.here.is_hidden or is_relayed else 0
            await self._mesh.meet_anew(there.public_key, Peer(there.address, at, keepalive_s))
            self._mesh.questions.tell(there.address, WHERE)  # Its answer shows that the path works.

    async def _relay_endpoint(self, relay: str, port: str) -> str | None:
        """Return a port of the relay with this address in the mesh, by the path that works to that host."""
        at = await self._endpoint_of(relay) if port.isdecimal() else None
        found = socket_text(address_of(at), int(port)) if at else ""
        return found if _is_endpoint(found) else None

    async def _improve(self, found: DeviceState, now: float) -> None:
        """Probe the better endpoints of some peers that answer; those that have waited longest."""

        async def probe(key: str) -> None:
            size_bytes = self._mesh.mtu_bytes + _WIREGUARD_BYTES
            if working := await self._probes.working(found.peers[key].address, better[key], size_bytes):
                # A packet that is under way may move the peer back, and then the next look repeats this.
                await self._mesh.send_to(key, working[0])
            else:
                self._probed_at[key] = monotonic()

        better = {
            key: candidates
            for key, peer in found.peers.items()
            if peer.endpoint
            and self._liveness.spoken_since(key)
            and not self._liveness.silent_since(key, now)
            if (candidates := paths.better(peer.endpoint, self._mesh.endpoints(key)))
        }
        self._probed_at = {key: self._probed_at.get(key, -inf) for key in better}
        due = sorted((at, key) for key, at in self._probed_at.items() if monotonic() - at > PROBE_AGAIN_S)
        await asyncio.gather(*(probe(key) for _, key in due[:PROBES_AT_ONCE]))

    def _relay_at(self, at: str, of: MeshHost) -> str:
        """Return the name of the host that relays if the host `of` is seen at this endpoint; else ""."""
        if not paths.may_be_relay(at) or at in of.endpoints:
            return ""
        able = (each for each in self._mesh.members if each.name != of.name and not each.is_hidden)
        return next((each.name for each in able if address_of(at) in map(address_of, each.endpoints)), "")

    def _contacts(self, found: DeviceState, members: dict[str, MeshHost], now: float) -> list[Contact]:
        contacts = []
        for key, member in members.items():
            since, silent_since = self._liveness.spoken_since(key), self._liveness.silent_since(key, now)
            at = found.peers[key].endpoint if key in found.peers else None
            if at is None or (since is None and silent_since is None):
                continue
            contacts.append(
                Contact(
                    host=member.name,
                    since=int(silent_since or since or 0),
                    answers=silent_since is None,
                    relay=self._relay_at(at, member),
                    address=address_of(at) if silent_since is None else "",
                )
            )
        return contacts


def _is_endpoint(text: str) -> bool:
    try:
        endpoint(text)
    except Invalid:
        return False
    return True


class Relays:
    """The relays on this host, each a process for a pair of public keys: see `kernel/mesh_relay.py`.

    They outlive the agent, and each has a file in the state directory by which the next one finds it:
    `relay-PORT`, with the process's id and start, and the two public keys.
    """

    def __init__(self, state_dir: Path) -> None:
        self._folder = state_dir

    def renew(self) -> None:
        """Have the relays of a previous agent load the code that was updated. Blocks."""
        for file in self._folder.glob("relay-*"):
            reexec.renew(file)

    def helpers(self) -> list[Helper]:
        """Return the relays for a watchdog. A peer that loses its relay asks for another."""
        return [
            Helper(
                f"the mesh's relay at port {port}",
                partial(_has_read, int(port)),
                partial(ProcessId.read, file),
            )
            for file in self._folder.glob("relay-*")
            if (port := file.name.removeprefix("relay-")).isdecimal()
        ]

    def port(self, *public_keys: str) -> int | None:
        """Return the UDP port of the relay between two hosts, which is started if need be.

        None: all ports are taken. Raises OSError.
        """
        pair = sorted(public_keys)
        for file in self._folder.glob("relay-*"):
            with suppress(OSError, ValueError):
                if (process := ProcessId.read(file)) is None or not process.alive:
                    file.unlink()
                elif file.read_text().split()[2:] == pair:
                    return int(file.name.removeprefix("relay-"))
        entrance = _entrance()
        if entrance is None:
            log.warning("no port is free for another relay", first=FIRST_RELAY_PORT, last=LAST_RELAY_PORT)
            return None
        with entrance:
            return self._start(entrance, pair)

    def _start(self, entrance: socket.socket, pair: list[str]) -> int:
        number, port = entrance.fileno(), int(entrance.getsockname()[1])
        child = programs.launch(
            sys.executable,
            "-m",
            "plait.features.encryption.kernel.mesh_relay",
            str(number),
            *pair,
            descriptors=[number],
        )
        ProcessId.of_child(child.pid).write(self._folder / f"relay-{port}", *pair)
        log.info("relay between two hosts started on this host", port=port)
        return port


async def _has_read(port: int) -> None:
    """Return when a relay's queue is empty or has shrunk. A firewall could drop a request to it."""
    before = 0
    while (queued := sockets.queued_bytes(port)) and queued >= before:
        before = queued
        await asyncio.sleep(SAMPLE_EVERY_S / 4)


def _entrance() -> socket.socket | None:
    """Return a socket at the first free port, for both IP versions if the kernel has them."""
    family = socket.AF_INET6 if socket.has_dualstack_ipv6() else socket.AF_INET
    for port in range(FIRST_RELAY_PORT, LAST_RELAY_PORT + 1):
        made = socket.socket(family, socket.SOCK_DGRAM)
        try:
            if family == socket.AF_INET6:
                made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            made.bind(("", port))
        except OSError:
            made.close()
        else:
            return made
    return None
