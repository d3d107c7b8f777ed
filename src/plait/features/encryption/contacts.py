"""Contact with each other host: where others see this one, by which path each answers, and what to try next.

    another site reports this host's endpoint     --> this host's record: others know of its NAT
    a host does not answer                        --> its next endpoint; between two hidden hosts, a relay

Both ends of a pair choose the relay in the same order, so they meet there.
"""

import asyncio
import socket
import subprocess
import sys
from collections.abc import Callable, Collection, Set
from contextlib import suppress
from pathlib import Path
from time import time
from typing import TYPE_CHECKING
from zlib import crc32

import structlog

from plait.features.encryption.peers import KEEPALIVE_S, PeerLiveness, endpoints, guides, others
from plait.features.encryption.questions import RELAY, WHERE
from plait.model.checks import Invalid
from plait.model.entities import Contact
from plait.model.mesh import FIRST_RELAY_PORT, LAST_RELAY_PORT, MeshHost, endpoint, endpoint_text
from plait.net.process_id import ProcessId
from plait.net.wireguard import DeviceState, Peer
from plait.own_modules import environment
from plait.retry import Retry
from plait.tasks import until_one_ends

if TYPE_CHECKING:
    from plait.features.encryption.mesh import Mesh

log = structlog.get_logger("plait.mesh")

LOOK_EVERY_S = 5.0
HIDDEN_AGAIN_S, OPEN_AGAIN_S = 25.0, 600.0
"""Between questions of a host behind a NAT, which may give it another endpoint, and of others."""
FIRST_PAUSE_S, LAST_PAUSE_S = 0.5, 60.0
"""Between unanswered questions."""
RELAYS_TRIED = 3
MOST_REPORTED = 256
"""Contacts in this host's record: those that are worse than others come first."""


class Contacts:
    """Chooses the endpoint or relay of each peer. `on_change` gets the present contacts."""

    def __init__(
        self, mesh: "Mesh", relays: "Relays", on_change: Callable[[tuple[Contact, ...]], None]
    ) -> None:
        self._mesh = mesh
        self._relays = relays
        self._on_change = on_change
        mesh.questions.answers |= {WHERE: self._answer_where, RELAY: self._answer_relay}
        self.silent: Set[str] = set()
        """The names of the hosts that don't answer."""
        self._liveness = PeerLiveness()
        self._tried: dict[str, int] = {}
        self._hosts_changed = asyncio.Event()

    def hosts_changed(self) -> None:
        """There may be other hosts to ask."""
        self._hosts_changed.set()

    async def run(self) -> None:
        """Run for ever."""
        await until_one_ends(self._look_from_outside(), self._watch())

    # -- the NAT before this host, if there is one

    async def _look_from_outside(self) -> None:
        """Ask the same host again and again, because a NAT may show another port to each.

        If it is silent, the next one is asked.
        """
        skipped, retry = 0, Retry(first_s=FIRST_PAUSE_S, last_s=LAST_PAUSE_S)
        while True:
            self._hosts_changed.clear()
            here = self._mesh.here
            asked = _ordered(guides(here, self._mesh.members), here.name)
            if not asked:
                await self._hosts_changed.wait()
                continue
            seen = await self._mesh.questions.ask(asked[skipped % len(asked)].address, WHERE)
            if seen is not None and _is_endpoint(seen):
                retry.succeeded()
                self._mesh.see_at(seen)
                await asyncio.sleep(HIDDEN_AGAIN_S if self._mesh.here.is_hidden else OPEN_AGAIN_S)
            else:
                skipped += 1
                await retry.pause()

    async def _answer_where(self, sender: str, rest: str) -> str | None:
        found = await self._mesh.state()
        peers = () if found is None else found.peers.values()
        return next((each.endpoint for each in peers if each.address == sender), None)

    async def _answer_relay(self, sender: str, rest: str) -> str | None:
        if not self._mesh.here.is_hidden:
            keys = {each.address: each.public_key for each in self._mesh.members}
            if sender != rest and {sender, rest} <= keys.keys():
                port = await asyncio.to_thread(self._relays.port, keys[sender], keys[rest])
                return None if port is None else str(port)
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
            for key in self._liveness.silent(now):
                if key in members:
                    await self._try_next(key, members[key], now)
            paused = {each.name for each in members.values() if each.address in diverted}
            known = self._contacts(found, members, now)
            self.silent = {each.host for each in known if not each.answers}
            known += [each for each in reported if each.host in paused]
            known.sort(key=lambda each: (each.answers, not each.relay, each.host))
            contacts = tuple(known[:MOST_REPORTED])
            if contacts != reported:
                reported = contacts
                self._on_change(contacts)

    async def _try_next(self, key: str, there: MeshHost, now: float) -> None:
        here, direct = self._mesh.here, endpoints(self._mesh.here, there)
        is_hidden = here.is_hidden and there.is_hidden
        relays = [each for each in self._mesh.members if is_hidden and not each.is_hidden]
        relays = _ordered(relays, " ".join(sorted((here.name, there.name))))[:RELAYS_TRIED]
        if len(direct) + len(relays) < 2:
            return
        number = self._tried[there.name] = (self._tried.get(there.name, 0) + 1) % (len(direct) + len(relays))
        is_relayed = number >= len(direct)
        chosen = await self._relay(relays[number - len(direct)], there) if is_relayed else direct[number]
        self._liveness.change(key, now, is_relayed=is_relayed and chosen is not None)
        if chosen is not None:
            log.info("a host does not answer, trying another way", host=there.name, endpoint=chosen)
            keepalive_s = KEEPALIVE_S if here.is_hidden else 0
            await self._mesh.meet_anew(key, Peer(there.address, chosen, keepalive_s))

    async def _relay(self, relay: MeshHost, there: MeshHost) -> str | None:
        """Return the endpoint of a relay; None if that host has none, or does not answer."""
        port = await self._mesh.questions.ask(relay.address, RELAY, there.address)
        if port is None or not relay.endpoints:
            return None
        found = endpoint_text(endpoint(relay.endpoints[0])[0], int(port)) if port.isdecimal() else ""
        return found if _is_endpoint(found) else None

    def _contacts(self, found: DeviceState, members: dict[str, MeshHost], now: float) -> list[Contact]:
        relays = {endpoint(each.endpoints[0])[0]: each for each in members.values() if each.endpoints}
        contacts = []
        for key, member in members.items():
            since, silent_since = self._liveness.spoken_since(key), self._liveness.silent_since(key, now)
            at = found.peers[key].endpoint if key in found.peers else None
            if at is None or (since is None and silent_since is None):
                continue
            by = relays.get(endpoint(at)[0])
            is_relayed = by is not None and by is not member and not by.is_hidden
            contacts.append(
                Contact(
                    host=member.name,
                    since=int(silent_since or since or 0),
                    answers=silent_since is None,
                    relay=by.name if by is not None and is_relayed else "",
                )
            )
        return contacts


