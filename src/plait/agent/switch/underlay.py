"""The underlay: the source address of tunnels, and neighbours that the userspace datapath has to know.

The userspace datapath resolves the next hop of a tunnel itself, and drops packets until it has the answer.
Entries expire after 15 minutes, in use or not (ovs-vswitchd(8), tnl/neigh). To spare tenants' packets, the
agent makes the kernel resolve every new VTEP, and all of them now and then. Open vSwitch learns from the
answers, as long as it has a tunnel. The kernel datapath needs none of this.
"""

import asyncio
import socket
from collections.abc import Callable, Iterable
from contextlib import suppress

import msgspec
import structlog

from plait.agent.engine import Engine
from plait.agent.part import Part, UnderlayPart
from plait.model.entities import LiveHost
from plait.model.view.needs import collectors
from plait.model.view.records import Key, RemotePrefix
from plait.net.devices import links
from plait.net.ip import netlink
from plait.net.ip.netlink import device_with_address
from plait.net.ip.source_address import ANY_HOST, source_towards
from plait.net.ovs.vswitch.types import Underlay
from plait.net.processes import programs
from plait.runtime.tasks import wait_at_most
from plait.runtime.threads import to_its_end
from plait.store.open import split_url
from plait.wire.resolution import Sender, encode_question

log = structlog.get_logger("plait.underlay")

DISCARD_PORT = 9
REFRESH_S = 240.0
"""Well below the 15 minutes, with a margin for lost probes."""

SETTLES_S = 2.0
"""Routes follow an address within this time."""


class Vtep:
    """This host's end of plain tunnels, at its own address `outside`. Encryption derives another from it."""

    def __init__(self, outside: str) -> None:
        self.outside = outside

    @property
    def accepts_plain(self) -> bool:
        """Whether unencrypted tunnels arrive here."""
        return True

    @property
    def address(self) -> str:
        """The address that other hosts are to send tunnels to."""
        return self.outside

    @property
    def next_hops(self) -> dict[str, str | None]:
        """The addresses that tunnels leave from, each with its next hop if that is the same for all."""
        return {self.outside: None}

    @property
    def has_two_underlays(self) -> bool:
        """Whether tunnels and gossip may also use another address of this host."""
        return len(self.next_hops) > 1

    def reaches(self, host: LiveHost) -> bool:
        """Return whether tunnels may be sent to another host."""
        return not host.encryption


class _Neighbour(msgspec.Struct):
    """One entry of `ip -j neigh`."""

    dst: str
    lladdr: str | None = None
    state: tuple[str, ...] = ()

    @property
    def is_learned(self) -> bool:
        """Whether the kernel resolved the neighbour itself; static entries stay."""
        return self.lladdr is not None and not {"PERMANENT", "NOARP"} & set(self.state)


class UnderlayNeighbours(UnderlayPart):
    """Keeps neighbours resolved; an unanswered request costs only a tenant's first packet.

    `next_hop`: the one by which all other hosts are reached, if it is the same for all.
    """

    def __init__(self, engine: Engine, address: str, *, next_hop: str | None = None) -> None:
        self._engine = engine
        self._address = address
        self._next_hop = next_hop
        self._unresolved: set[str] = set()
        self._routers: set[str] = set()
        self._wake = asyncio.Event()
        self._device: str | None = None
        engine.on_dirty(self._on_dirty, "host", "remote prefix", "tunnels", "collector ports")

    def use_datapath(self, underlay: Underlay, *, is_userspace: bool) -> None:
        self.use(device_with_address(self._address) if is_userspace else None)

    def use(self, device: str | None) -> None:
        """Keep the neighbours at a device of the userspace datapath resolved, by which tunnels leave."""
        self._device = device
        self._unresolved = self._vteps()
        self._wake.set()

    def _on_dirty(self, dirty: set[Key]) -> None:
        view = self._engine.view
        hosts = (view.get(LiveHost, key.id) for key in dirty if key.kind == "host")
        learned = (view.get(RemotePrefix, key.id) for key in dirty if key.kind == "remote prefix")
        # Many prefixes are behind one router.
        routers = {
            router.vtep for prefix in learned if prefix is not None for router in prefix.via
        } - self._routers
        self._routers |= routers
        unresolved = {host.vtep for host in hosts if host is not None} | routers
        if any(key.kind in ("tunnels", "collector ports") for key in dirty):
            # The switch missed the answers that came before it had a tunnel.
            unresolved |= self._vteps()
        if unresolved:
            self._unresolved |= unresolved
            self._wake.set()

    def _vteps(self) -> set[str]:
        """Return the VTEPs that tunnels may be sent to."""
        view = self._engine.view
        self._routers = {router.vtep for remote in view.all(RemotePrefix) for router in remote.via}
        others = self._routers | {collector.address for collector in collectors(view)}
        return {host.vtep for host in view.all(LiveHost)} | others

    async def run(self) -> None:
        """Run for ever."""
        while True:
            await wait_at_most(self._wake, REFRESH_S)
            is_refresh, unresolved = not self._wake.is_set(), self._unresolved
            self._wake.clear()
            self._unresolved = set()
            if self._device is None:
                continue
            vteps = (self._vteps() if is_refresh else unresolved) - {self._address}
            if vteps and self._next_hop is not None:
                vteps = {self._next_hop}
            if vteps:
                await resolve_next_hops(self._address, self._device, vteps)