def _ordered(hosts: Collection[MeshHost], of: str) -> list[MeshHost]:
    """Return the hosts in an order that is the same for all who ask, and another for each `of`."""
    return sorted(hosts, key=lambda each: crc32(f"{of} {each.name}".encode()))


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

    def port(self, *public_keys: str) -> int | None:
        """Return the UDP port of the relay between two hosts, which is started if need be.

        None: all ports are taken. Raises OSError.
        """
        pair = sorted(public_keys)
        for file in self._folder.glob("relay-*"):
            with suppress(OSError, ValueError):
                pid, start, *keys = file.read_text().split()
                if not ProcessId(int(pid), int(start)).alive:
                    file.unlink()
                elif keys == pair:
                    return int(file.name.removeprefix("relay-"))
        entrance = _entrance()
        if entrance is None:
            log.warning("no port is free for another relay", first=FIRST_RELAY_PORT, last=LAST_RELAY_PORT)
            return None
        with entrance:
            return self._start(entrance, pair)

    def _start(self, entrance: socket.socket, pair: list[str]) -> int:
        number, port = entrance.fileno(), int(entrance.getsockname()[1])
        child = subprocess.Popen(
            [sys.executable, "-m", "plait.features.encryption.kernel.mesh_relay", str(number), *pair],
            pass_fds=[number],
            stdin=subprocess.DEVNULL,
            start_new_session=True,
            env=environment(),
        )
        id = ProcessId.of_child(child.pid)
        (self._folder / f"relay-{port}").write_text(" ".join([str(id.pid), str(id.start), *pair]))
        log.info("two hosts speak by a relay on this one", port=port)
        return port


def _entrance() -> socket.socket | None:
    """Return a socket at the first free port."""
    for port in range(FIRST_RELAY_PORT, LAST_RELAY_PORT + 1):
        made = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        try:
            made.bind(("", port))
        except OSError:
            made.close()
        else:
            return made
    return None