async def resolve_next_hops(address: str, device: str, vteps: Iterable[str]) -> None:
    """Make the kernel ask for the next hops of VTEPs, from a local address at a device."""
    _resolve(address, vteps)
    neighbours = await _learned_neighbours(device)
    await _probe(device, neighbours)
    if ":" in address:
        _solicit(address, device, neighbours)


def _resolve(address: str, vteps: Iterable[str]) -> None:
    """Send an empty datagram to the discard port (RFC 863), so that the kernel resolves the next hop."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    # The address may be gone for a moment, while the switch restarts; a host may be unreachable.
    with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sender:
        sender.bind((address, 0))
        for vtep in vteps:
            with suppress(OSError):
                sender.sendto(b"", (vtep, DISCARD_PORT))


async def _learned_neighbours(device: str) -> list[_Neighbour]:
    listed = await _run_ip("-j", "neigh", "show", "dev", device)
    try:
        neighbours = msgspec.json.decode(listed or "[]", type=list[_Neighbour])
    except msgspec.DecodeError as error:
        log.warning(
            "output of 'ip neigh' can't be parsed, so underlay neighbours are not probed", reason=str(error)
        )
        return []
    return [neighbour for neighbour in neighbours if neighbour.is_learned]


async def _probe(device: str, neighbours: Iterable[_Neighbour]) -> None:
    """A kernel that knows a neighbour already does not ask: have it probe all of them (ip-neighbour(8))."""
    lines = [
        f"neigh replace {neighbour.dst} lladdr {neighbour.lladdr} dev {device} nud probe"
        for neighbour in neighbours
    ]
    if lines:
        await _run_ip("-force", "-batch", "-", stdin="\n".join(lines))


def _solicit(address: str, device: str, neighbours: Iterable[_Neighbour]) -> None:
    """Ask the IPv6 neighbours for an answer with their MAC, without which the switch learns nothing.

    The answer to the kernel's probe may lack it, but not the answer to a multicast solicitation (RFC 4861,
    7.2.4). The frame goes to the neighbour's own MAC (RFC 6085), so that the link does not flood it.
    """
    kind = socket.SOCK_RAW | socket.SOCK_NONBLOCK
    with suppress(OSError), socket.socket(socket.AF_PACKET, kind) as wire:
        sender = Sender(links.mac(device), address.partition("%")[0])
        for neighbour in neighbours:
            if ":" in neighbour.dst and neighbour.lladdr is not None:
                to = bytes.fromhex(neighbour.lladdr.replace(":", ""))
                wire.sendto(to + encode_question(sender, neighbour.dst)[len(to) :], (device, 0))


async def _run_ip(*arguments: str, stdin: str = "") -> str:
    """Return the output of ip(8); nothing if it fails, because warming up the neighbours is optional."""
    try:
        return (await to_its_end(lambda: programs.run("ip", *arguments, stdin=stdin))).stdout
    except OSError as error:
        log.warning("underlay neighbours can't be probed", reason=str(error), way_out="install iproute2")
        return ""


def underlay_address(configured: str | None, store: str) -> str:
    """Return the address that other hosts send tunnels to: the configured one, or that used to reach the
    store.

    A store on this machine selects the default route. Raises OSError with the remedy if there is none.
    """
    if configured is not None:
        return configured
    defaults = filter(None, map(source_towards, ANY_HOST))
    if address := source_towards_store(store) or next(defaults, None):
        return address
    remedy = "set underlay_address to the address for tunnels"
    raise OSError(f"no underlay address: this host has no route to other hosts; {remedy}")


def source_towards_store(store: str) -> str | None:
    """Return the address from which this host reaches the store; None if it is here, or has no route."""
    endpoints = filter(None, split_url(store).netloc.rpartition("@")[2].split(","))
    return next(filter(None, (source_towards(_host_of(endpoint)) for endpoint in endpoints)), None)


def _host_of(endpoint: str) -> str:
    if endpoint.startswith("["):
        return endpoint[1:].partition("]")[0]
    return endpoint.rpartition(":")[0] or endpoint


class OwnAddress(Part):
    """Calls `restart` once a newly started agent would choose another address than `address`.

    An automatic underlay address so follows the host's, which DHCP may bring late or change.

    an address comes or goes --a moment--> choose again --another one, twice--> the agent restarts with it
    """

    def __init__(self, address: str, store: str, restart: Callable[[], None]) -> None:
        self._address = address
        self._store = store
        self._restart = restart

    async def run(self) -> None:
        """Run until the restart."""
        with netlink.subscribe_to_addresses() as changes:
            former: str | None = self._address
            while True:
                await asyncio.sleep(SETTLES_S)
                netlink.drain(changes)
                chosen = await asyncio.to_thread(self._choose_address)
                if chosen == self._address:
                    with suppress(OSError):  # ENOBUFS: there were many changes.
                        await asyncio.get_running_loop().sock_recv(changes, 1)
                elif chosen is not None and chosen == former:
                    log.warning("this host's address has changed, restarting", was=self._address, now=chosen)
                    self._restart()
                    return
                former = chosen

    def _choose_address(self) -> str | None:
        """Return None while the host has no address. Without a route to the store, a present one stays."""
        try:
            if device_with_address(self._address.partition("%")[0]) is not None:
                return source_towards_store(self._store) or self._address
            return underlay_address(None, self._store)
        except OSError:
            return None
